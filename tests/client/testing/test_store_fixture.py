"""`kvraft_store` with a program that keeps its clients and reads a setting at import."""

import os

import pytest

from kvraft_client import Client
from tests.harness.commands import run_python
from tests.support.nodes.shared_node import nodes

__all__ = ["nodes"]  # a fixture
pytestmark = pytest.mark.tier("slow")

PROGRAM = """
import os
from functools import cache

from kvraft_client import AsyncClient, Client
from kvraft_client.idempotency import idempotent
from kvraft_client.settings import Settings

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "memory:")
settings, pinned_settings = Settings("shop/"), Settings("shop/", endpoints=ENDPOINTS)

at_import, asynchronous = Client.from_env(), AsyncClient.from_env()
at_import.get("shop/title")
TITLE = settings.get("title", "untitled")
lock = at_import.lock("report", wait=0)

@cache
def cached():
    return Client(os.environ["KVRAFT_ENDPOINTS"])

@cache
def cached_endpoints():
    return os.environ["KVRAFT_ENDPOINTS"]

@idempotent("echo", key="order", endpoints=ENDPOINTS)
def echo(order, turn):
    return turn
"""

TESTS = """
import asyncio
import os

import pytest
import shop

from kvraft_client import Client, Unavailable
from kvraft_client.testing import MemoryStore

@pytest.fixture(params=["first", "second"])
def turn(request):
    return request.param

@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        yield client

def test_settings(kv, turn):
    assert shop.TITLE == os.environ["TITLE"]
    assert dict(shop.settings) == dict(shop.pinned_settings) == {}
    kv.put("shop/turn", turn)
    assert shop.settings.refresh() == shop.pinned_settings.refresh() == {"turn": turn}

def test_clients(kv, turn):
    with Client(shop.ENDPOINTS) as new, Client(shop.cached_endpoints()) as of_first_test:
        for each in shop.at_import, shop.cached(), new, of_first_test:
            each.update("count", "value += 1")
    asyncio.run(shop.asynchronous.update("count", "value += 1"))
    assert kv.get("count") == "5"
    assert shop.echo("order", turn) == turn

def test_faults_and_time(kvraft_store, turn):
    left_behind = shop.cached().lock("job", ttl=10, wait=0).acquire()
    assert left_behind.held
    kvraft_store.advance(60)
    assert not left_behind.held
    with kvraft_store.unreachable(), pytest.raises(Unavailable):
        shop.at_import.get("count")

def test_a_lock_that_was_prepared_at_import(kv):
    with shop.lock:
        assert kv.describe_lock("report").holders

def test_other_stores_are_left_alone(kv):
    with MemoryStore() as other, Client(other.endpoints) as theirs:
        theirs.put("k", "v")
    assert kv.get("k") is None

@pytest.mark.skipif("KVRAFT_ENDPOINTS" not in os.environ, reason="there is no cluster")
def test_a_test_without_the_fixture_keeps_the_cluster():
    assert shop.at_import.get("shop/title") == "real"
"""


@pytest.fixture
def run_tests(tmp_path):
    def run(**variables):
        (tmp_path / "shop.py").write_text(PROGRAM)
        (tmp_path / "test_shop.py").write_text(TESTS)
        kept = {name: each for name, each in os.environ.items() if not name.startswith("KVRAFT_")}
        done = run_python(
            "-m", "pytest", "-q", "-p", "kvraft.pytest_plugin",
            env=kept | variables | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            cwd=tmp_path, timeout=200,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run


def test_no_test_reaches_the_cluster_of_the_shell(run_tests, nodes):
    node = nodes.start("shop")
    with Client(node.endpoint) as kv:
        before = kv.put("shop/title", "real").mod_revision
        said = run_tests(KVRAFT_ENDPOINTS=node.endpoint, KVRAFT_CLUSTER="shop", TITLE="real")
        assert "9 passed" in said
        assert kv.put("shop/title", "real").mod_revision == before + 1


def test_the_program_can_be_imported_without_any_cluster(run_tests):
    assert "8 passed, 1 skipped" in run_tests(TITLE="untitled")
