"""Failures over real gRPC: what is sent again, where, and what the caller hears."""

import time
from types import SimpleNamespace

import grpc
import pytest

from kvraft_client import (
    Compacted,
    Exhausted,
    InvalidRequest,
    LeaseNotFound,
    NoQuorum,
    NoSpace,
    NotApplied,
    Outcome,
    OutcomeUnknown,
    PermissionDenied,
    TooLarge,
    Unreachable,
)
from kvraft_client._backends.threads import QUIET_S
from kvraft_client._policy.retry import Attempts, RetrySettings
from kvraft_client._wire.rpc import transmittable
from tests.harness.waiting import own_time
from tests.support.client.fake_node import NO_QUORUM, bare, deny
from tests.support.client.fixtures import connect_on_both_streams
from tests.support.client.moved_clock import Clock

connect = connect_on_both_streams("slow")
Code = grpc.StatusCode


def puts(nodes):
    return [len(node.named("Put")) for node in nodes]


@pytest.mark.parametrize(
    ("code", "reason", "error"),
    [
        (Code.INVALID_ARGUMENT, "INVALID", InvalidRequest),
        (Code.INVALID_ARGUMENT, "TTL_OUT_OF_RANGE", InvalidRequest),
        (Code.NOT_FOUND, "LEASE_NOT_FOUND", LeaseNotFound),
        (Code.RESOURCE_EXHAUSTED, "NO_SPACE", NoSpace),
        (Code.RESOURCE_EXHAUSTED, "TOO_MANY_LEASES", Exhausted),
        (Code.OUT_OF_RANGE, "COMPACTED", Compacted),
        (Code.PERMISSION_DENIED, "SOME_NEW_REASON", PermissionDenied),
        (Code.FAILED_PRECONDITION, "SOME_NEW_REASON", NotApplied),
    ],
)
def test_a_refusal_is_raised_without_a_retry(start, connect, code, reason, error):
    node = start()
    node.script["Put"] = [deny(code, reason, message="because")]

    with pytest.raises(error, match="because") as raised:
        connect(node).put("k", "v")
    assert type(raised.value) is error
    assert (raised.value.outcome, raised.value.reason) == (Outcome.NOT_APPLIED, reason)
    assert raised.value.endpoint == node.endpoint
    assert puts([node]) == [1]


def test_too_large_names_the_limit(start, connect):
    node = start()
    node.script["Put"] = [deny(Code.INVALID_ARGUMENT, "TOO_LARGE", limit="10", actual="11")]

    with pytest.raises(TooLarge) as raised:
        connect(node).put("k", "v")
    assert (raised.value.limit, raised.value.actual) == ("10", "11")


@pytest.mark.parametrize(
    "action",
    [
        bare(Code.UNAVAILABLE),
        bare(Code.INTERNAL),
        bare(Code.CANCELLED),
        bare(Code.INVALID_ARGUMENT),
        bare(Code.DEADLINE_EXCEEDED),
        deny(Code.UNAVAILABLE, "UNKNOWN_RESULT", "UNKNOWN"),
        deny(Code.UNAVAILABLE, "NO_QUORUM", "NONSENSE"),
    ],
)
def test_a_mutation_that_may_be_applied_is_never_sent_again(start, connect, action):
    nodes = start(3)
    nodes[0].script["Put"] = [action]

    with pytest.raises(OutcomeUnknown) as raised:
        connect(*nodes, exactly_once=False).put("k", "v")
    assert raised.value.outcome is Outcome.UNKNOWN
    assert puts(nodes) == [1, 0, 0]


def garbage(request, context):
    context.set_trailing_metadata([("grpc-status-details-bin", b"\xff\xff\xff")])
    context.abort(Code.UNAVAILABLE, "garbage")


@pytest.mark.parametrize("action", [garbage, deny(Code.UNAVAILABLE, "NO_QUORUM", domain="a.proxy")])
def test_error_details_of_another_domain_are_ignored(start, connect, action):
    node = start()
    node.script["Put"] = [action]

    with pytest.raises(OutcomeUnknown):
        connect(node, exactly_once=False).put("k", "v")
    assert puts([node]) == [1]


