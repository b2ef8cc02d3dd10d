"""What one message does to one node: it stops, refuses, or closes the connection."""

from dataclasses import replace

import pytest

from kvraft.consensus import messages
from kvraft.consensus.interface import ProtocolError, Role
from kvraft.consensus.log import pickles
from kvraft.consensus.log.records import Entry
from kvraft.consensus.messages import (
    Append,
    AppendAck,
    Heartbeat,
    HigherTerm,
    Join,
    ReadAnswer,
    TimeoutNow,
    VoteAnswer,
    VoteRequest,
)
from kvraft.consensus.settings import Flow
from kvraft.problems import Code
from kvraft_sim.cluster.world import World
from kvraft_sim.schedules.guards import without
from kvraft_sim.schedules.scripting import inject, ledger, process
from tests.support.consensus.engines import (
    ask,
    engine_of,
    hear,
    status,
    stopped,
    tell,
    write,
)


@pytest.fixture
def world(cluster):
    """A leads, and all have what it wrote."""
    cluster.boot("A")
    write(cluster, 5)
    return cluster


# -- contradictions stop the node


def test_a_contradiction_of_a_committed_entry_stops_the_node(world):
    term = world["B"].term
    tell(world, "A", "B", Append(term + 1, 1, 4, term + 1, 0, ()))
    assert "contradicts entry 4" in stopped(world, "B")


def test_overwriting_a_committed_entry_stops_the_node(world):
    term, (before, _) = world["B"].term, world["B"].log.entry(3)
    entry = Entry(pickles.wrap(b"other"), 4, term + 1)
    tell(world, "A", "B", Append(term + 1, 1, 3, before, 0, (entry,)))
    assert "would overwrite entry 4" in stopped(world, "B")


def test_an_ack_beyond_the_log_stops_the_node(world):
    term, last = world["A"].term, world["A"].log.last_index
    tell(world, "B", "A", AppendAck(term, term, 1, True, last + 1))
    assert f"acknowledges entry {last + 1}" in stopped(world, "A")


def test_a_second_leader_of_the_term_stops_the_node(world):
    tell(world, "B", "A", Heartbeat(world["A"].term, 1, 0, 0))
    assert "both lead term" in stopped(world, "A")


def test_an_exception_in_apply_stops_the_node(world, monkeypatch):
    def fail(_index, _payload):
        raise KeyError("bug")

    monkeypatch.setattr(ledger(world, "B"), "apply", fail)
    world.write("A")
    world.run(0.2)
    assert "KeyError" in stopped(world, "B")


def test_applying_an_entry_twice_stops_the_node(world):
    machine = engine_of(world, "B")._shared.syncobj._machine
    machine._SyncObj__raftLastApplied -= 1
    world.run(0.1)
    assert "must not be applied" in stopped(world, "B")


def test_applying_an_uncommitted_entry_stops_the_node(world):
    node, syncobj = world["B"], engine_of(world, "B")._shared.syncobj
    last, entry = node.log.last_index, Entry(pickles.wrap(b"x"), node.log.last_index + 1, node.term)
    tell(world, "A", "B", Append(node.term, 10**6, last, node.term, last, (entry,)))
    syncobj._machine._SyncObj__raftCommitIndex, syncobj.must_tick = last + 1, True
    world.cut_off("B")
    world.run(0.1)
    assert f"entry {last + 1} must not be applied" in stopped(world, "B")


def test_a_name_twice_is_refused():
    with World(3) as world:
        world["A"].peers = ("A", "B", "B", "C")
        with pytest.raises(ValueError, match="member names must be unique"):
            world.boot()


def test_an_entry_larger_than_an_append_is_refused(world):
    world.write("A", "x" * Flow().append_bytes)
    assert "bytes exceeds" in stopped(world, "A")


# -- bytes from peers cost their connection


@pytest.mark.parametrize("data", [b"", b"noise", bytes(40), b"\x0b\x01" + bytes(500)])
def test_malformed_bytes_are_counted_and_nothing_else(world, data):
    before = status(world, "B")
    with pytest.raises(ProtocolError):
        inject(world, "A", "B", data)
    after = status(world, "B")
    assert after.counters["malformed"] == before.counters["malformed"] + 1
    assert (after.role, after.term, after.last_index) == (
        before.role,
        before.term,
        before.last_index,
    )


