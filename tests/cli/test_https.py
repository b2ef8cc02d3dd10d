"""One https:// endpoint in the environment serves the command line and a program."""

import pytest

from kvraft_client import Client
from tests.harness.cluster import Cluster, Tls
from tests.harness.waiting import LIMIT_S
from tests.support.net.certificate_files import certificates
from tests.support.processes.command_line import run

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def test_an_https_endpoint_reaches_a_node_with_tls(tmp_path, monkeypatch):
    files = certificates(tmp_path)
    with Cluster(size=1, tls=Tls(**files)) as cluster:
        cluster.start()
        monkeypatch.setenv("KVRAFT_ENDPOINTS", f"https://{cluster.endpoints}")
        for part, path in files.items():
            monkeypatch.setenv(f"KVRAFT_TLS_{part.upper()}", str(path))

        run("put k v")
        run("status --all --require-quorum")
        with Client.from_env(timeout=LIMIT_S) as kv:
            assert kv.get("k") == "v"
        assert "http://" in run(f"get k --endpoints http://{cluster.endpoints}", 1).stderr