@pytest.mark.parametrize(
    "action", [bare(Code.UNAVAILABLE), deny(Code.UNAVAILABLE, "UNKNOWN_RESULT", "UNKNOWN")]
)
def test_a_read_is_sent_again(start, connect, action):
    nodes = start(2)
    nodes[0].script["Get"] = [action]

    assert connect(*nodes).get("k") is None
    assert sum(len(node.named("Get")) for node in nodes) == 2


def test_a_mutation_that_was_not_applied_is_sent_again(start, connect):
    nodes = start(3)
    nodes[0].script["Put"] = [NO_QUORUM, NO_QUORUM]
    nodes[1].script["Put"] = [NO_QUORUM]
    nodes[2].script["Put"] = [NO_QUORUM]

    assert connect(*nodes).put("k", "v").version == 1


def test_without_a_quorum_the_call_ends_in_time_and_says_so(start, connect, monkeypatch):
    # The last attempt may start 60 ms before the deadline; a pause must not leave it unanswered.
    limit = Attempts.limit
    monkeypatch.setattr(Attempts, "limit", lambda *given: limit(*given) and 30.0)
    monkeypatch.setattr(Attempts, "probe_limit", lambda *_: 30.0)
    monkeypatch.setattr(RetrySettings, "attempt_limit", lambda *_: 30.0)
    nodes = start(3)
    for node in nodes:
        node.script["Put"] = [NO_QUORUM] * 1_000
    kv = connect(*nodes, timeout=0.6, clock=own_time)
    kv.status()  # connected to all, however long that takes

    begun = own_time()
    with pytest.raises(NoQuorum) as raised:
        kv.put("k", "v")
    assert own_time() - begun < 1.5
    assert raised.value.outcome is Outcome.NOT_APPLIED
    assert min(puts(nodes)) >= 1
    assert sum(puts(nodes)) < 120  # backed off: bounded by the budget


def test_a_hint_is_followed_by_name_and_its_address_is_not_dialled(start, connect):
    nodes = start(3)
    hint = deny(Code.UNAVAILABLE, "NOT_LEADER", leader="n3", leader_endpoint="192.0.2.1:1")

    def step_down(request, context):
        nodes[0].store.leader = "n3"
        hint(request, context)

    nodes[0].script["Put"] = [step_down]
    kv = connect(*nodes)
    kv.put("k", "v")

    assert puts(nodes) == [1, 0, 1]
    assert set(kv.kv._caller.channels.main) == {node.endpoint for node in nodes}


def test_a_new_client_dials_one_node_and_the_leader(start, connect):
    nodes = start(3)
    nodes[0].store.leader, nodes[0].store.leader_endpoint = "n3", nodes[2].endpoint
    kv = connect(*nodes)
    kv.put("k", "v")

    assert set(kv.kv._caller.channels.main) == {nodes[0].endpoint, nodes[2].endpoint}


def test_the_leader_is_found_and_followed_from_one_term_to_the_next(start, connect):
    nodes = start(3)
    store = nodes[0].store
    store.leader = "n3"
    kv = connect(*nodes)
    kv.put("k", "v")

    assert puts(nodes) == [0, 0, 1]

    store.leader, store.term = "n2", 2
    kv.put("k", "v")  # n3 may pass it on; its answer tells of the new term
    before = puts(nodes)
    kv.put("k", "v")

    assert [now - was for was, now in zip(before, puts(nodes), strict=True)] == [0, 1, 0]


def test_an_unreachable_endpoint_is_skipped_by_a_mutation(start, connect, closed_port):
    node = start()

    assert connect(closed_port, node).put("k", "v").version == 1


def test_without_any_node_nothing_was_applied(connect, closed_port):
    begun = own_time()
    with pytest.raises(Unreachable) as raised:
        connect(closed_port, timeout=0.4).put("k", "v")
    assert raised.value.outcome is Outcome.NOT_APPLIED
    assert own_time() - begun < 1.5


