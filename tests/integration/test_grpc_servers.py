"""Real nodes with each gRPC server."""

import re
from pathlib import Path

import pytest
from certificate_files import certificates
from machines import LIMIT_S, Machines

from kvraft_client import Client

pytestmark = pytest.mark.slow


@pytest.fixture
def node(tmp_path):
    machines = Machines(tmp_path, "n1")
    yield machines["n1"]
    machines.end()


@pytest.mark.parametrize("auth", [None, "required", "none"])
@pytest.mark.parametrize("server", ["nghttp2", "grpcio"])
def test_a_node_serves_and_stops_cleanly(node, tmp_path, server, auth):
    files, flags = certificates(tmp_path) if auth else {}, ["--single", "--grpc-server", server]
    if auth:
        flags += [f"--client-tls-{part}={path}" for part, path in files.items()]
        flags += ["--client-tls-auth", auth]
    node.serve(*flags)
    node.says("serving clients")
    with Client(
        node.endpoint, timeout=LIMIT_S, **{"ca": files["ca"]} if auth == "none" else files
    ) as kv:
        revision = kv.put("a", "1").mod_revision
        with kv.watch("a", start_revision=revision) as changes:
            assert next(iter(changes)).key == b"a"
            libraries = Path(f"/proc/{node.process.pid}/maps").read_text()
            node.stop()
            assert node.ended() == 0

    assert ("/grpc/" in libraries) is (server == "grpcio")
    assert not re.search(r"ERROR|Traceback", node.log)
