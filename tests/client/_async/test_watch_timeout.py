"""Waiting for the next change of a watch, but only so long."""

import asyncio
import signal
import threading
import time

import pytest

from kvraft_chaos.machine import free_ports
from kvraft_client import AsyncClient, Client, InvalidRequest, Unavailable
from tests.harness.waiting import own_time, until
from tests.support.client.fake_node import FakeNode


def test_waiting_for_the_next_change_has_a_timeout(store):
    with Client(store.endpoints) as kv, kv.watch(prefix="k/") as watch:
        begun = time.monotonic()
        assert watch.next(timeout=0.3) is None
        assert time.monotonic() - begun >= 0.3

        kv.put("k/1", "a")
        kv.put("k/2", "b")
        assert [watch.next(timeout=10).key for _ in range(2)] == [b"k/1", b"k/2"]
        assert watch.next(timeout=0) is None


def test_without_a_limit_it_waits_as_long_as_it_takes(start):
    """`timeout=None` means no limit, as it does for `queue.get`."""
    with Client(start().endpoint) as kv, kv.watch("k") as watch:
        writer = threading.Thread(target=kv.put, args=("k", "v"))
        writer.start()
        assert watch.next(timeout=None).entry == "v"
        writer.join()


def test_no_change_is_missed_between_two_waits(start):
    node = start()
    with Client(node.endpoint) as kv:
        watch = kv.watch(prefix="k/")
        assert watch.next(timeout=0.1) is None
        # The watch covers only the changes after the node's first response.
        until(lambda: watch.next(timeout=0.1) is None and watch.revision is not None)
        revisions, found = [], []
        for number in range(20):
            found.append(watch.next(timeout=0))
            revisions.append(kv.put(f"k/{number}", "v").mod_revision)
        node.cut_after = 0  # the stream breaks under what was asked for
        revisions.append(kv.put("k/last", "v").mod_revision)
        while len(seen := [event.revision for event in found if event is not None]) < 21:
            found.append(watch.next(timeout=1))
        assert seen == revisions
        assert watch.next(timeout=0.1) is None
        watch.close()
        assert watch.next(timeout=10) is None


def test_an_outage_does_not_extend_the_timeout(store, closed_port):
    with Client(closed_port) as kv:
        since = own_time()
        assert kv.watch("k", start_revision=1).next(timeout=0.2) is None
        assert own_time() - since < 3

    with Client(store.endpoints) as kv, pytest.raises(InvalidRequest, match="timeout must be"):
        kv.watch("k").next(timeout=-1)


@pytest.fixture
def ctrl_c():
    """SIGINT raises KeyboardInterrupt, though a shell's & ignores it."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.tier("slow")
@pytest.mark.usefixtures("ctrl_c")
def test_ctrl_c_ends_the_wait(start):
    with Client(start().endpoint) as kv, kv.watch("k") as watch:
        with pytest.raises(KeyboardInterrupt):  # noqa: PT012 - it may come before the wait
            threading.Timer(0.2, signal.raise_signal, [signal.SIGINT]).start()
            watch.next(timeout=60)
        kv.put("k", "v")
        assert watch.next(timeout=10).key == b"k"


def test_the_async_client_has_the_same_timeout(store):
    async def main():
        async with AsyncClient(store.endpoints) as kv, kv.watch("k") as watch:
            assert await watch.next(timeout=0.1) is None
            await kv.put("k", "v")
            assert (await watch.next(timeout=10)).key == b"k"
            waiting = asyncio.ensure_future(watch.next(timeout=60))
            await asyncio.sleep(0)
            waiting.cancel()
            await asyncio.wait({waiting})
            await kv.put("k", "w")
            assert (await watch.next(timeout=10)).entry.value == b"w"
            assert await watch.next(timeout=0) is None

    asyncio.run(main())


def test_a_watch_shows_that_no_node_is_reachable_and_resumes(start, caplog, monkeypatch):
    monkeypatch.setattr("kvraft_client._sync.watching.OUTAGE_WARNING_S", 0.1)
    node = start(port=free_ports(1)[0])  # another socket could take an ephemeral port meanwhile

    def logged():  # the leases of earlier tests can expire meanwhile
        return [each.getMessage() for each in caplog.records if each.module == "watching"]

    with Client(node.endpoint) as kv, kv.watch("k") as watch:
        assert (watch.next(timeout=0.05), watch.outage) == (None, None)
        node.stop()
        until(lambda: watch.next(timeout=0.05) is None and logged())
        assert isinstance(watch.outage, Unavailable)

        again = FakeNode(store=node.store, port=node.port)
        try:
            kv.put("k", "v", timeout=30)
            assert (watch.next(timeout=30).entry, watch.outage) == ("v", None)
        finally:
            again.stop()

    lost, resumed = logged()
    assert f"keeps reconnecting to {node.endpoint}" in lost
    assert "has resumed" in resumed
