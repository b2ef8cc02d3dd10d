"""nginx and Caddy as gRPC proxies, with the manual's configurations."""

import os
import subprocess
from contextlib import contextmanager
from functools import partial

from kvraft_chaos.machine import free_ports
from tests.harness import tools
from tests.harness.waiting import until
from tests.support.net import nginx
from tests.support.net.proxy_settings import (
    CADDY,
    CADDY_TLS,
    NGINX_GRPC,
    NGINX_TLS,
    replaced,
    with_nodes,
)


@contextmanager
def _nginx(version, nodes, folder, port, tls):
    listener = f"listen 127.0.0.1:{port}{' ssl' if tls else ''}"
    text = replaced(with_nodes(NGINX_GRPC, nodes), "listen 4379", listener)
    if tls:
        text = replaced(text, "grpc://", NGINX_TLS) + "".join(
            f"{side}_certificate {tls.cert}; {side}_certificate_key {tls.key};"
            f"{side}_protocols TLSv1.2 TLSv1.3;"
            for side in ("ssl", "grpc_ssl")
        )
    paths = " ".join(f"{name}_temp_path {folder}/{name};" for name in nginx.PATHS)
    frame = f"daemon off; pid {folder}/pid; events {{}} http {{ access_log off; {paths} {text} }}"
    with nginx.running(frame, folder, port, version):
        yield


@contextmanager
def _caddy(nodes, folder, port, tls):
    site = f":{port} {{\nbind 127.0.0.1\n" + (f"tls {tls.cert} {tls.key}\n" if tls else "")
    text = replaced(with_nodes(CADDY, nodes), "\n:4379 {", f"\n{site}")
    text = text.replace("{", "{\nadmin off\nauto_https off", 1)
    if tls:
        secure = f"tls_trusted_ca_certs {tls.ca}\ntls_client_auth {tls.cert} {tls.key}"
        text = replaced(text, "versions h2c", f"{CADDY_TLS}\n{secure}")
    (folder / "Caddyfile").write_text(text)
    env = os.environ | dict.fromkeys(("XDG_CONFIG_HOME", "XDG_DATA_HOME"), str(folder))
    with subprocess.Popen([tools.caddy(), "run"], cwd=folder, env=env) as process:
        try:
            until(lambda: nginx.is_open(port) or process.poll() is not None)
            assert process.poll() is None, "Caddy has refused its configuration"
            yield
        finally:
            process.kill()


PROXIES = {f"{it}-nginx": partial(_nginx, it) for it in nginx.VERSIONS} | {"caddy": _caddy}


@contextmanager
def grpc_proxy(name, endpoints, folder, tls=None):
    """Run a proxy of `PROXIES` before three nodes, and yield its address."""
    (port,) = free_ports(1)
    with PROXIES[name](endpoints.split(","), folder, port, tls):
        yield f"127.0.0.1:{port}"
