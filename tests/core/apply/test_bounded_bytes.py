"""Large answers do not make an entry slow."""

import pytest

from kvraft.core.format import results
from kvraft.core.format.commands import (
    Action,
    ActionKind,
    CompareAndSet,
    Delete,
    Expect,
    Get,
    GetRange,
    KeyRequestId,
    Put,
    Request,
    Txn,
    Update,
)
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import encode_result
from kvraft.core.tables import deduplication
from tests.support.core.states import apply, bootstrapped

LIMITS = ApplyLimits()
LARGE = b"v" * 1_000_000
FALSE = Clause(b"k", Target.VERSION, Operator.EQ, (99,))
REQUESTS = {
    "put": (Put(b"k", LARGE, return_previous=True), None),
    "cas": (CompareAndSet(b"k", b"", Expect(version=99)), None),
    "delete": (Delete(b"k", return_previous=True), None),
    "update": (Update(b"k", (Action(ActionKind.SET, b"w"),)), None),
    "unmet": (Delete(b"k"), FALSE),
    "txn": (Txn(FALSE, (), (Get(b"k"), GetRange(b"", None, 9))), None),
}


@pytest.mark.parametrize("kind", REQUESTS)
def test_values_that_are_too_large_to_keep_are_not_even_encoded(kind, monkeypatch):
    """Encoding 256 such answers in one entry takes 1.3 s, on all nodes at once."""
    encoded = []

    def counted(result):
        data = encode_result(result)
        encoded.append(len(data))
        return data

    monkeypatch.setattr(deduplication, "encode_result", counted)
    monkeypatch.setattr(results, "encode_result", counted)
    machine = bootstrapped()
    apply(machine, Put(b"k", LARGE))
    mutation, condition = REQUESTS[kind]
    request = Request(mutation, condition, KeyRequestId(b"id"))
    first = apply(machine, request)
    assert 0 < max(encoded) <= LIMITS.outcome_reply_bytes
    replayed = apply(machine, request)
    assert replayed.omitted
    assert type(replayed.result) is type(first)
