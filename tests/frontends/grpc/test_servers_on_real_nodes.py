"""Real nodes with each gRPC server."""

import re
from pathlib import Path

import pytest

from kvraft_client import Client
from tests.harness.waiting import LIMIT_S
from tests.support.net.certificate_files import certificates

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]


@pytest.mark.parametrize("auth", [None, "required", "none"])
@pytest.mark.parametrize("server", ["nghttp2", "grpcio"])
def test_a_node_serves_and_stops_cleanly(machines, tmp_path, server, auth):
    node = machines["n1"]
    files, flags = certificates(tmp_path) if auth else {}, ["--single", "--grpc-server", server]
    if auth:
        flags += [f"--client-tls-{part}={path}" for part, path in files.items()]
        flags += ["--client-tls-auth", auth]
    node.serve(*flags)
    node.logged("serving clients")
    with Client(
        node.endpoint, timeout=LIMIT_S, **{"ca": files["ca"]} if auth == "none" else files
    ) as kv:
        revision = kv.put("a", "1").mod_revision
        with kv.watch("a", start_revision=revision) as changes:
            assert next(iter(changes)).key == b"a"
            libraries = Path(f"/proc/{node.pid}/maps").read_text()
            node.stop()
            assert node.exit_status() == 0

    assert ("/grpc/" in libraries) is (server == "grpcio")
    assert not re.search(r"ERROR|Traceback", node.log)