def test_an_impossibly_high_term_is_refused(world):
    with pytest.raises(ProtocolError, match="implausibly far above"):
        tell(world, "A", "B", HigherTerm(world["B"].term + (1 << 20) + 1))
    assert world["B"].term < 100


def test_a_higher_term_makes_a_leader_step_down(world):
    term = world["A"].term
    tell(world, "B", "A", HigherTerm(term + 1))
    assert (status(world, "A").role, world["A"].term) == (Role.FOLLOWER, term + 1)
    assert any("B is in term" in text for text in process(world, "A").events)


def test_a_leader_that_votes_for_another_says_why_it_leads_no_more(world):
    term, last = world["A"].term, world["A"].log.last_index
    tell(world, "B", "A", VoteRequest(term + 1, last, term, forced=True))
    assert status(world, "A").role is Role.FOLLOWER
    lost = f"has no leader in term {term + 1}: B started an election"
    assert lost in process(world, "A").events


# -- votes


def test_nobody_votes_while_a_leader_is_alive(world):
    term, last = world["B"].term, world["B"].log.last_index
    tell(world, "C", "B", VoteRequest(term + 1, last + 9, term, forced=False))
    assert world["B"].term == term
    tell(world, "C", "B", VoteRequest(term + 1, last + 9, term, forced=True))
    assert world["B"].term == term + 1


def test_without_the_safety_check_nodes_vote_while_a_leader_is_alive(world):
    term, last = world["B"].term, world["B"].log.last_index
    with without("stickiness"):
        tell(world, "C", "B", VoteRequest(term + 1, last + 9, term, forced=False))
    assert world["B"].term == term + 1


def test_the_same_candidate_gets_the_same_vote_again(world):
    term, last = world["B"].term, world["B"].log.last_index
    heard = hear(world)
    for _ in range(2):
        tell(world, "C", "B", VoteRequest(term + 1, last, term, forced=True))
        world.run(0.01)
    votes = [one for a, b, one in heard if (a, b) == ("B", "C") and isinstance(one, VoteAnswer)]
    assert [one.granted for one in votes if one.term == term + 1] == [True, True]


def test_only_the_leader_may_hand_over(world):
    tell(world, "C", "B", TimeoutNow(world["B"].term))
    assert status(world, "B").role is Role.FOLLOWER


# -- answers that nobody asked for, and messages of processes that have ended


def test_an_unexpected_answer_is_ignored(world):
    tell(world, "A", "B", ReadAnswer(world["B"].term, 99, 10**9))
    read = world.read("B")
    world.until(lambda: read.done)
    assert read.acknowledged


def test_a_join_for_another_disk_than_the_one_that_talks_is_ignored(world):
    tell(world, "B", "A", Join(world["A"].term, 12345, 1))
    assert ledger(world, "A").join_requests == 0


def test_messages_of_an_older_boot_are_dropped(world):
    older = ask(world, "B", lambda engine: engine.hello())
    world.crash("B")
    world.restart("B")
    newer = ask(world, "B", lambda engine: engine.hello())
    ask(world, "A", lambda engine: engine.on_inbound_up("B", older))
    ask(world, "A", lambda engine: engine.on_outbound_up("B", newer, ""))
    before = status(world, "A").counters["messages_of_old_boots"]
    tell(world, "B", "A", HigherTerm(world["A"].term + 1))
    assert status(world, "A").counters["messages_of_old_boots"] == before + 1
    assert status(world, "A").role is Role.LEADER


def test_messages_that_await_a_connection_are_bounded_in_bytes(world):
    links, size = world["A"].engine()._links, world.settings.flow.backlog_bytes // 2
    links.forget("B")

    assert not any(links.may_read("B", bytes([number]) * size) for number in range(5))
    assert [message[0] for message in links.peek("B").waiting] == [3, 4]


# -- a leader with an unknown disk ID


@pytest.fixture
def newcomer(world):
    """What B says of itself with another disk, of which A has not heard yet."""
    hello = ask(world, "B", lambda engine: engine.hello())
    world.crash("B")
    disks = {**hello.members, "B": 77}
    return replace(hello, disk_id=77, boot_id=99, members=disks, members_index=1000)


