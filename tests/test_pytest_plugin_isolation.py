"""Under `kvraft_cluster`, an application cannot reach the cluster that the shell names."""

import os

import pytest

from tests.harness.cluster import Cluster, Tls
from tests.harness.commands import run_python
from tests.support.net.certificate_files import certificates

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]

TESTS = """
import asyncio, os, subprocess, sys
from functools import cache

import pytest

from kvraft_client import AsyncClient, Client, KvraftError
from kvraft_client.settings import Settings

SHELL = os.environ["KVRAFT_ENDPOINTS"]
at_import, discovering = Client.from_env(timeout=60), Client.from_env(timeout=60, discover=True)
asynchronous, settings = AsyncClient.from_env(timeout=60), Settings("shop/")
TITLE = at_import.get("shop/title")
assert discovering.get("shop/title") == TITLE

@cache
def cached():
    return Client.from_env(timeout=60)

def check_all_clients_reach(endpoints, key):
    with Client.from_env(timeout=60) as new, Client(SHELL, timeout=60) as explicit:
        for each in at_import, discovering, cached(), new, explicit:
            each.update(key, "value += 1")
    asyncio.run(asynchronous.update(key, "value += 1"))
    with Client(endpoints, timeout=60) as kv:
        assert kv.get(key) == "6"
        kv.put("shop/title", key)
    assert settings.refresh() == {"title": key}

class TestFirstCluster:
    def test_clients(self, kvraft_cluster):
        check_all_clients_reach(kvraft_cluster.endpoints, "first")

    def test_child_process(self, kvraft_cluster):
        assert [name for name in os.environ if "TOKEN" in name and "KVRAFT" in name] == []
        command = [sys.executable, "-m", "kvraft", "put", "child", "v", "--timeout", "60"]
        subprocess.run(command, check=True)
        assert kvraft_cluster.client(timeout=60).get("child") == "v"

    def test_store_between_two_uses_of_a_cluster(self, kvraft_store):
        check_all_clients_reach(kvraft_store.endpoints, "store")

    def test_both_fixtures(self, kvraft_store, kvraft_cluster):
        at_import.put("both", "v")
        with Client(kvraft_store.endpoints) as kv:
            assert kv.get("both") is None
        assert kvraft_cluster.client(timeout=60).get("both") == "v"

class TestSecondCluster:
    def test_only_redirected_clients_fail_over(self, kvraft_cluster):
        kvraft_cluster.kill("n1")
        check_all_clients_reach(kvraft_cluster.endpoints, "second")
        with Client(kvraft_cluster.endpoint("n1"), timeout=0.5) as kv, pytest.raises(KvraftError):
            kv.get("second")

def test_without_a_fixture():
    assert os.environ["KVRAFT_ENDPOINTS"] == SHELL
    assert at_import.get("shop/title") == discovering.get("shop/title") == TITLE
"""


@pytest.fixture
def run_tests(tmp_path):
    def run(*options, **shell):
        (tmp_path / "test_shop.py").write_text(TESTS)
        (tmp_path / "pytest.ini").write_text("[pytest]\nkvraft_cluster_scope = class\n")
        done = run_python(
            "-m", "pytest", "-q", "-x", "-p", "kvraft.pytest_plugin", *options,
            env=os.environ | shell | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}, cwd=tmp_path,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr

    return run


def test_the_shells_cluster_with_tls_and_a_token_is_untouched(run_tests, tmp_path):
    files = certificates(tmp_path)
    real = Cluster(tmp_path / "real", 1, tls=Tls(**files), options=["--cluster", "shop"])
    with real, real.start().client(**files) as kv:
        kv.access.add_user("shop", roles="admin")
        token = kv.access.create_token("shop").secret
        before = kv.put("shop/title", "real").mod_revision

        run_tests(
            KVRAFT_ENDPOINTS=real.endpoints,
            KVRAFT_CLUSTER="shop",
            KVRAFT_TOKEN=token,
            KVRAFT_JOIN=real[0].peer,
            **{f"KVRAFT_TLS_{name.upper()}": file for name, file in files.items()},
            **{f"KVRAFT_CLIENT_TLS_{name.upper()}": file for name, file in files.items()},
        )

        assert kv.put("shop/title", "real").mod_revision == before + 1


def test_clients_of_the_import_time_store_move_to_the_cluster(run_tests):
    run_tests("-k", "TestSecondCluster or without_a_fixture", KVRAFT_ENDPOINTS="memory:")
