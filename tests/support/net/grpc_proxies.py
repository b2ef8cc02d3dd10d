"""nginx and Caddy as gRPC proxies, with the manual's configurations."""

import os
import re
import subprocess
from contextlib import contextmanager

from kvraft_chaos.machine import free_ports
from tests.harness import tools
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.net import nginx

MANUAL = ROOT / "docs/reference/protocols.md"


def _shown(language, nodes):
    (text,) = re.findall(rf"(?ms)^```{language}\n(.*?)^```", MANUAL.read_text())
    return re.sub(r"10\.0\.0\.(\d):4379", lambda found: nodes[int(found[1]) - 1], text)


@contextmanager
def _nginx(nodes, folder, port, tls):
    tools.require("nginx")
    listener = f"listen 127.0.0.1:{port}{' ssl' if tls else ''}"
    text = _shown("nginx", nodes).replace("listen 4379", listener)
    if tls:
        text = text.replace("grpc://", "grpcs://") + "".join(
            f"{side}_certificate {tls.cert}; {side}_certificate_key {tls.key};"
            f"{side}_protocols TLSv1.2 TLSv1.3;"
            for side in ("ssl", "grpc_ssl")
        )
    paths = " ".join(f"{name}_temp_path {folder}/{name};" for name in nginx.PATHS)
    frame = f"daemon off; pid {folder}/pid; events {{}} http {{ access_log off; {paths} {text} }}"
    with nginx.running(frame, folder, port):
        yield


@contextmanager
def _caddy(nodes, folder, port, tls):
    site = f":{port} {{\nbind 127.0.0.1\n" + (f"tls {tls.cert} {tls.key}\n" if tls else "")
    text = _shown("caddyfile", nodes).replace("\n:4379 {", f"\n{site}")
    text = text.replace("{", "{\nadmin off\nauto_https off", 1)
    if tls:
        secure = f"tls_trusted_ca_certs {tls.ca}\ntls_client_auth {tls.cert} {tls.key}"
        text = text.replace("versions h2c", f"versions 2\n{secure}")
    (folder / "Caddyfile").write_text(text)
    env = os.environ | dict.fromkeys(("XDG_CONFIG_HOME", "XDG_DATA_HOME"), str(folder))
    with subprocess.Popen([tools.caddy(), "run"], cwd=folder, env=env) as process:
        try:
            until(lambda: nginx.is_open(port) or process.poll() is not None)
            assert process.poll() is None, "Caddy has refused its configuration"
            yield
        finally:
            process.kill()


PROXIES = {"nginx": _nginx, "caddy": _caddy}


@contextmanager
def grpc_proxy(name, endpoints, folder, tls=None):
    """Run a proxy of `PROXIES` before three nodes, and yield its address."""
    (port,) = free_ports(1)
    with PROXIES[name](endpoints.split(","), folder, port, tls):
        yield f"127.0.0.1:{port}"
