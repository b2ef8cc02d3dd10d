"""The servers that the clients call: single nodes, and nginx in front of a node."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import nginx
import trustme
from cryptography.hazmat.primitives import serialization as formats
from interop.drivers import LIMIT_S, Target
from waiting import until

from kvraft_chaos.machine import free_ports

CLUSTER = "shop"
NODES = ("plain", "tls", "plain-http", "tls-http", "tls-grpcio")
"""The configurations. `http` adds HTTP/1.1 to the client port; `grpcio` selects that server."""
PROXIES = {"nginx-plain": "plain-http", "nginx-tls": "tls-http"}
"""The node behind each nginx."""
NGINX = """
daemon off;
worker_processes 1;
pid {folder}/pid;
events {{
    worker_connections 1024;
}}
http {{
    access_log off;
    {paths}
    upstream kvraft {{
        server {node};
        keepalive 16;
    }}
    server {{
        listen 127.0.0.1:{port} http2;
        client_max_body_size 0;  # the limit would apply to the whole of a stream
        location / {{
            {passing}
        }}
    }}
}}
"""
NGINX_TLS = """
grpc_pass grpcs://kvraft;
grpc_ssl_certificate {0}/client.pem;
grpc_ssl_certificate_key {0}/client.key;
grpc_ssl_trusted_certificate {0}/ca.pem;
grpc_ssl_verify on;
grpc_ssl_name localhost;
"""


def issue_certificates(folder: Path) -> None:
    """Write a CA, and certificates for a node and a client. Java reads keys only as PKCS #8."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    for name, hosts in {"node": ("localhost", "127.0.0.1"), "client": ("alice",)}.items():
        issued = authority.issue_cert(*hosts)
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}.pem")
        key = formats.load_pem_private_key(issued.private_key_pem.bytes(), None)
        pem = key.private_bytes(
            formats.Encoding.PEM, formats.PrivateFormat.PKCS8, formats.NoEncryption()
        )
        (folder / f"{name}.key").write_bytes(pem)


class Node:
    """A `kvraft serve` process that is a cluster by itself."""

    def __init__(self, configuration: str, folder: Path, certificates: Path) -> None:
        features = configuration.split("-")
        client, peer, metrics, http = (f"127.0.0.1:{port}" for port in free_ports(4))
        self.target = Target(client, certificates if "tls" in features else None)
        self._metrics, self._log = f"http://{metrics}/metrics", folder / "log"
        self._command = [sys.executable, "-m", "kvraft", "serve", "--single", "--cluster", CLUSTER]
        self._command += ["--data-dir", folder / "data", "--listen", client]
        self._command += ["--peer-listen", peer, "--metrics-listen", metrics]
        if "tls" in features:
            for option, name in {"ca": "ca.pem", "cert": "node.pem", "key": "node.key"}.items():
                self._command += [f"--client-tls-{option}", certificates / name]
        if "http" in features:
            self._command += ["--http-listen", http]
        if "grpcio" in features:
            self._command += ["--grpc-server", "grpcio"]

    def start(self) -> None:
        with self._log.open("a") as log:
            self._process = subprocess.Popen(self._command, stderr=log)
        until(self._is_leader, LIMIT_S)

    def stop(self) -> None:
        """Stop the node gracefully; fail if it has logged an exception."""
        self._process.terminate()
        try:
            status = self._process.wait(LIMIT_S)
        finally:
            self._process.kill()
        log = self._log.read_text()
        assert (status, "Traceback" in log) == (0, False), log

    def metric(self, name: str) -> float:
        with build_opener(ProxyHandler({})).open(self._metrics, timeout=LIMIT_S) as response:
            (value,) = re.findall(rf"^kvraft_{name} (.+)$", response.read().decode(), re.MULTILINE)
        return float(value)

    def connections(self) -> set[str]:
        """Return the origins of the connections to the client port, also recently closed ones."""
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
        return {row[2] for row in rows if row[1].endswith(f":{port_of(self.target):04X}")}

    def _is_leader(self) -> bool:
        assert self._process.poll() is None, self._log.read_text()
        try:
            return nginx.is_open(port_of(self.target)) and self.metric("is_leader") == 1
        except OSError:
            return False


def port_of(target: Target) -> int:
    return int(target.address.rpartition(":")[2])


@contextmanager
def nginx_before(node: Target, folder: Path) -> Iterator[Target]:
    """Run nginx, which takes calls without TLS and passes them to the node."""
    (port,) = free_ports(1)
    paths = " ".join(f"{name}_temp_path {folder}/{name};" for name in nginx.PATHS)
    passing = "grpc_pass grpc://kvraft;"
    if node.certificates:
        passing = NGINX_TLS.format(node.certificates)
    settings = NGINX.format(
        folder=folder, paths=paths, node=node.address, port=port, passing=passing
    )
    with nginx.running(settings, folder, port):
        yield Target(f"127.0.0.1:{port}", None)
