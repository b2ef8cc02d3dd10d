"""Invariants: what is sent, and how a refusal is told."""

import grpc
import pytest

from kvraft.v1 import cluster_pb2
from kvraft_client import InvalidRequest, Invariant, InvariantViolated, WrongType
from tests.support.client.fake_node import deny


def test_an_invariant_is_sent_completely_and_read_back(start, connect):
    node = start()
    kv = connect(node)
    kv.set_invariant("stock", minimum=0)
    kv.set_invariant(prefix="log/", immutable=True)
    kv.remove_invariant(prefix="")

    sent = [request.invariant for request in node.named("SetInvariant")]
    assert sent == [
        cluster_pb2.Invariant(key=b"stock", min=0),
        cluster_pb2.Invariant(key=b"log/", is_prefix=True, immutable=True),
        cluster_pb2.Invariant(is_prefix=True),
    ]
    assert all(request.HasField("identity") for request in node.named("SetInvariant"))
    assert kv.invariants()[:2] == [
        Invariant(b"log/", True, None, None, True),
        Invariant(b"stock", False, 0, None, False),
    ]


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"minimum": 0}, "either a key or a prefix"),
        ({"key": "k", "prefix": "p", "minimum": 0}, "either a key or a prefix"),
        ({"key": "k"}, "pass minimum="),
    ],
)
def test_an_invariant_without_a_rule_or_a_prefix_is_refused(store, connect, given, text):
    with pytest.raises(InvalidRequest, match=text):
        connect(store).set_invariant(**given)


@pytest.mark.parametrize(
    ("reason", "error"), [("INVARIANT", InvariantViolated), ("WRONG_TYPE", WrongType)]
)
def test_a_value_that_violates_an_invariant_is_not_applied(start, connect, reason, error):
    node = start()
    node.script["Update"] = [deny(grpc.StatusCode.FAILED_PRECONDITION, reason, message="min 0")]

    with pytest.raises(error, match="min 0"):
        connect(node).update("stock", "value += 1")
    assert len(node.named("Update")) == 1
