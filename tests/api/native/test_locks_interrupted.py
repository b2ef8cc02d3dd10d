"""Cancellation and Ctrl-C during a call with `lock=`, on three real nodes."""

import asyncio
import signal
import threading
from functools import partial

import anyio
import pytest

from kvraft_client import Applied, AsyncClient, Client
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import own_time, until
from tests.support.client.locked_changes import FORMS, change_async, change_with, increment

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

TIMEOUT_S = 60
IN_FLIGHT_S = 0.2
"""The commit is sent after the function returns, and interrupted this much later."""


class Commit:
    """Stalls the link just before a commit, interrupts the caller, and checks its exception."""

    def __init__(self, kv, relay):
        self.kv, self.relay = kv, relay
        kv.put("k", "0")

    def stall(self, interrupt, old):
        self.relay.cut(Cut.STALL)
        self.stalled_at = own_time()
        interrupt()
        return increment(old)

    def check(self, error):
        assert own_time() - self.stalled_at < TIMEOUT_S / 10
        self.relay.cut(None)
        until(lambda: self.kv.describe_lock("l") is None)
        is_applied = isinstance(self.kv.outcome(error.identity), Applied)
        assert self.kv.get("k").value == (b"1" if is_applied else b"0")


@pytest.fixture
def commit(module_cluster):
    with module_cluster.client() as kv, Relay(module_cluster.leader().endpoint) as relay:
        yield Commit(kv, relay)


@pytest.mark.asyncio
@pytest.mark.parametrize("form", FORMS[:2])
@pytest.mark.parametrize("library", ["asyncio", "anyio"])
async def test_a_cancelled_commit_has_its_request_id_and_frees_the_lock(commit, form, library):
    scope = anyio.CancelScope()
    cancel = scope.cancel if library == "anyio" else asyncio.current_task().cancel
    soon = partial(asyncio.get_running_loop().call_later, IN_FLIGHT_S, cancel)
    async with AsyncClient(commit.relay.endpoint, timeout=TIMEOUT_S) as kv:
        await kv.put("session", "open")
        with scope, pytest.raises(asyncio.CancelledError) as raised:
            await change_async(kv, form, partial(commit.stall, soon), lock=kv.lock("l", ttl=600))

        await asyncio.to_thread(commit.check, raised.value)


@pytest.mark.parametrize("form", FORMS[::2])
def test_a_commit_after_ctrl_c_has_its_request_id_and_frees_the_lock(commit, form):
    def interrupt(attempts):
        until(lambda: kv.metrics().attempts > attempts)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    def soon():
        threading.Timer(IN_FLIGHT_S, interrupt, [kv.metrics().attempts]).start()

    with Client(commit.relay.endpoint, timeout=TIMEOUT_S) as kv:
        kv.put("session", "open")
        with pytest.raises(KeyboardInterrupt) as raised:
            change_with(kv, form, partial(commit.stall, soon), lock=kv.lock("l", ttl=600))

        commit.check(raised.value)
