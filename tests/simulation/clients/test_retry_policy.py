"""Simulated clients with the real retry policy on a network with faults."""

from collections import Counter
from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest
from grpc import StatusCode

from kvraft.core.format.commands import Action, ActionKind, LeaseGrant, Put, Txn, Update
from kvraft.core.format.results import (
    Ending,
    LeaseResult,
    LockRequestState,
    PutResult,
    Replayed,
    Unmet,
)
from kvraft.replica.writes.forwarding import Forwarder
from kvraft_client._policy.failures import Effect, Outcome
from kvraft_client._wire.rpc import PIPELINE
from kvraft_sim.clients.lifecycle import Clients, check_sums
from kvraft_sim.clients.locks import COUNTER
from kvraft_sim.clients.mutations import MutationSender, UnresolvedRequests
from kvraft_sim.clients.random_operations import ACCOUNTS, DEPOSIT
from kvraft_sim.clients.real_client import RealClientProcess
from kvraft_sim.cluster.applied_log import bare
from kvraft_sim.cluster.client_network import DELAY, NoAnswer
from kvraft_sim.cluster.client_process import Answered, ClientProcess, Failed
from kvraft_sim.cluster.handlers import hash_state, mutate, view
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.runtime.scheduler import Promise, Task
from kvraft_sim.scenarios.campaign import draw_settings
from tests.support.chaos.watched_log import WatchedLog

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

PUT = Put(b"k", b"1")


@pytest.fixture
def world():
    with World(settings=Settings(replica=True)) as world:
        world.boot("A")
        world.front.add_client("c")
        yield world


@pytest.fixture
def client(world):
    return ClientProcess("c", world.scheduler, world.front, RandomStream(0, "client"))


def call(world, client, effect, serve, seconds=3.0, limit=10.0):
    came = []

    async def work():
        came.append(await client.call(effect, serve, seconds))

    client.begin(work())
    world.until(lambda: came, limit)
    return came[0]


def read(key=b"k"):
    return view(lambda state: state.keys.entry(key))


def raw(world, name, serve, limit=3.0):
    """One request without any policy."""
    promise = world.front.ask("c", name, serve, limit)
    world.until(lambda: promise.done, limit + 1)
    return promise._value


def test_a_call_finds_the_leader_and_is_answered(world, client):
    came = call(world, client, Effect.MUTATION, mutate(PUT))
    assert isinstance(came, Answered)
    assert isinstance(came.reply.value.result, PutResult)
    assert came.reply.node == "A"
    seen = call(world, client, Effect.READ, read())
    assert seen.reply.value.value == b"1"


def test_every_node_answers_a_linearizable_read_and_forwards_a_write(world):
    for value, name in zip((b"1", b"2", b"3"), world.names, strict=True):
        assert isinstance(raw(world, name, mutate(Put(b"k", value))).value.result, PutResult)
        assert raw(world, name, read()).value.value == value


def test_a_hash_request_returns_equal_hashes_of_all_nodes(world, client):
    world.run(0.5)
    found = call(world, client, Effect.READ, hash_state).reply.value
    assert {each.node for each in found} == set(world.names)
    assert len({each.digest for each in found}) == 1


def test_a_client_finds_the_next_leader_when_the_old_one_is_dead(world, client):
    call(world, client, Effect.MUTATION, mutate(PUT))
    world.crash("A")
    world.run(0.1)
    came = call(world, client, Effect.MUTATION, mutate(Put(b"k", b"2")), 5.0)
    assert isinstance(came, Answered)
    assert came.reply.node != "A"


def test_a_call_in_progress_is_unknown_when_its_node_dies(world, client):
    call(world, client, Effect.MUTATION, mutate(PUT))
    world.cut_off("A")
    came = []

    async def work():
        came.append(await client.call(Effect.MUTATION, mutate(Put(b"k", b"2")), 5.0))

    client.begin(work())
    world.run(0.05)
    world.crash("A")
    world.until(lambda: came, 1.0)
    assert isinstance(came[0], Failed)
    assert came[0].outcome is Outcome.UNKNOWN


def test_a_machine_without_power_is_silent_until_the_limit(world):
    world.crash("A", power=True)
    begun = world.now
    assert raw(world, "A", read(), 0.7) == NoAnswer("DEADLINE_EXCEEDED")
    assert world.now - begun >= 0.7


def test_a_dead_process_refuses_at_once(world):
    world.crash("A")
    begun = world.now
    assert raw(world, "A", read()) == NoAnswer("UNAVAILABLE")
    assert world.now - begun < 0.1


