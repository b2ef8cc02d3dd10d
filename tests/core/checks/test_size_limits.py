"""Limits on sizes, at small values. `test_bounded_work.py` tests them at their defaults."""

from kvraft.core.format.commands import Action, ActionKind, Reason, SetInvariant, Txn, Update
from kvraft.core.format.results import (
    CasResult,
    KeyValue,
    PutResult,
    TxnResult,
    Unmet,
    encode_result,
    truncate,
)
from tests.support.core.states import apply, bootstrapped


def test_invariants_have_a_limited_number_of_prefix_lengths():
    machine = bootstrapped(prefix_lengths=1)
    results = apply(machine, *(SetInvariant(key, True, minimum=0) for key in (b"a", b"b", b"cc")))

    assert (results[-1].reason, len(machine.store.invariants.rows())) == (
        Reason.TOO_MANY_INVARIANTS,
        2,
    )


def test_the_updates_of_a_transaction_share_one_limit():
    machine = bootstrapped(written_bytes=4)
    updates = tuple(Update(key, (Action(ActionKind.APPEND, b"xx"),)) for key in (b"a", b"b", b"c"))

    assert apply(machine, Txn(None, updates, ())).reason is Reason.TOO_LARGE
    assert len(apply(machine, Txn(None, updates[:2], ())).results) == 2


def test_the_shortest_form_of_a_result_keeps_the_false_clause_or_the_key():
    entry, shortest = KeyValue(b"k" * 99, b"", 1, 1, 1, 0), Unmet(3, (0,), ())

    assert truncate(Unmet(3, (0, 1), (entry,)), len(encode_result(shortest))) == shortest
    assert truncate(CasResult(False, entry), 10) == CasResult(False, entry)


def test_a_batch_of_puts_keeps_its_results_exactly_while_they_fit():
    batch = TxnResult(None, (PutResult(KeyValue(b"", b"", 1, 1, 1, 0)),) * 50)
    size = len(encode_result(batch))

    assert truncate(batch, size) == batch
    assert truncate(batch, size - 1) == truncate(batch, size // 2) == TxnResult(None, ())
