"""Revisions, compare-and-set, ranges, members: what one entry does."""

import pytest

from kvraft.core.format.commands import (
    Bootstrap,
    CompareAndSet,
    Delete,
    DeleteRange,
    Entry,
    Expect,
    HashMarker,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Member,
    MemberDisk,
    Put,
    Reason,
    SessionOpen,
)
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import (
    CasResult,
    DeleteResult,
    KeyValue,
    MarkerResult,
    MemberResult,
    PutResult,
    Refused,
)
from kvraft.core.machine import StateMachine
from tests.support.core.states import MEMBERS, apply, bootstrapped, last_entry

ABSENT = Expect(absent=True)


def test_an_empty_store_is_at_revision_one():
    machine = StateMachine()
    assert (machine.store.revision, machine.store.index, machine.store.cluster_time_ms) == (1, 0, 0)
    assert (
        len(machine.store.keys),
        machine.store.leases.granted_count,
        machine.store.keys.size_bytes,
    ) == (0, 0, 0)
    assert machine.store.next_deadline_ms() is None
    assert machine.store.leases.smallest_ttl_ms() is None
    assert machine.store.keys.entry(b"k") is None


def test_a_write_takes_a_revision_even_of_an_equal_value():
    machine = bootstrapped()
    assert apply(machine, Put(b"k", b"v")) == PutResult(KeyValue(b"k", b"v", 2, 2, 1, 0))
    assert apply(machine, Put(b"k", b"v")) == PutResult(KeyValue(b"k", b"v", 2, 3, 2, 0))


def test_the_previous_entry_is_returned_only_on_request():
    machine = bootstrapped()
    assert apply(machine, Put(b"k", b"1", return_previous=True)).previous is None
    first = machine.store.keys.entry(b"k")
    assert apply(machine, Put(b"k", b"2", return_previous=True)).previous == first
    second = machine.store.keys.entry(b"k")
    assert apply(machine, Put(b"k", b"3")).previous is None
    assert second != machine.store.keys.entry(b"k")
    third = machine.store.keys.entry(b"k")
    assert apply(machine, Delete(b"k", return_previous=True)) == DeleteResult(1, third)


def test_a_version_starts_again_after_a_delete_and_revisions_never_do():
    machine = bootstrapped()
    apply(machine, Put(b"k", b"1"), Put(b"k", b"2"), Delete(b"k"))
    assert apply(machine, Put(b"k", b"3")).entry == KeyValue(b"k", b"3", 5, 5, 1, 0)


def test_a_delete_of_an_absent_key_takes_no_revision():
    machine = bootstrapped()
    assert apply(machine, Delete(b"k")) == DeleteResult(0)
    assert apply(machine, DeleteRange(b"", None)) == DeleteResult(0)
    assert machine.store.revision == 1


def test_commands_that_change_no_key_take_an_index_but_no_revision():
    machine = bootstrapped()
    apply(machine, LeaseGrant(1_000, lease_id=5))
    revision = machine.store.revision
    apply(machine, at=10)
    apply(machine, LeaseKeepAlive(5), HashMarker(1), MemberDisk(Member("n1", 99)))
    apply(machine, CompareAndSet(b"k", b"v", Expect(version=1)), LeaseRevoke(404))
    assert (machine.store.revision, machine.store.index) == (revision, 5)


def test_revisions_tell_the_store_revision_after_each_command():
    machine = bootstrapped()
    apply(machine, Put(b"a", b""), Delete(b"no"), Put(b"b", b""), HashMarker(1))
    assert last_entry(machine).revisions == [2, 2, 3, 3]
    apply(machine)
    assert last_entry(machine).revisions == []


@pytest.mark.parametrize(
    ("expect", "holds"),
    [
        (Expect(absent=True), False),
        (Expect(value=b"2"), True),
        (Expect(value=b"1"), False),
        (Expect(version=2), True),
        (Expect(version=1), False),
        (Expect(mod_revision=3), True),
        (Expect(mod_revision=2), False),
        (Expect(create_revision=2), True),
        (Expect(create_revision=3), False),
        (Expect(value=b"2", version=2, mod_revision=3, create_revision=2), True),
        (Expect(value=b"2", version=2, mod_revision=3, create_revision=9), False),
    ],
)
def test_compare_and_set_writes_only_if_all_expectations_hold(expect, holds):
    machine = bootstrapped()
    apply(machine, Put(b"k", b"1"), Put(b"k", b"2"))
    before = machine.store.keys.entry(b"k")
    result = apply(machine, CompareAndSet(b"k", b"new", expect))
    after = KeyValue(b"k", b"new", 2, 4, 3, 0) if holds else before
    assert result == CasResult(holds, after)
    assert machine.store.keys.entry(b"k") == after


@pytest.mark.parametrize(
    "expect", [ABSENT, Expect(version=0), Expect(mod_revision=0), Expect(create_revision=0)]
)
def test_an_absent_key_has_no_value_and_the_numbers_zero(expect):
    machine = bootstrapped()
    assert apply(machine, CompareAndSet(b"k", b"v", Expect(value=b""))) == CasResult(False, None)
    result = apply(machine, CompareAndSet(b"k", b"v", expect))
    assert result == CasResult(True, KeyValue(b"k", b"v", 2, 2, 1, 0))


def test_commands_of_one_entry_see_each_other():
    machine = bootstrapped()
    first, second = apply(
        machine, CompareAndSet(b"k", b"a", ABSENT), CompareAndSet(b"k", b"b", ABSENT)
    )
    assert (first.succeeded, second.succeeded) == (True, False)
    assert second.entry.value == b"a"


