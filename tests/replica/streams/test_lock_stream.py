"""Streams that follow an acquisition in the simulator."""

import pytest

from kvraft.core.format.commands import Acquire, LeaseGrant, Release
from kvraft.core.format.results import Ending, LockRequestState, Refused
from kvraft.replica.outcomes import RequestFailure
from kvraft_sim.clients.locks import SILENCE_S, acquiring, following, hanging_up
from kvraft_sim.cluster.client_network import NoAnswer
from kvraft_sim.cluster.handlers import Reply, mutate
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World

LEASE = 7
FIRST, SECOND = (Acquire(key, (b"lock",), lease_id=LEASE) for key in (b"first", b"second"))


@pytest.fixture
def world():
    with World(settings=Settings(replica=True)) as world:
        world.boot("A")
        world.front.add_client("c")
        told(world, "A", mutate(LeaseGrant(60_000, LEASE)))
        told(world, "A", mutate(FIRST))
        yield world


def told(world, name, serve, limit=1.0):
    promise = world.front.ask("c", name, serve, limit)
    world.until(lambda: promise.done, limit + 1.0)
    said = promise._value
    return said.value if isinstance(said, Reply) else said


def standing(world, key=b"second"):
    return world["A"].ledger.store.acquisition(key)


def test_a_waiter_is_notified_when_the_lock_is_granted(world):
    assert told(world, "B", acquiring(SECOND)).standing is LockRequestState.QUEUED
    promise = world.front.ask("c", "B", following(SECOND), 2.0)
    told(world, "A", mutate(Release(b"first")))
    world.until(lambda: promise.done, 1.0)
    assert promise._value.value.standing is LockRequestState.GRANTED
    assert isinstance(told(world, "B", following(SECOND)), RequestFailure), "the stream is over"
    world.run(3.0)
    assert standing(world).standing is LockRequestState.GRANTED


def test_a_request_without_news_is_answered_at_its_deadline(world):
    told(world, "B", acquiring(SECOND))
    assert told(world, "B", following(SECOND), 0.5) in (None, NoAnswer("DEADLINE_EXCEEDED"))


def test_a_refusal_ends_the_stream(world):
    nobody = Acquire(b"other", (b"lock",), lease_id=99)
    assert isinstance(told(world, "B", acquiring(nobody)), Refused)
    assert isinstance(told(world, "B", following(nobody)), RequestFailure)


@pytest.mark.tier("slow")
@pytest.mark.parametrize("hangs_up", [True, False])
def test_the_lock_request_of_a_disconnected_client_is_released(world, hangs_up):
    told(world, "B", acquiring(SECOND))
    if hangs_up:
        assert told(world, "B", hanging_up(SECOND)) is None
    else:
        world.run(SILENCE_S)
    world.run(3.0)
    assert standing(world).ending is Ending.RELEASED


def test_another_stream_of_the_same_acquisition_takes_over(world):
    told(world, "B", acquiring(SECOND))
    assert told(world, "B", acquiring(SECOND)).standing is LockRequestState.QUEUED
    told(world, "A", mutate(Release(b"first")))
    assert told(world, "B", following(SECOND)).standing is LockRequestState.GRANTED
