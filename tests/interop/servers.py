"""The servers that the clients call: single nodes, and nginx in front of a node."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import trustme
from cryptography.hazmat.primitives import serialization as formats

from kvraft_chaos.machine import free_ports
from tests.harness.cluster import Cluster, Node, Tls
from tests.harness.waiting import until
from tests.interop.drivers import Target
from tests.support.net import nginx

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


@contextmanager
def single_node(configuration: str, folder: Path, certificates: Path) -> Iterator[Node]:
    features = configuration.split("-")
    options = ["--cluster", CLUSTER, *(["--grpc-server", "grpcio"] if "grpcio" in features else [])]
    files = Tls(*(certificates / name for name in ("ca.pem", "node.pem", "node.key")))
    listeners = {"http": "http" in features, "tls": files if "tls" in features else None}
    with Cluster(folder, 1, options=options, metrics=True, **listeners) as cluster:
        (node,) = cluster.start()
        yield node
        assert node.stop() == 0


def restart(node: Node) -> None:
    assert node.stop() == 0
    node.start()
    until(node.is_ready)


def connections(node: Node) -> set[str]:
    """Return the origins of the connections to the client port, also recently closed ones."""
    port = int(node.endpoint.rpartition(":")[2])
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    return {row[2] for row in rows if row[1].endswith(f":{port:04X}")}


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