def test_a_false_condition_attaches_no_lease():
    machine = bootstrapped()
    absent = apply(machine, CompareAndSet(b"k", b"v", Expect(version=1), lease_id=404))
    assert absent == CasResult(False, None)
    refused = apply(machine, CompareAndSet(b"k", b"v", ABSENT, lease_id=404))
    assert refused == Refused(Reason.LEASE_NOT_FOUND, "lease 404 does not exist")


def test_a_range_goes_in_one_revision():
    machine = bootstrapped()
    apply(machine, *(Put(key, b"v") for key in (b"a", b"b", b"ba", b"c")))
    assert apply(machine, DeleteRange(b"b", b"c")) == DeleteResult(2)
    assert machine.store.revision == 6
    page = machine.store.keys.page(b"", None, limit=9, max_bytes=99)
    assert [entry.key for entry in page.entries] == [b"a", b"c"]
    assert apply(machine, DeleteRange(b"c", b"a")) == DeleteResult(0)
    assert apply(machine, DeleteRange(b"", None)) == DeleteResult(2)


def test_a_range_beyond_the_limit_is_refused_with_its_count():
    machine = bootstrapped(touched_entries=3)
    apply(machine, *(Put(b"%d" % number, b"v") for number in range(4)))
    refused = apply(machine, DeleteRange(b"", None))
    message = "the range holds 4 entries, the limit touched_entries is 3"
    assert refused == Refused(Reason.TOO_MANY_ENTRIES, message)
    assert (len(machine.store.keys), machine.store.revision) == (4, 5)
    assert apply(machine, DeleteRange(b"1", None)) == DeleteResult(3)


def test_a_page_has_at_least_one_entry():
    machine = bootstrapped()
    apply(machine, *(Put(key, b"12345") for key in (b"a", b"b", b"c")))

    def keys(**bounds):
        page = machine.store.keys.page(b"", None, **bounds)
        return [entry.key for entry in page.entries], page.more

    assert keys(limit=3, max_bytes=18) == ([b"a", b"b", b"c"], False)
    assert keys(limit=2, max_bytes=18) == ([b"a", b"b"], True)
    assert keys(limit=3, max_bytes=17) == ([b"a", b"b"], True)
    assert keys(limit=3, max_bytes=0) == ([b"a"], True)
    assert keys(limit=3, max_bytes=3, keys_only=True) == ([b"a", b"b", b"c"], False)
    only = machine.store.keys.page(b"b", b"c", limit=3, max_bytes=99, keys_only=True)
    assert only.entries == (KeyValue(b"b", b"", 3, 3, 1, 0),)


def test_state_bytes_follow_every_change():
    machine = bootstrapped()
    apply(machine, Put(b"key", b"12345"))
    assert machine.store.keys.size_bytes == 8
    apply(machine, Put(b"key", b"1"), Put(b"k", b""))
    assert machine.store.keys.size_bytes == 5
    apply(machine, Delete(b"key"))
    assert machine.store.keys.size_bytes == 1


def test_indexes_increase_and_may_have_gaps():
    machine = bootstrapped()
    machine.apply_whole(9, Entry(None, ()))
    with pytest.raises(AssertionError, match="index 9 after 9"):
        machine.apply_whole(9, Entry(None, ()))


def test_cluster_time_never_decreases_and_needs_a_timestamp_to_advance():
    machine = bootstrapped()
    times = []
    for stamp in (5, 3, None, 6):
        apply(machine, at=stamp)
        times.append(machine.store.cluster_time_ms)
    assert times == [5, 5, 5, 6]


def test_the_first_bootstrap_wins():
    machine = StateMachine()
    limits = ApplyLimits(leases=1)
    assert apply(machine, Bootstrap(7, MEMBERS, limits)) == MemberResult(7, "", 0)
    assert apply(machine, Bootstrap(8, (), ApplyLimits())) == MemberResult(7, "", 0)
    assert (machine.store.cluster_id, machine.store.limits, machine.store.revision) == (
        7,
        limits,
        1,
    )
    assert dict(machine.store.members) == {member.name: member for member in MEMBERS}


def test_sessions_of_different_clusters_have_different_numbers():
    """A client with a session of a former cluster must not get answers of another one."""
    ids = set()
    for cluster_id in (3 << 61, 3 << 60):
        machine = StateMachine()
        apply(machine, Bootstrap(cluster_id, MEMBERS, ApplyLimits()))
        ids.add(apply(machine, SessionOpen()).session_id)
    assert len(ids) == 2
    assert max(ids) < 1 << 53, "JSON's numbers carry it exactly"


def test_a_member_can_get_another_disk_and_an_unknown_name_cannot():
    machine = bootstrapped()
    seen = machine.store.members
    assert apply(machine, MemberDisk(Member("n2", 99))) == MemberResult(7, "n2", 99)
    assert machine.store.members["n2"] == Member("n2", 99)
    assert seen["n2"].disk_id == 12, "who holds the table keeps what it saw"
    message = "'n9' is no member; the members are: n1, n2, n3"
    assert apply(machine, MemberDisk(Member("n9", 1))) == Refused(Reason.MEMBER_UNKNOWN, message)
    nobody = apply(StateMachine(), MemberDisk(Member("n1", 1)))
    assert nobody.message.endswith("the members are: none")


def test_a_command_of_no_known_type_is_a_bug_and_raises():
    with pytest.raises(AssertionError):
        apply(bootstrapped(), "put")


def test_a_marker_returns_its_index():
    machine = bootstrapped()
    assert apply(machine, HashMarker(5)) == MarkerResult(2, 5)