def test_a_newcomer_with_other_committed_entries_is_refused(world, newcomer):
    assert ask(world, "A", lambda engine: engine.check_hello(newcomer)) is None
    begin, first, *later = newcomer.term_starts
    other = replace(newcomer, term_starts=[begin, first._replace(term=first.term + 1), *later])
    refused = ask(world, "A", lambda engine: engine.check_hello(other))
    assert "has committed different entries" in refused.fact


def test_a_newcomer_shows_its_history_before_its_snapshot_is_taken(world, newcomer):
    silent = replace(newcomer, term_starts=())
    ask(world, "A", lambda engine: engine.on_inbound_up("B", silent))
    ask(world, "A", lambda engine: engine.on_outbound_up("B", silent, ""))
    term = world["A"].term + 1
    tell(world, "B", "A", messages.SnapshotChunk(term, 1000, term, 0, 1, 1000, b"x"))
    refused = ask(world, "A", lambda engine: engine.check_hello(silent))
    assert "cannot prove that it has the committed entries of A" in refused.fact
    assert ask(world, "A", lambda engine: engine.check_hello(newcomer)) is None


def test_the_first_release_need_not_show_its_history(world, newcomer):
    old = replace(newcomer, term_starts=(), committed=None, members={})
    ask(world, "A", lambda engine: engine.on_inbound_up("B", old))
    ask(world, "A", lambda engine: engine.on_outbound_up("B", old, ""))
    term = world["A"].term + 1
    tell(world, "B", "A", messages.SnapshotChunk(term, 1000, term, 0, 1, 1000, b"x"))
    assert ask(world, "A", lambda engine: engine.check_hello(old)) is None


def test_a_newcomer_need_not_show_its_history_if_a_known_member_names_its_disk(world, newcomer):
    silent = replace(newcomer, term_starts=())
    ask(world, "A", lambda engine: engine.on_inbound_up("B", silent))
    ask(world, "A", lambda engine: engine.on_outbound_up("B", silent, ""))
    known = replace(ask(world, "C", lambda engine: engine.hello()), members=newcomer.members)
    ask(world, "A", lambda engine: engine.on_inbound_up("C", known))
    term = world["A"].term + 1
    tell(world, "B", "A", messages.SnapshotChunk(term, 1000, term, 0, 1, 1000, b"x"))
    assert ask(world, "A", lambda engine: engine.check_hello(silent)) is None


# -- a live peer keeps its name when a second process claims it


@pytest.fixture
def rival(world):
    """Another process that says it is B: `rival(disk_id=...)` asks A whether it may connect."""
    hello = replace(ask(world, "B", lambda engine: engine.hello()), boot_id=99)
    return lambda **other: ask(world, "A", lambda one: one.check_hello(replace(hello, **other)))


def test_another_process_waits_until_the_one_that_is_there_has_answered(world, rival):
    assert rival().code is Code.NAME_CONTESTED
    world.run(0.01)
    assert rival().code is Code.DISK_MISMATCH
    assert status(world, "A").role is Role.LEADER, "nobody is disturbed"


def test_a_process_with_another_disk_gets_advice_on_the_addresses(world, rival):
    rival(disk_id=77)
    world.run(0.01)
    assert "correct the address that B has for A" in rival(disk_id=77).advice


def test_a_peer_that_does_not_answer_within_an_election_timeout_loses_the_name(world, rival):
    world.cut_off("B")
    assert rival().code is Code.NAME_CONTESTED
    world.run(0.9)
    assert rival().code is Code.NAME_CONTESTED
    world.run(0.2)
    assert rival().code is Code.NAME_CONTESTED
    world.run(0.001)  # its connections are closed
    assert rival() is None


def test_the_next_process_is_accepted_as_soon_as_the_last_one_has_ended(world, rival):
    world.crash("B")
    assert rival() is None


def test_a_member_that_restarted_with_an_older_kvraft_is_named_until_it_is_upgraded(world):
    """The first release reports its refusal only in its own log."""
    state = ledger(world, "A").state
    known = ask(world, "B", lambda engine: engine.hello()).command_version

    def use(version):
        members = state.cluster_id, state.disks, version
        ask(world, "A", lambda engine: engine.set_members(*members))

    def outdated():
        problems = status(world, "A").problems
        return sorted(it.fields["node"] for it in problems if it.code is Code.VERSION_TOO_OLD)

    use(known + 1)
    world.run(1.0)
    assert outdated() == ["B", "C"]

    use(known)
    world.until(lambda: not outdated())
