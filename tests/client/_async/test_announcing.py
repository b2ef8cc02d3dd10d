"""Keys that live as long as their program."""

import asyncio
import threading
from contextlib import ExitStack

import pytest

from kvraft_client import AsyncClient, Client, FenceRequired, InvalidRequest
from tests.harness.waiting import eventually, until

pytestmark = pytest.mark.tier("slow")


def test_a_key_lives_as_long_as_its_block(kv):
    with kv.announce("workers/7", "up", ttl=10.0) as me:
        entry = kv.get("workers/7")
        assert entry.value == b"up"
        assert [each.lease_id for each in kv.leases.list()] == [entry.lease_id]
        with pytest.raises(InvalidRequest, match="already used"), me:
            pass
    assert (kv.get("workers/7"), list(kv.leases.list())) == (None, [])
    with pytest.raises(InvalidRequest, match="ttl must be"):
        kv.announce("workers/7", "up", ttl=0)


def test_a_key_that_was_lost_is_announced_again(kv, kvraft_store, caplog):
    """As after an outage or a pause that was longer than the TTL."""
    with kv.announce("workers/7", "up", ttl=60.0):
        before = kv.get("workers/7")
        kvraft_store.end_lease(before.lease_id)
        until(lambda: "announced again" in caplog.text, limit_s=20)
        again = kv.get("workers/7")
        assert (again.value, again.lease_id != before.lease_id) == (b"up", True)
    assert (kv.get("workers/7"), list(kv.leases.list())) == (None, [])


def holds(kv, value):
    """Return whether the key has a value and a lease."""
    entry = kv.get("k")
    return entry is not None and entry == value and entry.lease_id != 0


@pytest.mark.parametrize("keep_lease", [True, False])
@pytest.mark.parametrize("loss", ["delete", "expiry", "overlap"])
def test_a_key_returns_with_its_latest_value(kv, kvraft_store, loss, keep_lease):
    with kv.announce("k", "ready", ttl=60.0):
        kv.put("k", "draining", keep_lease=keep_lease)
        until(lambda: holds(kv, "draining"))
        if loss == "delete":
            kv.delete("k")
        elif loss == "expiry":
            kvraft_store.advance(61)
        else:
            with Client(kvraft_store.endpoints) as other, other.announce("k", "new", ttl=60.0):
                pass
        until(lambda: holds(kv, "draining"))
    assert kv.get("k") is None


def test_a_plain_write_just_before_the_end_does_not_outlive_the_block(kvraft_store):
    async def main():
        async with AsyncClient(kvraft_store.endpoints) as kv:
            async with kv.announce("k", "ready", ttl=60.0):
                with Client(kvraft_store.endpoints) as blocking:  # The watch gets no turn.
                    blocking.put("k", "stopping")
            assert await kv.get("k") is None

    asyncio.run(main())


def test_two_announcers_write_a_deleted_key_once(kv, kvraft_store):
    with Client(kvraft_store.endpoints) as other, kv.announce("k", "same", ttl=60.0):
        with other.announce("k", "same", ttl=60.0):
            first = kv.get("k").mod_revision
            for _ in range(3):
                kv.delete("k")
                until(lambda: holds(kv, "same"))
            assert kv.get("k").mod_revision == first + 6
        until(lambda: holds(kv, "same"))


def test_the_end_of_an_announcement_leaves_its_successor_alone(kv):
    with ExitStack() as outer:
        with kv.announce("k", "old", ttl=60.0):
            outer.enter_context(kv.announce("k", "new", ttl=60.0))
            successor = kv.get("k")
        assert kv.get("k") == successor


def test_a_key_returns_although_its_history_was_compacted(start):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv, kv.announce("k", "up", ttl=60.0):
            with Client(node.endpoint) as blocking:  # The watch has not started yet.
                blocking.delete("k")
                blocking.put("other", "")
                node.store.compact()
                await eventually(lambda: holds(blocking, "up"))

    asyncio.run(main())


@pytest.mark.usefixtures("frequent_renewals")
def test_a_key_that_is_refused_after_its_loss_is_logged_once(kv, kvraft_store, caplog):
    with kv.announce("workers/7", "up", ttl=60.0):
        kv.guard("workers/", lock="boss")
        kvraft_store.end_lease(kv.get("workers/7").lease_id)
        until(lambda: "could not be written again" in caplog.text, limit_s=20)
        kv.unguard("workers/")
        until(lambda: "announced again" in caplog.text, limit_s=20)
    assert caplog.text.count("could not be written again") == 1


def test_a_refused_announcement_leaves_no_lease(kv):
    kv.guard("workers/", lock="boss")
    with pytest.raises(FenceRequired), kv.announce("workers/7", "up", ttl=10.0):
        raise AssertionError("the body must not run")
    assert list(kv.leases.list()) == []


def test_a_key_that_is_there_already_is_replaced_with_a_word(kv, caplog):
    """From the last run of the program, or from another one that lives."""
    with kv.announce("workers/7", "first", ttl=10.0):
        # The leases of earlier tests can expire meanwhile, and their threads then log warnings.
        assert [each for each in caplog.records if each.thread == threading.get_ident()] == []
        with kv.announce("workers/7", "second", ttl=10.0):
            assert kv.get("workers/7").value == b"second"
    assert "b'workers/7' already exists" in caplog.text


@pytest.mark.usefixtures("frequent_renewals")
def test_a_task_announces_its_key(kvraft_store, caplog):
    async def main():
        async with AsyncClient(kvraft_store.endpoints) as kv:
            async with kv.announce("k", "up", ttl=60.0):
                kvraft_store.end_lease((await kv.get("k")).lease_id)
                await eventually(lambda: "announced again" in caplog.text)
            assert [each async for each in kv.leases.list()] == []

    asyncio.run(asyncio.wait_for(main(), 20))
