"""Clients that nobody closes, handles in other processes, locks that others release."""

import asyncio
import copy
import gc
import pickle
import sys
import threading
import time
from types import SimpleNamespace

import pytest

from kvraft_client import AsyncClient, Client, LockLost
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")


@pytest.mark.usefixtures("patient_close")
def test_an_unreferenced_client_is_closed(start):
    """Otherwise each would leave a connection, three threads and a session."""
    node = start()

    def forget():
        Client(node.endpoint).put("k", "v")

    def closed():
        gc.collect()  # each time: a thread that ends late may hold the client until then
        return node.named("Close")

    forget()
    until(closed)


@pytest.mark.usefixtures("patient_close")
def test_an_unreferenced_async_client_is_closed(start):
    node = start()

    async def main():
        await AsyncClient(node.endpoint).put("k", "v")
        while not node.named("Close"):
            gc.collect()
            await asyncio.sleep(0.01)

    asyncio.run(asyncio.wait_for(main(), 30))


def test_a_client_lives_as_long_as_its_handles(start):
    node = start()
    with Client(node.endpoint) as other:
        watch = Client(node.endpoint).watch("k", start_revision=1)
        lock = Client(node.endpoint).lock("job").acquire()
        gc.collect()
        other.put("k", "v")
        assert next(watch).key == b"k"
        lock.check()
        lock.release()
        watch.close()


@pytest.mark.parametrize(
    "make",
    [
        lambda kv: kv,
        lambda kv: kv.lease(ttl=5),
        lambda kv: kv.try_lock("job"),
        lambda kv: kv.watch("k"),
        lambda kv: kv.transaction(),
        lambda kv: kv.election("e"),
        lambda kv: kv.once("report", key="1"),
        lambda kv: kv.leases,
    ],
)
def test_a_handle_stays_in_its_process(start, make):
    with Client(start().endpoint) as kv:
        made = make(kv)
        with pytest.raises(TypeError, match="cannot pickle"):
            pickle.dumps(made)
        assert vars(copy.copy(made)) == vars(made)


@pytest.fixture
def timeless(start):
    """A node, and a client whose clock stands still, so that no pause ends a short lease."""
    node, now = start(), [1_000.0]
    with Client(node.endpoint, clock=lambda: now[0]) as kv:
        yield node, kv
    now[0] += 3_600.0  # ends the remaining leases, and with them their thread


def test_a_handle_learns_within_its_ttl_that_another_program_released_its_lock(timeless):
    """Its lease still lives, so only asking the store shows the loss."""
    node, kv = timeless
    lock = kv.lock("job", ttl=1.0).acquire()
    node.store.release(node.store.lock_requests[0].key)

    assert lock.lost.wait(10)
    with pytest.raises(LockLost, match="the store reports"):
        _ = lock.fences


def test_a_frozen_clock_does_not_end_calls(start, monkeypatch):
    """Test tools freeze `time`, which gRPC would take for an expired deadline."""
    node = start()
    monkeypatch.setattr(time, "time", lambda: 1e9)
    monkeypatch.setattr(time, "monotonic", lambda: 1.0)
    with Client(node.endpoint, timeout=5) as kv:
        assert kv.put("k", "v").version == 1
        with kv.watch("k") as watch:
            kv.put("k", "w")
            assert watch.next(timeout=5).entry.value == b"w"


def test_a_library_that_can_freeze_time_but_does_not_has_no_effect(start, monkeypatch):
    """time-machine raises an error when it is asked for the real time while it is inactive."""

    def original():
        raise ValueError("Not currently time-travelling.")

    hatch = SimpleNamespace(time=SimpleNamespace(time=original))
    monkeypatch.setitem(sys.modules, "time_machine", SimpleNamespace(escape_hatch=hatch))
    with Client(start().endpoint) as kv:
        assert kv.put("k", "v").version == 1


def test_a_lock_held_by_an_ended_thread_is_reported(timeless, caplog):
    """The lock stays held, while others wait for it."""
    _, kv = timeless
    thread = threading.Thread(target=kv.lock("job", ttl=2.0).acquire, name="worker-7")
    thread.start()
    thread.join()

    told = "'job' is still held, but thread worker-7, which acquired it, has exited"
    until(lambda: told in caplog.text)
