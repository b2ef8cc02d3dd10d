"""No block ends normally after an unseen loss, and no block reports a loss that it has not had."""

import asyncio
import inspect
import threading
from contextlib import asynccontextmanager, suppress

import grpc
import pytest

from kvraft_client import (
    AsyncClient,
    Client,
    KvraftError,
    LeaseLost,
    LeaseState,
    LockLost,
    NotApplied,
    ProtectionLost,
)
from tests.support.client.fake_node import bare, lost
from tests.support.client.moved_clock import Clock

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("patient")]
TTL_S = 600.0
"""Long enough that no renewal or periodic check notices a loss."""
BROKEN = bare(grpc.StatusCode.UNAVAILABLE)

BLOCKS = {
    "lock": lambda kv, **more: kv.lock("l", ttl=TTL_S, **more),
    "shared lock": lambda kv, **more: kv.lock("l", ttl=TTL_S, shared=True, **more),
    "semaphore": lambda kv, **more: kv.lock("l", ttl=TTL_S, capacity=2, **more),
    "election": lambda kv, **more: kv.election("l", ttl=TTL_S, **more),
    "lease": lambda kv, **more: kv.lease(ttl=TTL_S, **more),
}
WRITERS = {
    "once": lambda kv: kv.once("l", key="today", ttl=TTL_S),
    "lock=": lambda kv: kv.transaction(lock=kv.lock("l", ttl=TTL_S)),
}
"""The blocks whose last step is a fenced write, which the store rejects."""
LOSSES = ("stall", "release_lock", "revoke", "restore")
CELLS = [
    (kind, loss)
    for kind in (*BLOCKS, *WRITERS)
    for loss in LOSSES
    if (kind, loss) != ("lease", "release_lock")  # That call leaves the lease alone.
]


async def result(called):
    return await called if inspect.isawaitable(called) else called


@asynccontextmanager
async def block(manager):
    if hasattr(manager, "__aenter__"):
        async with manager as held:
            yield held
    else:
        with manager as held:
            yield held


class World:
    """A node, an operator, and the holder's client, which is either of the two clients."""

    def __init__(self, node, kind):
        self.node, self.kind, self.clock = node, kind, Clock()

    def run(self, program):
        async def main():
            async with block(self.kind(self.node.endpoint, clock=self.clock)) as kv:
                await program(kv)

        if self.kind is AsyncClient:
            asyncio.run(main())
        else:
            with suppress(StopIteration):
                main().send(None)  # With the sync client, the coroutine never suspends.

    def lose(self, loss):
        getattr(self, loss)()

    def stall(self):
        self.clock.ahead_s += TTL_S + 1
        self.node.store.advance(TTL_S + 1)

    def release_lock(self):
        def operate():
            with Client(self.node.endpoint) as operator:
                assert operator.release_lock("l", operator.describe_lock("l").holders[0].token)

        (thread := threading.Thread(target=operate)).start()
        thread.join()

    def revoke(self):
        self.node.store.end_leases()

    def restore(self):
        self.node.store.wipe()
        self.node.store.cluster_id += 1


@pytest.fixture(params=[Client, AsyncClient], ids=["sync", "async"])
def world(request, start):
    return World(start(), request.param)


@pytest.mark.parametrize(("kind", "loss"), CELLS)
def test_every_holder_learns_of_every_loss(world, kind, loss):
    finished = []

    async def program(kv):
        async with block((BLOCKS | WRITERS)[kind](kv)) as held:
            if kind == "lock=":
                held.put("k", "v")
            else:
                assert held
                assert kind == "once" or not held.lost.is_set()  # An early look sees no loss.
            world.lose(loss)
            finished.append(kind)

    with pytest.raises(KvraftError) as raised:
        world.run(program)
    assert finished == [kind]
    if kind == "lock=":  # Its only write was rejected.
        assert isinstance(raised.value, LockLost)
    else:
        assert type(raised.value) is ProtectionLost
        assert (isinstance(raised.value, NotApplied), raised.value.outcome) == (False, "UNKNOWN")


