"""The clients that the integrations share, in short event loops and after a fork made in C."""

import asyncio
import os

import pytest

from kvraft_client import shared
from kvraft_client.testing.calls import TaskCall
from tests.harness.commands import run_python
from tests.support.nodes.shared_node import node, nodes

__all__ = ["node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")


def run(program, **variables):
    """Run a program in its own process, because the node uses gRPC in this one."""
    environment = {name: each for name, each in os.environ.items() if name != "GRPC_EXPERIMENTS"}
    done = run_python("-c", program, env=environment | variables, timeout=120)
    assert done.returncode == 0, done.stderr
    return done


SHORT_LOOPS = """
import asyncio
from kvraft_client import Client, shared
from kvraft_client._backends import aio_pipeline
from kvraft_client.idempotency import idempotent

shared.LOOP_END_S = aio_pipeline.CLOSE_TIMEOUT_S = 30.0  # however busy the machine is

@idempotent("double", key="number")
async def double(number):
    return 2 * number

print([asyncio.run(double(number)) for number in range(20)][-1])
with Client.from_env() as kv:
    print(len(list(kv.list_locks("kvraft/runs/"))))
"""


def test_a_loop_for_each_call_leaves_neither_errors_nor_locks(node):
    done = run(SHORT_LOOPS)
    assert done.stdout.split() == ["38", "0"]
    assert "Event loop is closed" not in done.stderr


def test_closing_waits_until_grpc_has_confirmed_the_last_write(kvraft_store, monkeypatch):
    """gRPC may confirm it after the end of the stream, and must not find the loop closed then."""
    confirmed = []

    async def done_writing(call):
        call.send(None)
        while not call.is_over:
            await asyncio.sleep(0)
        for _ in range(10):
            await asyncio.sleep(0)
        confirmed.append(call)

    async def main():
        await shared.async_runs().kv.get("k")
        await shared.async_runs().close()

    monkeypatch.setattr(TaskCall, "done_writing", done_writing)
    monkeypatch.setattr("kvraft_client._backends.aio_pipeline.CLOSE_TIMEOUT_S", 30.0)
    asyncio.run(main())
    assert confirmed


def test_a_loop_ends_during_an_outage(nodes, node, closed_port, monkeypatch):
    monkeypatch.setattr(shared, "LOOP_END_S", 0.1)
    way = nodes.address(node.endpoint)

    async def main():
        runs = shared.async_runs(way.endpoint)
        await runs.begin("job", "1")
        way.lead_to(closed_port)
        return runs.kv

    assert asyncio.run(main()).is_closed


def test_a_shared_client_that_was_closed_is_replaced(node):
    async def main():
        await shared.async_runs().close()
        return await shared.async_runs().kv.get("k")

    shared.runs().close()
    shared.runs().kv.put("k", "v")
    assert asyncio.run(main()) == "v"


# With a real fork in C, CPython itself deadlocks if another thread was waiting for the global
# interpreter lock. So only the client's hooks are left out; tests/frameworks has real uWSGI.
FORK_IN_C = """
import os
from unittest.mock import patch

with patch("os.register_at_fork"):
    import kvraft_client._process.forks
from kvraft_client import Client, KvraftError, shared
from kvraft_client.settings import Settings

def show(use):
    try:
        print(use(), flush=True)
    except KvraftError as error:
        print(type(error).__name__, error, flush=True)

def in_child(*uses):
    child = os.fork()
    if child == 0:
        for each in uses:
            show(each)
        shared.close()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
"""

WHILE_CONNECTED = """
settings, kv = Settings("shop/"), shared.runs().kv
kv.put("shop/colour", "blue")
settings["colour"]
run = shared.runs().begin("job", "1")
in_child(
    lambda: (settings["colour"], settings.cut_off_s > 0),
    lambda: kv.put("k", "v"),
    lambda: shared.runs().kv.get("k"),
)
show(lambda: kv.put("k", "v", fence=run).version)
"""

IN_MEMORY = """
from kvraft_client.testing import MemoryStore

store = MemoryStore()
in_child(lambda: Client(store.endpoints), lambda: store.advance(1))
"""

needs_fork = pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")


@needs_fork
def test_a_child_forked_in_c_from_a_connected_process_neither_hangs_nor_pretends(node):
    # gRPC's own fork handlers can hang before the child runs any Python code.
    done = run(FORK_IN_C + WHILE_CONNECTED, GRPC_ENABLE_FORK_SUPPORT="0")
    settings, inherited, new, parent = done.stdout.splitlines()

    assert settings == "('blue', True)"
    assert inherited.startswith("ClientClosed this client belongs to the parent process")
    assert new.startswith("ClientClosed this process cannot connect")
    assert parent == "1"  # the child has not released the parent's lock


@needs_fork
def test_a_child_forked_in_c_cannot_use_its_parents_memory_store():
    lines = run(FORK_IN_C + IN_MEMORY).stdout.splitlines()
    assert ["use the fixture kvraft_cluster" in each for each in lines] == [True, True]
