"""A write that carries a release frees its lock in the same entry, if and only if it succeeds."""

from dataclasses import replace

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.access_commands import ChangeRole, Verb
from kvraft.core.format.commands import (
    ABSENT,
    As,
    CompareAndSet,
    Expect,
    Fence,
    KeyRequestId,
    Put,
    Reason,
    Release,
    Request,
    SessionRequestId,
    Txn,
)
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.encoding import decode_command, encode_command, encode_known, version_of
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import Replayed, has_succeeded
from tests.support.core.access import ADA, ALICE, BOB, on_prefix, with_users
from tests.support.core.locks import acquire, changed, fence, standings
from tests.support.core.states import apply, last_entry, upgraded

PUT, ID = Put(b"k", b"v"), KeyRequestId(b"id")
CREATE, WRITE = CompareAndSet(b"k", b"v", ABSENT), Txn(None, (PUT,))
FALSE = Clause(b"k", Target.EXISTS, Operator.EQ, (True,))
FENCE = Fence(b"l", 1)


def releasing(mutation, held=FENCE, *, end_lease=True, **fields):
    release = Release(fence=held, end_lease=end_lease)
    return Request(mutation, **{"fences": (held,), "release": release} | fields)


def contended(**limits):
    machine = upgraded(**limits)
    apply(machine, acquire("a", "l", ttl_ms=9_000), acquire("b", "l", ttl_ms=9_000))
    return machine


@pytest.mark.parametrize("mutation", [CREATE, WRITE])
@pytest.mark.parametrize("end_lease", [True, False])
def test_the_next_revision_grants_the_lock_to_the_next_waiter(mutation, end_lease):
    machine = contended()

    assert has_succeeded(apply(machine, releasing(mutation, end_lease=end_lease)))

    assert changed(machine) == [("ENDED", "a", (1,), "RELEASED"), ("GRANTED", "b", (2,), None)]
    assert last_entry(machine).revisions == [machine.store.keys.entry(b"k").mod_revision + 1]
    assert machine.store.leases.granted_count == 2 - end_lease


@pytest.mark.parametrize(
    "command",
    [
        releasing(CompareAndSet(b"k", b"v", Expect(version=7))),
        releasing(CREATE, condition=FALSE),
        releasing(Txn(FALSE, (), (PUT,))),
        releasing(Txn(None, (replace(PUT, lease_id=404),))),
        releasing(WRITE, identity=SessionRequestId(404, 1, 1)),
        releasing(WRITE, fences=(FENCE, Fence(b"other", 7))),
    ],
    ids=["mismatch", "condition", "otherwise", "refused", "no session", "stale fence"],
)
def test_a_write_that_does_not_succeed_keeps_the_lock(command):
    machine = contended()
    assert not has_succeeded(apply(machine, command))
    assert standings(machine, "ab") == "gq"


def test_a_write_after_the_loss_of_its_lock_changes_nothing():
    machine = contended()
    apply(machine, Release(b"a"))
    assert apply(machine, releasing(WRITE)).reason is Reason.STALE_FENCE
    assert (machine.store.keys.entry(b"k"), standings(machine, "b")) == (None, "g")


@pytest.mark.parametrize("first_releases", [True, False])
@pytest.mark.parametrize("retry_releases", [True, False])
def test_a_retry_gets_the_stored_result_and_releases_nothing(first_releases, retry_releases):
    machine, request = contended(), releasing(CREATE, identity=ID)
    forms = {True: request, False: replace(request, release=None)}
    result = apply(machine, forms[first_releases])

    replayed = apply(machine, forms[retry_releases])

    assert replayed == Replayed(result, result.entry.mod_revision, False)
    assert standings(machine, "ab") == ("eg" if first_releases else "gq")


def test_a_large_lease_ends_in_steps_and_the_result_stays_concealed():
    machine = with_users(version=9, touched_entries=2)
    apply(machine, As(ADA, ChangeRole("a", grant=on_prefix(b"blind/", Verb.WRITE))))
    lease_id = apply(machine, As(ALICE, acquire("a", "s/l", ttl_ms=9_000))).lease_id
    apply(machine, *(As(ALICE, Put(b"a/%d" % each, b"", lease_id)) for each in range(3)))
    write = Txn(None, (Put(b"blind/k", b"v"),))

    result = apply(machine, As(ALICE, releasing(write, fence(machine, "s/l"))))

    assert (result.results[0].entry.version, machine.store.keys.entry(b"blind/k").version) == (0, 1)
    assert (len(machine.store.keys), machine.store.revision) == (
        1,
        machine.store.keys.entry(b"blind/k").mod_revision + 1,
    )


def test_a_write_cannot_release_the_lock_of_another_user():
    machine = with_users(version=9)
    apply(machine, As(ALICE, acquire("a", "s/l", ttl_ms=9_000)))
    request = releasing(Txn(None, (Put(b"s/k", b"v"),)), fence(machine, "s/l"))

    assert apply(machine, As(BOB, request)).reason is Reason.PERMISSION_DENIED
    assert (machine.store.keys.entry(b"s/k"), standings(machine, "a")) == (None, "g")
    assert has_succeeded(apply(machine, As(BOB, replace(request, release=None))))


@pytest.mark.parametrize(
    "command",
    [
        releasing(PUT),
        releasing(WRITE, fences=(Fence(b"other", 1),)),
        releasing(WRITE, release=Release(b"key", FENCE)),
        releasing(WRITE, release=Release(fence=FENCE, unless_confirmed=True)),
    ],
)
def test_only_the_fence_of_a_conditional_write_can_be_released(command):
    assert validate(command, RequestLimits()).reason is Reason.INVALID


def test_the_release_needs_version_9_and_survives_the_codec():
    request = releasing(WRITE, identity=ID)
    assert (validate(request, RequestLimits()), version_of(request)) == (None, 9)
    assert decode_command(encode_command(request)) == encode_known(request)[1] == request
