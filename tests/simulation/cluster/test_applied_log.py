"""The applied log and the tally of mutations report contradictions in hand-made logs."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import (
    Acquire,
    Action,
    ActionKind,
    Delete,
    Entry,
    KeyRequestId,
    LeaseKeepAlive,
    LockMode,
    Put,
    Request,
    Resolve,
    Update,
    Upgrade,
)
from kvraft.core.format.decimals import Exact
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.results import DeleteResult, KeyValue, PutResult
from kvraft.core.machine import StateMachine
from tests.support.chaos.watched_log import WatchedLog
from tests.support.core.states import alter


@pytest.fixture
def log():
    return WatchedLog()


PUT = Put(b"k", b"1")


def apply(log, *commands):
    """Return the index of the entry, and what the replica returns of it."""
    log.at(0.0, *commands)
    return log.machine.store.index, log.last


def test_a_correct_run_has_no_finding(log):
    asked = log.tally.begin(PUT)
    index, batch = apply(log, PUT)
    log.tally.finish(asked, batch.results[0], index)
    revision = log.tally.check_read("get", index, log.applied_log.moment())
    assert revision == log.machine.store.revision
    log.tally.check()
    assert log.reported == []
    assert log.tally.done == 2


@pytest.mark.parametrize("change", ["payload", "results", "revisions", "time", "events"])
def test_a_different_result_on_another_node_is_reported(log, change):
    index, batch = apply(log, PUT)
    payload = encode_entry(Entry(1 if change == "payload" else 0, (PUT,)))
    results = [DeleteResult(0)] if change == "results" else batch.results
    revisions = [9] if change == "revisions" else batch.revisions
    if change == "time":
        alter(log.machine, cluster_time_ms=5)
    changes = [] if change == "events" else batch.changes
    other = replace(batch, results=results, revisions=revisions, changes=changes)
    log.applied_log.compare("B", index, payload, other, log.machine)
    assert log.reported == ["state-divergence"]


def test_the_same_result_on_another_node_is_no_finding(log):
    index, batch = apply(log, PUT)
    log.applied_log.compare("B", index, encode_entry(Entry(0, (PUT,))), batch, log.machine)
    assert log.reported == []


def test_different_states_at_one_index_are_reported(log):
    apply(log, PUT)
    log.applied_log.compare_state("A", log.machine)
    log.applied_log.compare_state("B", log.machine)
    assert log.reported == []
    other = StateMachine()
    other.apply_whole(log.machine.store.index, Entry(0, (Put(b"k", b"2"),)))
    log.applied_log.compare_state("C", other)
    assert log.reported == ["state-hash"]


def test_an_answer_missing_in_the_log_is_reported(log):
    asked = log.tally.begin(PUT)
    index, batch = apply(log, PUT)
    wrong = PutResult(KeyValue(b"k", b"1", 7, 7, 1, 0))
    log.applied_log.check_answer(PUT, index, wrong, asked.moment)
    log.applied_log.check_answer(PUT, index + 1, batch.results[0], asked.moment)
    assert log.reported == ["wrong-answer"] * 2


def test_an_answer_older_than_its_request_is_reported(log):
    index, batch = apply(log, PUT)
    asked = log.tally.begin(PUT)
    log.applied_log.check_answer(PUT, index, batch.results[0], asked.moment)
    assert log.reported == ["wrong-answer"]


@pytest.mark.parametrize("late", [True, False])
def test_a_read_must_reflect_what_was_applied_before_its_request(log, late):
    index, _ = apply(log, PUT)
    asked = log.applied_log.moment()
    if late:
        apply(log, Put(b"other", b"2"))
        log.tally.check_read("get", index, asked)
        assert log.reported == []
        asked = log.applied_log.moment()
    log.tally.check_read("get", index, asked)
    assert log.reported == (["stale-read"] if late else [])


def test_a_lost_acknowledged_write_is_reported(log):
    log.tally.answered.append(PUT)
    log.tally.check()
    assert log.reported == ["acknowledged-write-lost"]


@pytest.mark.parametrize(
    ("told", "times", "found"),
    [
        ("refused", 1, ["refused-but-applied"]),
        ("refused", 0, []),
        ("unknown", 0, []),
        ("unknown", 1, []),
        ("unknown", 2, ["applied-twice"]),
    ],
)
def test_a_mutation_that_failed_may_be_in_the_log_as_its_outcome_allows(log, told, times, found):
    log.tally.fail(log.tally.begin(PUT), unknown=told == "unknown")
    for _ in range(times):
        apply(log, PUT)
    log.tally.check()
    assert log.reported == found


def test_keepalives_may_be_repeated(log):
    keepalive = LeaseKeepAlive(7)
    log.tally.fail(log.tally.begin(keepalive), unknown=False)
    apply(log, keepalive)
    log.tally.check()
    assert log.reported == []


def test_the_mutations_of_a_dead_client_have_unknown_outcomes(log):
    asked = log.tally.begin(PUT)
    apply(log, PUT)
    log.tally.crash([asked])
    log.tally.check()
    assert log.reported == []
    assert log.tally.unknown[PUT] == 1


NAMED = Request(PUT, identity=KeyRequestId(b"name"))


@pytest.mark.parametrize("was_done", [False, True])
def test_a_mutation_settled_as_never_applied_may_be_sent_again(log, was_done):
    """The answer to `Resolve` was lost, and the client sent the request again."""
    asked = log.tally.begin(NAMED)
    apply(log, Resolve(NAMED.identity))
    index, batch = apply(log, NAMED)
    log.tally.finish(asked, batch.results[0], index)
    if was_done:
        log.applied_log.applied[NAMED] += 1
    log.tally.check()
    assert log.reported == (["refused-but-applied"] if was_done else [])


def test_an_answer_to_another_request_under_the_same_key_is_reported(log):
    """Clients use a new key for each request, so a known key is an error."""
    asked = log.tally.begin(NAMED)
    apply(log, Request(Delete(b"k"), identity=NAMED.identity))
    index, batch = apply(log, NAMED)
    log.tally.finish(asked, batch.results[0], index)
    log.tally.check()
    assert log.reported == ["acknowledged-write-lost"]


def test_a_node_that_lacks_entries_at_the_end_is_reported(log):
    apply(log, PUT)
    index, _ = apply(log, Delete(b"k"))
    log.tally.check_durable("A", index)
    assert log.reported == []
    log.tally.check_durable("A", index - 1)
    assert log.reported == ["acknowledged-write-lost"]


EXACT, FLOAT = (
    Update(b"j", (Action(ActionKind.JSON_ADD, it, "/n"),)) for it in (Exact("0.10"), 0.1)
)


def test_a_command_that_is_newer_than_the_cluster_is_reported(log):
    log.applied_log.listeners.clear()  # the model cannot apply such a command either
    turn = Acquire(b"turn", (b"k",), LockMode.TURN, wait_ms=0)
    apply(log, Upgrade(10))
    apply(log, PUT)
    assert log.reported == []
    apply(log, turn)
    apply(log, Upgrade(11), turn)
    apply(log, turn)
    assert log.reported == ["command-too-new"] * 2


@pytest.mark.parametrize(("version", "found"), [(10, []), (11, ["wrong-answer"])])
def test_only_a_cluster_of_version_10_may_log_an_exact_operand_as_a_float(log, version, found):
    apply(log, Upgrade(version))
    asked = log.tally.begin(EXACT)
    index, batch = apply(log, FLOAT)
    log.tally.finish(asked, batch.results[0], index)
    log.tally.check()
    assert log.reported == found
