"""Versions of a cluster: when a newer one is used, and what `apply` does otherwise in the old."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import (
    EMPTY_SLOT,
    Acquire,
    Action,
    ActionKind,
    Bootstrap,
    DetachingUpdate,
    Entry,
    Get,
    Limit,
    LockMode,
    Member,
    MemberDisk,
    NameCluster,
    Put,
    Reason,
    Request,
    SetLimits,
    Txn,
    Update,
    Upgrade,
)
from kvraft.core.format.declarations import DECLARATIONS
from kvraft.core.format.encoding import decode_entry, encode_entry, version_of
from kvraft.core.format.layouts import UnknownCommandError
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import (
    LimitsResult,
    LockRequestState,
    NameResult,
    Refused,
    UpgradeResult,
)
from kvraft.core.format.versions import FIRST_VERSION, HELD, NEWEST_VERSION, RELEASES, known_version
from kvraft.core.machine import StateMachine
from kvraft.core.snapshot import restored
from tests.support.core.states import (
    MEMBERS,
    alter,
    apply,
    at_first_version,
    digest,
    encoding,
    knowing,
    loaded,
    upgraded,
    with_locks,
)


def test_every_version_has_a_release():
    assert list(RELEASES) == list(range(FIRST_VERSION, NEWEST_VERSION + 1))


@pytest.mark.parametrize(
    ("late", "names"),
    [
        (Member("n2", 12), "n2"),
        (Member("n3", EMPTY_SLOT, 3), "n3"),
        (Member("n1", 11, 3 | HELD), "n1"),
    ],
)
def test_a_version_waits_until_every_member_knows_it(late, names):
    machine = at_first_version()
    assert apply(machine, Upgrade(3)) == Refused(
        Reason.UPGRADE_PENDING, "version 3 is not known to n1, n2, n3"
    )
    apply(machine, *knowing(3), MemberDisk(late))
    refused = apply(machine, Upgrade(3))
    assert refused == Refused(Reason.UPGRADE_PENDING, f"version 3 is not known to {names}")
    assert machine.store.version == 2


@pytest.mark.parametrize("late", [Member("n3", 13), Member("n3", EMPTY_SLOT)])
def test_a_version_does_not_wait_for_the_members_that_it_skips(late):
    machine = at_first_version()
    apply(machine, *knowing(5), MemberDisk(late))
    assert apply(machine, Upgrade(5, ("n2",))).message == "version 5 is not known to n3"
    assert apply(machine, Upgrade(5, ("n3",))) == UpgradeResult(5)


def test_the_hold_of_a_skipped_member_counts():
    machine = at_first_version()
    apply(machine, *knowing(5), MemberDisk(Member("n3", 13, FIRST_VERSION | HELD)))
    assert apply(machine, Upgrade(5, ("n3",))).reason is Reason.UPGRADE_PENDING


def test_a_new_version_holds_from_the_next_entry_on():
    machine = at_first_version()
    apply(machine, Put(b"k", b'{"a":1.50,"b":1}'), *knowing(3))
    change = Update(b"k", (Action(ActionKind.JSON_SET, b"2", "/b"),))
    _, first = apply(machine, Upgrade(3), change)
    assert first.entry.value == b'{"a":1.5,"b":2}'
    assert (apply(machine, Upgrade(2)), machine.store.version) == (UpgradeResult(3), 3)


@pytest.mark.parametrize(
    "written",
    [
        "0.1000000000000000055511151231257827",
        "12345678901234567890123",
        "1.50",
        "0.00001",
        "1E5",
        "-0",
        "[-0.0,1.10]",
    ],
)
def test_unchanged_numbers_in_json_keep_their_form(written):
    value = f'{{"s":"1.50 NaN \\"NaN","a":{written},"b":1.5}}'
    machines = [at_first_version(), upgraded(3)]
    change = Update(b"k", (Action(ActionKind.JSON_ADD, 1, "/b"),))
    after = []
    for machine in machines:
        apply(machine, Put(b"k", value.encode()))
        after.append(apply(machine, change).entry.value.decode())
    assert after[1] == value.replace(":1.5}", ":2.5}")
    assert after[0] != after[1], "it is told apart by the version"


def test_a_kept_number_can_be_calculated_with():
    machine = upgraded(3)
    apply(machine, Put(b"k", b'{"a":1.50,"b":12345678901234567890}'))
    add = [Action(ActionKind.JSON_ADD, 1, place) for place in ("/a", "/b")]
    assert (
        apply(machine, Update(b"k", tuple(add))).entry.value
        == b'{"a":2.5,"b":1.2345678901234567e+19}'
    )


def test_half_of_a_surrogate_pair_beside_a_kept_number():
    machine = upgraded(3)
    apply(machine, Put(b"k", b'{"a":1.50,"s":"\\ud800","b":1}'))
    change = Update(b"k", (Action(ActionKind.JSON_SET, b"2", "/b"),))
    assert apply(machine, change).entry.value == b'{"a":1.50,"s":"\\ud800","b":2}'


def test_the_first_release_reads_a_state_until_the_switch():
    machine = with_locks(at_first_version)
    before = encoding(machine)
    apply(machine, *knowing(3))
    assert len(encoding(machine)) == len(before)
    apply(machine, Upgrade(3))
    again = loaded(encoding(machine))
    assert (again.store.version, digest(again)) == (3, digest(machine))
    assert len(encoding(machine)) == len(before) + 2


def test_a_state_of_a_newer_version_is_refused_by_name():
    machine = upgraded(3)
    alter(machine, version=NEWEST_VERSION + 1)
    with pytest.raises(UnknownCommandError, match=f"version {NEWEST_VERSION + 1}, but this node"):
        loaded(encoding(machine))


def test_limits_are_changed_for_all():
    machine = upgraded(3)
    limits = replace(ApplyLimits(), leases=7, sessions=20_000)
    changed = apply(machine, SetLimits((Limit("leases", 7), Limit("sessions", 20_000))))
    assert changed == LimitsResult(limits)
    assert machine.store.limits == loaded(encoding(machine)).store.limits == limits


@pytest.mark.parametrize(
    ("limit", "words"),
    [
        (Limit("x", 1), "there is no limit 'x' that can be changed (see `kvraft limits`)"),
        (
            Limit("value_bytes", 1),
            "there is no limit 'value_bytes' that can be changed (see `kvraft limits`)",
        ),
        (Limit("leases", 0), "leases: 1 to 200000, got 0"),
        (Limit("sessions", 9_999), "sessions: 10000 to 100000, got 9999"),
    ],
)
def test_a_limit_that_would_do_harm_is_refused(limit, words):
    machine = upgraded(3)
    before = machine.store.limits
    assert apply(machine, SetLimits((limit,))) == Refused(Reason.INVALID, words)
    assert machine.store.limits is before


def test_the_limit_of_keys_and_values_is_part_of_the_state_once_it_is_set():
    """Until then the state is encoded as before: that version is not closed, but data is there."""
    raise_it = SetLimits((Limit("state_bytes", 1 << 30),))
    older, machine = upgraded(3), upgraded(4)
    assert apply(older, raise_it).reason is Reason.INVALID
    assert version_of(raise_it) == 4
    assert loaded(encoding(machine)).store.limits.state_bytes == 0

    assert apply(machine, raise_it).limits.state_bytes == 1 << 30
    again = loaded(encoding(machine))
    assert (again.store.limits, digest(again)) == (machine.store.limits, digest(machine))


def test_a_waiter_gets_the_lock_when_a_limit_is_raised():
    machine = upgraded(holders_per_lock=1)
    shared = [Acquire(key, (b"x",), LockMode.SHARED, ttl_ms=60_000) for key in (b"a", b"b")]
    assert [each.standing for each in apply(machine, *shared)] == [
        LockRequestState.GRANTED,
        LockRequestState.QUEUED,
    ]
    apply(machine, SetLimits((Limit("holders_per_lock", 2),)))
    apply(machine)
    assert apply(machine, shared[1]).standing is LockRequestState.GRANTED


def test_a_new_cluster_keeps_the_limits_of_its_backup():
    begin = Bootstrap(8, MEMBERS, ApplyLimits())
    for machine, leases in ((upgraded(3), 7), (at_first_version(leases=7), 20_000)):
        if machine.store.version == 3:
            apply(machine, SetLimits((Limit("leases", 7),)))
        new = restored(machine)
        apply(new, begin)
        assert (new.store.version, new.store.limits.leases) == (machine.store.version, leases)


def test_a_cluster_keeps_its_first_name_and_a_backup_leaves_it_behind():
    machine = upgraded(3)
    before = encoding(machine)
    assert apply(machine, NameCluster("shop")) == NameResult("shop")
    assert apply(machine, NameCluster("bank")) == NameResult("shop")
    again = loaded(encoding(machine))
    assert (again.store.cluster_name, digest(again)) == ("shop", digest(machine))
    assert len(encoding(machine)) == len(before) + len(b"\x04shop")
    new = restored(machine)
    assert new.store.cluster_name == ""
    apply(new, Bootstrap(8, MEMBERS, ApplyLimits()))
    assert apply(new, NameCluster("bank")) == NameResult("bank")


def test_an_empty_machine_is_of_the_first_version():
    assert StateMachine().store.version == FIRST_VERSION


def test_an_older_node_stops_at_a_switch_that_it_does_not_know():
    entry = encode_entry(Entry(None, (Upgrade(NEWEST_VERSION + 1),)))
    with pytest.raises(UnknownCommandError, match=f"uses version {NEWEST_VERSION + 1}"):
        decode_entry(entry)


def test_each_new_command_names_its_version():
    put = Put(b"k", b"v")
    needed = [version_of(each) for each in (put, Request(put), SetLimits(()), NameCluster(""))]
    assert needed == [FIRST_VERSION, FIRST_VERSION, 3, 4]
    inner = Txn(None, (Txn(None, (DetachingUpdate(b"k", ()),)),))
    assert version_of(inner) == 4


def test_a_new_operation_needs_the_newer_version_in_any_position(monkeypatch):
    put = Put(b"k", b"v")
    monkeypatch.setitem(DECLARATIONS, Put, DECLARATIONS[Put]._replace(since=9))
    inner = Txn(None, (Get(b"k"),), (put,))
    assert {version_of(each) for each in (put, Request(put), inner, Txn(None, (inner,)))} == {9}


def test_a_held_upgrade_keeps_the_known_version():
    assert known_version(NEWEST_VERSION | HELD) == known_version(NEWEST_VERSION) == NEWEST_VERSION
