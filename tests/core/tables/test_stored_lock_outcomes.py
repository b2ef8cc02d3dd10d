"""Stored answers of requests about locks and guards."""

import pytest

from kvraft.core.format.commands import (
    Acquire,
    Fence,
    GuardPrefix,
    KeyRequestId,
    LeaseGrant,
    Put,
    Reason,
    Release,
    Request,
)
from kvraft.core.format.encoding import decode_command, encode_command, request_hash
from kvraft.core.format.results import (
    GuardResult,
    Refused,
    ReleaseResult,
    Replayed,
    decode_result,
    encode_result,
    restored,
    truncate,
)
from tests.support.core.states import apply, asked, bootstrapped, encoding, loaded

ID = KeyRequestId(b"id")
PUT = Put(b"k", b"v")
LEAST = 2_048 + 400  # of `outcome_reply_bytes`: one key and 400 bytes


def holding():
    """A machine on which the tokens 1 and 2 are held."""
    machine = bootstrapped()
    apply(machine, LeaseGrant(5_000, lease_id=5), Acquire(b"a", (b"x", b"y"), lease_id=5), at=1)
    return machine


def test_a_release_is_done_once():
    machine = holding()
    assert apply(machine, asked(Release(key=b"a"), ID)) == ReleaseResult(True)
    revision = machine.store.revision
    again = loaded(encoding(machine))
    for one in (machine, again):
        assert apply(one, asked(Release(key=b"a"), ID)) == Replayed(ReleaseResult(True), revision)
        assert apply(one, Release(key=b"a")) == ReleaseResult(False)
        assert one.store.revision == revision


def test_a_release_refused_for_overload_can_be_sent_again():
    machine = bootstrapped(ended_places=1, released_ms=1_000)
    apply(machine, LeaseGrant(5_000, lease_id=5), Acquire(b"a", (b"x",), lease_id=5), at=1)
    release = asked(Release(key=b"unknown"), ID)
    assert apply(machine, release).reason is Reason.OVERLOAD
    assert apply(machine, Release(key=b"a"), at=1) == ReleaseResult(True)
    assert apply(machine, release, at=1_001) == ReleaseResult(False)


def test_a_guard_is_set_once():
    machine = holding()
    command = asked(GuardPrefix(b"p", lock=b"x"), ID)
    assert apply(machine, command) == GuardResult(b"p")
    assert apply(machine, GuardPrefix(b"p")) == GuardResult(b"p")
    assert apply(loaded(encoding(machine)), command).result == GuardResult(b"p")
    assert apply(machine, command).result == GuardResult(b"p")
    assert machine.store.guards.rows() == ()


def test_a_request_with_other_fences_is_another_request():
    machine = holding()
    first = Request(PUT, identity=ID, fences=(Fence(b"x", 1),))
    assert apply(machine, first).entry.key == b"k"
    for fences in ((), (Fence(b"y", 2),), (Fence(b"x", 1), Fence(b"y", 2))):
        refused = apply(machine, Request(PUT, identity=ID, fences=fences))
        assert refused.reason == Reason.KEY_REUSED
    assert isinstance(apply(machine, first), Replayed)


def test_a_refusal_for_a_stale_fence_is_stored():
    machine = holding()
    command = Request(PUT, identity=ID, fences=(Fence(b"x", 9),))
    refused = apply(machine, command)
    assert refused.reason == Reason.STALE_FENCE
    assert apply(loaded(encoding(machine)), command).result == refused


def test_a_hash_covers_every_fence():
    lists = [(), (Fence(b"x", 1),), (Fence(b"x", 2),), (Fence(b"y", 1),), (Fence(b"x", 1),) * 2]
    digests = {request_hash(PUT, None, fences) for fences in lists}
    assert len(digests) == len(lists)
    for fences in lists:
        command = decode_command(encode_command(Request(PUT, None, ID, fences)))
        assert command.digest == request_hash(PUT, None, fences)


@pytest.mark.parametrize("kept", [ReleaseResult(True), GuardResult(b"p" * 2_048)])
def test_a_stored_answer_fits_into_its_limit(kept):
    assert truncate(kept, LEAST) == kept
    assert restored(decode_result(encode_result(kept))) == kept


def test_a_long_refusal_is_shortened():
    kept = truncate(Refused(Reason.STALE_FENCE, "x" * 9_000), LEAST)
    assert kept.reason == Reason.STALE_FENCE
    assert len(encode_result(kept)) == LEAST