def test_a_lost_answer_is_unknown_and_the_write_stands(world, client):
    call(world, client, Effect.MUTATION, mutate(PUT))
    world.front.links["c", "A"].loss = 1.0
    came = call(world, client, Effect.MUTATION, mutate(Put(b"k", b"2")))
    assert isinstance(came, Failed)
    assert came.outcome is Outcome.UNKNOWN
    world.run(0.1)  # followers are told soon
    assert world["B"].ledger.store.keys.entry(b"k").value == b"2"


def test_a_held_request_arrives_after_healing_though_the_client_gave_up(world):
    world.front.links["c", "A"].cut = True
    assert raw(world, "A", mutate(PUT), 0.5) == NoAnswer("DEADLINE_EXCEEDED")
    assert world["A"].ledger.store.keys.entry(b"k") is None
    world.front.heal()
    world.run(0.5)
    assert world["A"].ledger.store.keys.entry(b"k").value == b"1"


def test_a_reset_ends_open_calls_and_the_node_is_probed_again(world, client):
    call(world, client, Effect.MUTATION, mutate(PUT))
    assert world.front.connected("c", "A")
    world.front.reset("c", "A")
    assert not world.front.connected("c", "A")
    assert isinstance(call(world, client, Effect.MUTATION, mutate(Put(b"k", b"2"))), Answered)


def test_a_connection_to_a_restarted_process_breaks_on_first_use(world):
    raw(world, "B", read())
    world.crash("B", power=True)
    world.restart("B")
    assert raw(world, "B", read()) == NoAnswer("UNAVAILABLE")


def test_a_stream_to_a_restarted_machine_breaks_on_first_use(world):
    """Even if the client has another connection there by now."""
    process = RealClientProcess(
        "c", Grpc(world.scheduler, world.front, world.nodes), RandomStream(0, "client")
    )
    encode, decode = PIPELINE.request.SerializeToString, PIPELINE.response.FromString
    stream = process.dial("B:1").stream_stream(PIPELINE.path, encode, decode)()
    world.run(0.1)
    world.crash("B", power=True)
    world.restart("B")
    for _ in range(2):  # the first one breaks the old connection
        raw(world, "B", read())

    stream.send(PIPELINE.request())
    heard = process.begin(stream.read)
    world.until(heard.done, 1.0)

    assert heard.exception().code() is StatusCode.UNAVAILABLE


def test_a_killed_client_runs_no_more_code(world, client):
    steps = []

    async def work():
        await client.sleep(0.1)
        steps.append("awake")

    client.begin(work())
    client.kill()
    world.run(0.5)
    assert steps == []


def test_a_second_answer_is_reported(world):
    def twice(node, deadline, done):
        del node, deadline
        done(1)
        done(2)

    raw(world, "A", twice)
    assert world.violations == ["answered-twice"]


@pytest.mark.parametrize("is_wrong", [True, False])
def test_a_call_that_is_never_answered_is_reported(world, monkeypatch, is_wrong):
    if is_wrong:
        monkeypatch.setattr(Forwarder, "expire", lambda *_: None)
        monkeypatch.setattr(Forwarder, "step", lambda *_: None)
    world.cut("A", "B")
    assert isinstance(raw(world, "B", mutate(PUT), 0.4), NoAnswer) or not is_wrong
    world.run(3.0)
    assert (world.violations == ["never-answered"]) is is_wrong


def test_a_promise_takes_one_value():
    promise = Promise()
    promise.keep(1)
    promise.keep(2)
    seen = []

    async def work():
        seen.append(await promise)

    assert Task(work()).over
    assert seen == [1]


def test_lost_money_negative_balances_and_lost_increments_are_reported():
    log = WatchedLog()
    log.applied_log.listeners.append(partial(check_sums, log.model))
    log.at(0, Txn(None, tuple(Put(key, b"%d" % DEPOSIT) for key in ACCOUNTS)))
    moves = [
        Update(key, (Action(ActionKind.ADD, amount),))
        for key, amount in zip(ACCOUNTS, (-DEPOSIT, DEPOSIT), strict=False)
    ]
    log.at(0, Txn(None, tuple(moves)), Put(COUNTER, b"1"), Put(COUNTER, b"2"))
    assert log.reported == []
    log.at(0, Txn(None, tuple(moves)))
    log.at(0, Txn(None, tuple(reversed(moves))), Update(ACCOUNTS[2], moves[1].actions))
    assert set(log.reported) == {"bank-sum"}
    log.reported.clear()
    log.at(0, Update(ACCOUNTS[2], moves[0].actions), Txn(None, tuple(moves[::-1])))
    log.reported.clear()
    log.at(0, Put(COUNTER, b"2"))
    assert "increment-lost" in log.reported


