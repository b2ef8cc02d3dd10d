"""nginx with the settings of the manual."""

import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kvraft_chaos.machine import free_ports
from tests.harness import tools
from tests.harness.waiting import until
from tests.support.net import proxy_settings

VERSIONS = {"system": partial(tools.require, "nginx"), "current": tools.current_nginx}
FRAME = """
daemon off;
worker_processes 1;
pid {folder}/pid;
events {{ worker_connections 4096; }}
http {{
    access_log off;
    {paths}
    {shown}
    server {{  # below a path, with packed answers, and otherwise as nginx does it by itself
        listen 127.0.0.1:{port};
        gzip on;
        gzip_types *;
        gzip_min_length 1;
        {prefixed}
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
def in_front_of(addresses: Sequence[str], folder: Path, version: str) -> Iterator[Fronts]:
    """Run an nginx of `VERSIONS` with the manual's HTTP configuration, before three nodes."""
    ports = free_ports(2)
    shown = proxy_settings.with_nodes(proxy_settings.NGINX_HTTP, addresses)
    shown = proxy_settings.replaced(shown, "listen 80;", f"listen 127.0.0.1:{ports[0]};")
    with running(framed(shown, folder, ports[1]), folder, ports[1], version):
        yield Fronts(*(f"127.0.0.1:{port}" for port in ports))


def framed(shown: str, folder: Path, port: int) -> str:
    """Return a whole configuration, which also serves the upstream under a URL prefix on `port`."""
    location, *directives = proxy_settings.URL_PREFIX
    prefixed = f"{location} {{ {' '.join(directives)} proxy_set_header Host $host; }}"
    paths = " ".join(f"{name}_temp_path {folder}/{name};" for name in PATHS)
    return FRAME.format(folder=folder, paths=paths, shown=shown, port=port, prefixed=prefixed)


@contextmanager
def running(settings: str, folder: Path, port: int, version: str = "system") -> Iterator[None]:
    """Run nginx with these settings, and wait until it listens on the port."""
    file = folder / "nginx.conf"
    file.write_text(settings)
    user = "user root;"  # conda-forge's default group does not exist on Debian
    command = [VERSIONS[version](), "-p", folder, "-c", file, "-e", "stderr", "-g", user]
    with subprocess.Popen(command) as process:
        try:
            until(lambda: is_open(port) or process.poll() is not None)
            assert process.poll() is None, "nginx does not take these settings"
            yield
        finally:
            process.terminate()


def is_open(port: int) -> bool:
    with socket.socket() as trial:
        return trial.connect_ex(("127.0.0.1", port)) == 0