@pytest.mark.parametrize("kind", ["lock", "election", "lease"])
@pytest.mark.parametrize("loss", ["stall", "revoke"])
def test_raise_on_loss_chooses_the_error(world, kind, loss):
    async def program(kv):
        async with block(BLOCKS[kind](kv, raise_on_loss=False)):
            world.lose(loss)
        with pytest.raises(LeaseLost if kind == "lease" else LockLost):
            async with block(BLOCKS[kind](kv, raise_on_loss=True)):
                world.lose(loss)

    world.run(program)


LOOKS = {
    "lock": [
        lambda _, it: it.held,
        lambda _, it: bool(it),
        lambda _, it: it.check(),
        lambda _, it: it.token,
        lambda _, it: it.release(),
        lambda kv, it: kv.put("k", "v", fence=it),
    ],
    "election": [lambda _, it: it.is_leader, lambda _, it: bool(it), lambda _, it: it.resign()],
    "lease": [
        lambda _, it: it.state is not LeaseState.LOST,
        lambda _, it: bool(it),
        lambda _, it: it.check(),
        lambda _, it: it.abandon(),
        lambda kv, it: kv.put("k", "v", lease=it),
    ],
}


@pytest.mark.parametrize("kind", LOOKS)
def test_a_loss_that_the_program_has_seen_is_not_raised(world, kind):
    async def program(kv):
        for look in LOOKS[kind]:
            async with block(BLOCKS[kind](kv)) as held:
                world.stall()
                with suppress(LockLost, LeaseLost):
                    assert not await result(look(kv, held))

    world.run(program)


@pytest.mark.usefixtures("frequent_renewals")
@pytest.mark.parametrize("kind", LOOKS)
def test_a_program_that_waits_for_the_loss_has_seen_it(world, kind):
    async def program(kv):
        async with block(BLOCKS[kind](kv)) as held:
            world.revoke()
            assert await result(held.lost.wait())

    world.run(program)


@pytest.mark.parametrize("write", ["fence", "lease"])
def test_a_rejected_write_shows_the_loss(world, write):
    async def program(kv):
        async with block(BLOCKS["lock" if write == "fence" else "lease"](kv)) as held:
            world.revoke()
            with pytest.raises(NotApplied):
                await result(kv.put("k", "v", **{write: held}))

    world.run(program)


def test_a_hold_that_the_program_ends_by_its_id_is_not_lost(world):
    async def program(kv):
        async with block(BLOCKS["lock"](kv)) as lock:
            assert await result(kv.release_lock("l", lock.token))
        async with block(BLOCKS["lease"](kv)) as lease, block(kv.lock("l", lease=lease)):
            await result(kv.leases.revoke(lease.id))

    world.run(program)


@pytest.mark.parametrize("kind", LOOKS)
def test_an_error_of_the_block_is_not_replaced(world, kind):
    async def program(kv):
        async with block(BLOCKS[kind](kv)):
            world.revoke()
            raise LookupError

    with pytest.raises(LookupError):
        world.run(program)


@pytest.mark.parametrize("kind", LOOKS)
@pytest.mark.parametrize("fault", ["lost response", "expiry"])
def test_a_fault_after_the_end_of_the_block_is_no_loss(world, kind, fault):
    method = "Revoke" if kind == "lease" else "Release"
    action = lost(BROKEN) if fault == "lost response" else lambda *_: world.stall()

    async def program(kv):
        async with block(BLOCKS[kind](kv, raise_on_loss=True)):
            world.node.script[method] = [action]
        assert kv.metrics().locks_lost == 0

    world.run(program)
    assert len(world.node.named(method)) == 1 + (fault == "lost response")


def test_a_repeated_release_does_not_hide_a_release_by_an_operator(world):
    async def program(kv):
        async with block(BLOCKS["lock"](kv)):
            world.release_lock()
            world.node.script["Release"] = [lost(BROKEN)]

    with pytest.raises(ProtectionLost):
        world.run(program)


def test_a_lock_and_its_release_take_two_calls(world):
    async def program(kv):
        async with block(kv.lock("l")):
            pass

    world.run(program)
    assert [name for name, _ in world.node.calls if name != "Status"] == ["Acquire", "Release"]
