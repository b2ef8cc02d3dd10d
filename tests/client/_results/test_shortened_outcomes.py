"""Stored answers that were shortened still tell what was decided."""

import pickle

import grpc
import pytest

from kvraft_client import (
    Client,
    ConditionFailed,
    Conflict,
    KeyIdentity,
    TransactionConflict,
    ValueOmitted,
    actions,
    operations,
)
from kvraft_client.conditions import value
from kvraft_client.recipes import Saga, Step
from tests.support.client.fake_node import bare, lost

pytestmark = pytest.mark.tier("slow")

LOST = lost(bare(grpc.StatusCode.UNAVAILABLE))


@pytest.fixture
def node(start):
    """A node that loses first answers, and keeps no value and nothing that is many."""
    node = start()
    node.store.limit(outcome_reply_bytes=0)
    for method in ("Put", "Update", "CompareAndSet", "Txn"):
        node.script[method] = [LOST]
    return node


@pytest.fixture
def kv(node, connect):
    return connect(node)


def test_the_written_entry_is_known_without_its_value_in_the_reply(node, kv):
    entry = kv.put("k", "v")
    assert (entry.value, entry.value_omitted, entry.version) == (b"v", False, 1)
    swapped = kv.cas("k", "w", expect=entry)
    assert (swapped.value, swapped.value_omitted, swapped.version) == (b"w", False, 2)
    assert node.named("Get") == []
    assert kv.metrics().replayed == 2


def test_a_shortened_update_still_says_whether_it_wrote(node, kv):
    kv.put("k", "v")
    nothing = kv.update("k", actions.set_if_absent("x"))
    assert (nothing.applied, nothing.entry.value_omitted) == (False, True)
    node.script["Update"] = [LOST]
    done = kv.update("k", actions.append("x"))
    assert (done.applied, done.entry.version, done.previous.version) == (True, 2, 1)


def test_a_shortened_false_condition_is_still_reported(node, kv):
    kv.put("k", "v")
    node.script["Put"] = [LOST]
    with pytest.raises(ConditionFailed) as raised:
        kv.put("k", "w", when="version = 7", idempotency_key="p")
    assert (raised.value.clause, raised.value.unmet.entries_omitted) == (0, True)
    for read in lambda it: it.current, lambda it: len(it.entries), lambda it: it.unmet.entry(b"k"):
        with pytest.raises(ValueOmitted):
            read(pickle.loads(pickle.dumps(raised.value)))
    fate = kv.outcome(KeyIdentity(b"p"))
    assert (fate.reason, fate.unmet.entries_omitted) == ("CONDITION", True)


def test_a_shortened_failed_swap_is_still_reported(kv):
    kv.put("k", "v")
    with pytest.raises(Conflict) as raised:
        kv.cas("k", "w", expect=None, idempotency_key="c")
    assert (raised.value.current.value, raised.value.current.version) == (b"v", 1)
    fate = kv.outcome(KeyIdentity(b"c"))
    assert (fate.reason, fate.current.version) == ("CONFLICT", 1)


def test_a_conflict_whose_entries_were_omitted_reads_its_key(node, kv):
    first = kv.put("k", "v")
    kv.put("k", "w")
    node.script["Delete"] = [LOST]
    with pytest.raises(Conflict) as raised:
        kv.delete("k", expect=first)
    assert raised.value.current == "w"
    assert kv.try_cas("k", "x", expect_value="w", when="version = 7").entry == "w"


def test_a_shortened_transaction_still_has_its_branch(node, kv):
    kv.put("k", "v")
    done = kv.txn(then=[operations.get("k")], idempotency_key="t")
    assert (done.succeeded, done.results_omitted) == (True, True)
    with pytest.raises(ValueOmitted):
        list(done.results)
    assert kv.outcome(KeyIdentity(b"t")).result.results_omitted
    node.script["Txn"] = [LOST]
    missed = kv.txn(when=value("k") == b"x", orelse=[operations.get("k")])
    assert (bool(missed), missed.unmet.clause, missed.results_omitted) == (False, 0, True)


def test_a_saga_reads_the_progress_that_a_shortened_response_lacks(node):
    started = []
    with Client(node.endpoint) as kv:
        assert Saga(kv, "saga", [Step(started.append, print)] * 2).run()
    assert started == ["saga/0/do", "saga/1/do"]
    assert len(node.named("Get")) == 2  # after the replayed start, and the replayed first step


def test_a_complete_answer_is_not_marked_as_shortened(store, connect):
    kv = connect(store)
    kv.put("k", "v")
    done = kv.txn(when=value("k") == b"x", then=[operations.get("k")])
    assert (done.results, done.results_omitted, done.unmet.entries_omitted) == ((), False, False)
    assert done.unmet.entry("k") == "v"


def _met_another(kv, block, first):
    assert (block.get("k"), block.get("other")) == (first, None)
    kv.put("k", "w")
    block.put("sum", "1")


def test_a_conflict_without_its_keys_names_all_keys_that_were_read(start):
    node = start()
    node.store.limit(outcome_reply_bytes=0)
    with Client(node.endpoint) as kv:
        first = kv.put("k", "v")
        node.script["Txn"] = [LOST]
        block = kv.transaction()
        with pytest.raises(TransactionConflict) as raised, block:
            _met_another(kv, block, first)
    assert raised.value.keys == (b"k", b"other")


def test_modify_reads_again_where_the_conflict_does_not_tell_the_value(node, kv):
    kv.put("k", "1")
    seen = []

    def changed(found):
        if not seen:
            node.store.put(b"k", b"5")
        seen.append(found)
        return found + b"0"

    assert kv.modify("k", changed).entry.value == b"50"
    assert seen == [b"1", b"5"]
