"""Calls to nodes that hang. gRPC measures deadlines in real time, so each test takes seconds."""

import time

import pytest

from kvraft_client import (
    DeadlineExceeded,
    Outcome,
    OutcomeUnknown,
)
from tests.harness.waiting import own_time
from tests.support.client.fixtures import connect_on_both_streams

pytestmark = pytest.mark.tier("slow")

connect = connect_on_both_streams("release")


@pytest.mark.usefixtures("patient")
def test_a_mutation_that_hangs_is_unknown_at_its_deadline(start, connect):
    nodes = start(2)
    nodes[0].script["Put"] = [nodes[0].hang]
    kv = connect(*nodes)
    kv.get("k")  # connected, however long that takes

    begun, since = time.monotonic(), own_time()
    with pytest.raises(OutcomeUnknown):
        kv.put("k", "v", timeout=2.0)  # long enough to open a session despite a pause
    assert time.monotonic() - begun > 1.95
    assert own_time() - since < 2.7
    assert [len(node.named("Put")) for node in nodes] == [1, 0]


def test_a_read_that_hangs_is_asked_elsewhere_before_the_deadline(start, connect):
    nodes = start(2)
    nodes[0].script["Get"] = [nodes[0].hang]

    begun = own_time()
    assert connect(*nodes).get("k") is None
    assert own_time() - begun < 2.5
    assert len(nodes[1].named("Get")) == 1


@pytest.mark.usefixtures("patient")
def test_a_read_that_hangs_everywhere_changes_nothing(start, connect):
    node = start()
    kv = connect(node)
    kv.get("k")  # connected, however long that takes
    node.script["Get"] = [node.hang] * 5

    with pytest.raises(DeadlineExceeded) as raised:
        kv.get("k", timeout=2.0)  # long enough to be sent despite a pause
    assert raised.value.outcome is Outcome.NOT_APPLIED


def test_an_unresponsive_endpoint_costs_one_probe(start, connect, black_hole):
    node = start()
    kv = connect(black_hole, node)

    begun, since = time.monotonic(), own_time()
    assert kv.put("k", "v").version == 1
    assert time.monotonic() - begun > 0.9
    assert own_time() - since < 2.0
    since = own_time()
    assert kv.put("k", "v").version == 2
    assert own_time() - since < 0.5


def test_a_node_that_hangs_costs_an_attempt_and_not_the_answer(start, connect):
    nodes = start(2)
    nodes[0].script["Put"] = [nodes[0].hang]

    begun = own_time()
    assert connect(*nodes).put("k", "v").version == 1
    assert own_time() - begun < 3.0
