"""nginx with the settings of the manual."""

import re
import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from kvraft_chaos.machine import free_ports
from tests.harness.paths import ROOT
from tests.harness.waiting import until

MANUAL = ROOT / "docs/http.md"
BINARY = shutil.which("nginx", path="/usr/sbin:/usr/local/sbin:/usr/bin:/usr/local/bin")
FRAME = """
daemon off;
worker_processes 1;
pid {folder}/pid;
events {{}}
http {{
    access_log off;
    {paths}
    {shown}
    server {{  # below a path, with packed answers, and otherwise as nginx does it by itself
        listen 127.0.0.1:{port};
        gzip on;
        gzip_types *;
        gzip_min_length 1;
        location /kvraft/ {{
            proxy_pass http://kvraft/;
            proxy_set_header Host $host;
            proxy_set_header X-Forwarded-Prefix /kvraft;
        }}
    }}
}}
"""
PATHS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


class Fronts(NamedTuple):
    """Addresses of one nginx."""

    shown: str
    """As in the manual."""
    packed: str
    """Below /kvraft/."""


@contextmanager
def in_front_of(addresses: Sequence[str], folder: Path) -> Iterator[Fronts]:
    """Run nginx as the manual shows it, before these three."""
    (shown,) = re.findall(r"^```nginx\n(.*?)^```", MANUAL.read_text(), re.MULTILINE | re.DOTALL)
    ports = free_ports(2)
    changes = {f"10.0.0.{number}:4381": each for number, each in enumerate(addresses, 1)}
    for old, new in {**changes, "listen 80;": f"listen 127.0.0.1:{ports[0]};"}.items():
        assert shown.count(old) == 1
        shown = shown.replace(old, new)
    paths = " ".join(f"{name}_temp_path {folder}/{name};" for name in PATHS)
    settings = FRAME.format(folder=folder, paths=paths, shown=shown, port=ports[1])
    with running(settings, folder, ports[1]):
        yield Fronts(*(f"127.0.0.1:{port}" for port in ports))


@contextmanager
def running(settings: str, folder: Path, port: int) -> Iterator[None]:
    """Run nginx with these settings, and wait until it listens on the port."""
    assert BINARY is not None
    file = folder / "nginx.conf"
    file.write_text(settings)
    with subprocess.Popen([BINARY, "-p", folder, "-c", file, "-e", "stderr"]) as process:
        try:
            until(lambda: is_open(port) or process.poll() is not None)
            assert process.poll() is None, "nginx does not take these settings"
            yield
        finally:
            process.terminate()


def is_open(port: int) -> bool:
    with socket.socket() as trial:
        return trial.connect_ex(("127.0.0.1", port)) == 0