def test_a_node_that_dies_with_the_request_leaves_it_unknown(start, connect):
    nodes = start(2)
    nodes[0].script["Put"] = [nodes[0].die]

    with pytest.raises(OutcomeUnknown):
        connect(*nodes, exactly_once=False).put("k", "v")
    assert puts(nodes) == [1, 0]


def test_a_node_that_died_before_the_request_causes_no_unknown_outcome(start, connect):
    nodes, clock = start(2), Clock()
    kv = connect(*nodes, clock=clock)
    kv.put("k", "v")
    assert puts(nodes) == [1, 0]
    nodes[0].stop()
    nodes[0].store.leader, nodes[0].store.term = "n2", 2
    kv.status()  # lets the loop of the async client hear of it
    clock.ahead_s = QUIET_S  # the sync one goes by the time

    assert kv.put("k", "v").version == 2
    assert puts(nodes) == [1, 1]


def test_each_attempt_carries_what_is_left_of_the_time(start, connect):
    left = []

    def note(request, context):
        left.append(context.time_remaining())
        NO_QUORUM(request, context)

    node = start()
    node.script["Put"] = [note] * 5
    chance = SimpleNamespace(random=lambda: 1.0)  # whole pauses: 300 ms in all
    kv = connect(node, exactly_once=False, random=chance)
    kv.put("k", "v")

    assert left[4] + 0.25 < left[0] <= 5.0


def test_the_timeout_sent_never_exceeds_the_remaining_time(start, connect):
    """Without `transmittable` gRPC grants up to 3 % more: it re-uses what it sent before."""
    left = []
    node = start()
    kv = connect(node)
    given = [5.0 - number * 0.03 for number in range(40)] + [20.09, 19.8, 0.5, 0.49, 0.48]
    node.script["Put"] = [lambda request, context: left.append(context.time_remaining())] * 45

    for timeout in given:
        kv.put("k", "v", timeout=timeout)

    assert all(had <= limit for had, limit in zip(left, given, strict=True))


@pytest.mark.parametrize("timeout", [0.0003, 0.02, 0.3, 1.0, 1.5, 4.999, 5.0, 60.0, 300.0])
def test_a_timeout_on_the_wire_is_a_little_shorter(timeout):
    assert 0.93 * timeout <= transmittable(timeout) <= timeout
    assert transmittable(-1.0) == -1.0


def test_overload_is_waited_for_as_long_as_the_store_says(start, connect):
    node = start()
    node.script["Put"] = [deny(Code.RESOURCE_EXHAUSTED, "OVERLOAD", retry_after_ms=200)]

    begun = time.monotonic()
    connect(node).put("k", "v")
    assert time.monotonic() - begun >= 0.2


def test_a_node_without_a_status_method_is_used(start, connect):
    node = start()
    node.script["Status"] = [bare(Code.UNIMPLEMENTED)] * 3

    assert connect(node).put("k", "v").version == 1


def test_a_node_without_a_quorum_is_skipped(start, connect):
    nodes = start(2)
    nodes[0].script["Status"] = [NO_QUORUM]
    nodes[0].store.leader = "n2"
    connect(*nodes).put("k", "v")

    assert puts(nodes) == [0, 1]


def test_the_duration_of_mutations_is_measured(start, connect):
    """From the call to its answer, the attempts in between included; reads are none."""
    node, clock = start(), Clock()
    kv = connect(node, clock=clock)
    kv.put("k", "v")

    def one_second_later(request, context):
        clock.ahead_s += 1.0
        NO_QUORUM(request, context)

    node.script["Put"] = [one_second_later] * 2
    kv.put("k", "v2")
    kv.get("k")

    metrics = kv.kv.metrics()
    assert metrics.mutations == 2
    assert metrics.attempts - metrics.calls == 2
    assert metrics.mutation_s > 2.0
