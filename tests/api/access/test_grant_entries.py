"""A grant carries entries only for a caller that may read them at that moment."""

import asyncio

import pytest

from kvraft.core.format.access_commands import ChangeUser, Mode
from kvraft.core.format.commands import Acquire, Put, Release
from tests.harness.waiting import eventually
from tests.support.nodes.closed_node import closed_node

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

ACQUIRE = "/kvraft.v1.LockService/Acquire"
READING = ChangeUser("locker", grant_roles=("reader",))


def asking(number, *reads):
    return {"key": b"%d" % number, "names": [b"app/%d" % number], "ttl_ms": 60_000, "reads": reads}


def values(reply):
    assert reply.response.HasField("granted"), reply
    return [each.entry.value for each in reply.response.granted.results]


@pytest.mark.parametrize(
    "frontend", ["in-process", "nghttp2", "grpcio", "http", "shared", "pipeline"]
)
async def test_a_caller_that_may_lock_but_not_read_gets_no_value(frontend):
    async with closed_node() as closed:

        async def granted(*request):
            return values(await closed.call(frontend, ACQUIRE, asking(*request), "locker"))

        await closed.apply(Put(b"app/k", b"v"), Put(b"other/k", b"secret"))
        assert await granted(1, b"app/k") == []
        await closed.apply(READING)
        assert await granted(2, b"app/k") == [b"v"]
        assert await granted(3, b"app/k", b"other/k") == []
        await closed.apply(ChangeUser("locker", revoke_roles=("reader",)))
        assert await granted(2, b"app/k") == [], "a repeated request is checked again"
        assert closed.refusals == []


@pytest.mark.parametrize("keeps_right", [True, False])
async def test_the_right_of_a_waiter_counts_at_its_grant(keeps_right):
    async with closed_node() as closed:
        await closed.apply(READING, Put(b"app/k", b"v"), Acquire(b"x", (b"app/1",), ttl_ms=60_000))
        waiting = asyncio.create_task(closed.call("http", ACQUIRE, asking(1, b"app/k"), "locker"))
        await eventually(lambda: closed.node.store.acquisition(b"1"))
        revoked = [] if keeps_right else [ChangeUser("locker", revoke_roles=("reader",))]
        await closed.apply(Release(b"x"), *revoked)
        assert values(await waiting) == ([b"v"] if keeps_right else [])


async def test_a_dry_run_leaves_the_read_to_the_client_which_gets_it_recorded():
    async with closed_node(Mode.DRY_RUN) as closed:
        assert values(await closed.call("pipeline", ACQUIRE, asking(1, b"app/k"), "locker")) == []


async def test_a_node_that_may_have_missed_a_revocation_gives_no_value():
    async with closed_node() as closed:
        await closed.apply(READING, Put(b"app/k", b"v"))
        closed.node.cut_off_ms, closed.node.has_recent_quorum = lambda: 60_000, lambda: False
        assert values(await closed.call("pipeline", ACQUIRE, asking(1, b"app/k"), "locker")) == []
