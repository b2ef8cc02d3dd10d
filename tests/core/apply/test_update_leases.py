"""An update applies its TTL or lease to an existing key, even if no action writes."""

import pytest

from kvraft.core.format.commands import (
    Action,
    ActionKind,
    KeyRequestId,
    LeaseGrant,
    Put,
    Reason,
    Request,
    Txn,
    Update,
)
from kvraft.core.format.results import ReattachResult, UpdateResult
from tests.support.core.states import apply, encoding, loaded, upgraded

HIGHEST, FIRST = Action(ActionKind.MAX, 10), Action(ActionKind.SET_IF_ABSENT, b"0")
NO_MEMBER = Action(ActionKind.JSON_REMOVE, None, "/a")


def expiring(version=11, **limits):
    machine = upgraded(version, **limits)
    apply(machine, Put(b"k", b"10", ttl_ms=60_000), at=0)
    return machine


@pytest.mark.parametrize(
    ("version", "actions", "is_renewed"),
    [
        (11, (HIGHEST,), True),
        (11, (FIRST, NO_MEMBER), True),
        (11, (FIRST,), False),
        (10, (HIGHEST,), False),
    ],
)
def test_a_ttl_is_renewed(version, actions, is_renewed):
    machine = expiring(version)
    result = apply(machine, Update(b"k", actions, ttl_ms=60_000), at=50_000)
    assert type(result) is (ReattachResult if is_renewed else UpdateResult)
    apply(machine, at=70_000)
    assert len(machine.store.keys) == is_renewed


def test_a_key_moves_to_another_lease_once():
    machine, update = expiring(), Update(b"k", (HIGHEST,), lease_id=9)
    assert apply(machine, update).reason is Reason.LEASE_NOT_FOUND
    _, moved, again = apply(machine, LeaseGrant(5_000, 9), update, update)
    assert (type(moved), moved.entry.lease_id, moved.entry.value) == (ReattachResult, 9, b"10")
    assert again == UpdateResult(moved.entry, moved.entry)


def test_a_ttl_creates_no_key():
    assert apply(upgraded(11), Update(b"k", (NO_MEMBER,), ttl_ms=9_000)) == UpdateResult(None, None)


def test_a_shortened_or_stored_result_still_tells_of_the_renewal():
    machine = expiring(reply_bytes=3)
    txn = Txn(None, (Update(b"k", (HIGHEST,), ttl_ms=60_000),))
    request = Request(txn, None, KeyRequestId(b"id"))
    (result,) = apply(machine, request).results
    assert (type(result), result.previous.value_omitted) == (ReattachResult, True)
    assert apply(loaded(encoding(machine)), request).result.results == (result,)
