"""Without a session: each mutation has an idempotency key of its own."""

import grpc
import pytest

from kvraft_client import NeverApplied, OutcomeUnknown, actions
from tests.support.client.fake_node import bare, deny, lost

LOST = bare(grpc.StatusCode.UNAVAILABLE)


def test_without_sessions_each_mutation_has_a_key_of_its_own(start, connect):
    node = start()
    node.script["Update"] = [lost(LOST)]
    kv = connect(node, sessions=False)

    assert kv.update("n", actions.add(5)).entry.value == b"5"
    kv.put("k", "v")
    kv.put("k", "w", idempotency_key="mine")
    assert node.named("Open") == node.named("Close") == []
    keys = [each.identity.idempotency_key for each in node.named("Update") + node.named("Put")]
    assert keys[0] == keys[1]
    assert len(set(keys)) == 3
    assert keys[-1] == b"mine"


def test_where_no_session_is_left_a_mutation_has_a_key_of_its_own(start, connect):
    node = start()
    node.script["Open"] = [deny(grpc.StatusCode.RESOURCE_EXHAUSTED, "TOO_MANY_SESSIONS")]
    kv = connect(node)
    assert kv.put("k", "v") == kv.get("k")
    kv.put("k", "w")
    full, later = (each.identity for each in node.named("Put"))
    assert (len(full.idempotency_key), later.session.sequence) == (32, 1)


@pytest.mark.usefixtures("few_tries")
def test_an_unknown_outcome_has_the_idempotency_key_of_its_mutation(start, connect):
    node = start()
    node.script["Put"] = [LOST] * 60
    kv = connect(node, sessions=False)

    with pytest.raises(OutcomeUnknown) as raised:
        kv.put("k", "v")
    assert kv.outcome(raised.value.identity) == NeverApplied()