# -- a whole population


@pytest.fixture
def population():
    settings = replace(draw_settings(2), replica=True)
    with World(3, 2, settings) as world:
        clients = Clients(world, 2, 6.0)
        world.boot("A")
        clients.start()
        yield world, clients


def test_clients_do_everything_that_the_store_offers(population):
    world, clients = population
    world.run(8.0)
    kinds = {type(bare(command)).__name__ for command in clients.tally.answered}
    assert kinds >= {
        "Put",
        "Delete",
        "DeleteRange",
        "CompareAndSet",
        "Update",
        "Txn",
        "SetInvariant",
        "SessionOpen",
        "LeaseGrant",
        "LeaseKeepAlive",
        "LeaseRevoke",
        "Acquire",
        "Confirm",
        "Release",
        "GuardPrefix",
    }
    log = world.shared.applied_log
    told = Counter(type(each) for entry in log.at.values() for each in entry.results)
    assert told[Replayed] > 0
    assert told[Unmet] > 5
    assert sum(mark.subscription.events for mark in clients._bookmarks.values()) > 50
    assert clients.done > 20 * 6
    world.until(lambda: clients.watch.expired > 2)
    places = Counter(
        (each.kind, each.ending) for entry in log.at.values() for each in entry.lock_changes
    )
    assert places[LockRequestState.GRANTED, None] > 20
    assert places[LockRequestState.QUEUED, None] > 5
    assert places[LockRequestState.ENDED, Ending.RELEASED] > 0
    assert places[LockRequestState.ENDED, Ending.TIMED_OUT] > 0
    assert int(clients.model.model.entries[COUNTER].value) > 2
    assert log.hashes > 10
    clients.judge()
    assert world.violations == []


def test_idempotency_keys_of_two_processes_of_a_client_differ(population):
    """Even if both draw their first key in the same microsecond."""
    _, clients = population
    process = clients._running["c1"].process
    drawn = []
    for sending in (clients._running["c1"]._sending, clients._locking["c1"][1]):
        before = set(sending.notebook.open)
        sending._keys = 0
        process.begin(sending.under_key(PUT, None, 1.0))
        drawn += set(sending.notebook.open) - before
    assert len(set(drawn)) == 2


def test_a_crashed_client_returns_and_its_open_calls_are_unknown(population):
    world, clients = population
    world.run(1.0)
    for name in world.names:
        world.front.links["c1", name].cut = True
    world.run(0.4)
    world.front.crash_client("c1", 0.5)
    world.front.heal()
    assert "c1" not in clients._running
    assert "c1" not in clients._locking
    assert sum(clients.tally.unknown.values()) > 0
    world.front.crash_client("c1", 0.5)
    assert clients.crashes == 1
    world.run(1.0)
    assert "c1" in clients._running
    assert "c1" in clients._locking
    world.run(6.0)
    clients.judge()
    assert world.violations == []


def test_a_slow_link_delays_and_heals(world):
    link = world.front.links["c", "A"]
    link.delay = (0.3, 0.3)
    begun = world.now
    granted = raw(world, "A", mutate(LeaseGrant(2000)))
    assert isinstance(granted.value.result, LeaseResult)
    assert world.now - begun >= 0.6
    world.front.heal()
    assert link.delay == DELAY


def test_a_duplicate_that_precedes_its_original_sets_the_send_time(world, client, monkeypatch):
    """A lease's TTL runs from the duplicate, so the client must not count from the original."""
    monkeypatch.setattr("kvraft_sim.clients.mutations.EXTRA_COPY", 1.0)
    monkeypatch.setattr("kvraft_sim.clients.mutations.EXTRA_COPY_DELAY_S", 0.0)
    reach, reached = client.reach, []

    async def reach_slowly(attempts):
        if attempts.effect is Effect.IDENTIFIED:
            reached.append((world.now, client.now()))
            await client.sleep(0.5)
        return await reach(attempts)

    monkeypatch.setattr(client, "reach", reach_slowly)
    sending = MutationSender(client, Mock(), UnresolvedRequests(), now=lambda: world.now, window=8)
    results = []

    async def grant():
        results.append(await sending.in_session(LeaseGrant(2_000), None, 5.0))

    client.begin(grant())
    world.until(lambda: results)

    assert results[0].is_replay
    assert (results[0].sent_true, results[0].sent_at) == pytest.approx(reached[0], abs=0.001)
