"""What an entry tells of its changes, and reads at the revisions before them."""

from kvraft.core.format.commands import (
    Action,
    ActionKind,
    CompareAndSet,
    Delete,
    DeleteRange,
    Expect,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Put,
    Request,
    SessionOpen,
    SetInvariant,
    Txn,
    Update,
)
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.results import Refused
from kvraft.core.tables.history import Cause, Event
from kvraft_sim.checks.past_reads import get_at, page_at
from tests.support.core.states import apply, at_first_version, bootstrapped, last_entry

WHOLE = {"limit": 9, "max_bytes": 999}


def told(machine):
    return [
        (one.revision, [(event.key, event.record is not None) for event in one.events])
        for one in last_entry(machine).changes
    ]


def test_each_revision_has_the_previous_values():
    machine = bootstrapped()
    apply(machine, Put(b"k", b"1"), Put(b"k", b"2"), Delete(b"k"), at=7)
    first, second = (b"1", 2, 2, 1, 0), (b"2", 2, 3, 2, 0)
    assert [(one.revision, one.time_ms, one.events) for one in last_entry(machine).changes] == [
        (2, 7, (Event(b"k", first, None, Cause.REQUEST),)),
        (3, 7, (Event(b"k", second, first, Cause.REQUEST),)),
        (4, 7, (Event(b"k", None, second, Cause.REQUEST),)),
    ]
    assert machine.store.history.after(1, 9) == last_entry(machine).changes
    assert machine.store.history.after(2, 1) == last_entry(machine).changes[1:2]
    apply(machine)
    assert last_entry(machine).changes == []


def test_every_change_of_a_key_is_in_the_history():
    machine = bootstrapped()
    exists = Clause(b"a", Target.EXISTS, Operator.EQ, (True,))
    update = Update(b"a", (Action(ActionKind.APPEND, b"!"),))
    apply(
        machine,
        CompareAndSet(b"a", b"", Expect(absent=True)),
        update,
        Request(Put(b"b", b""), exists),
        Txn(None, (Put(b"d", b""), Put(b"c", b""))),
        DeleteRange(b"b", b"d"),
        Update(b"a", (Action(ActionKind.DELETE),)),
    )
    assert told(machine) == [
        (2, [(b"a", True)]),
        (3, [(b"a", True)]),
        (4, [(b"b", True)]),
        (5, [(b"d", True), (b"c", True)]),
        (6, [(b"b", False), (b"c", False)]),
        (7, [(b"a", False)]),
    ]


def test_an_entry_without_changes_is_not_in_the_history():
    machine = bootstrapped()
    set_then_deleted = Update(b"k", (Action(ActionKind.SET, b""), Action(ActionKind.DELETE)))
    apply(machine, LeaseGrant(1_000, 5), SetInvariant(b"k", False, minimum=0), SessionOpen())
    results = apply(machine, LeaseKeepAlive(5), Delete(b"k"), set_then_deleted, Txn(None, ()))
    assert not any(isinstance(result, Refused) for result in results)
    assert (last_entry(machine).changes, machine.store.revision) == ([], 3)
    apply(machine, LeaseRevoke(5))
    assert (last_entry(machine).changes, machine.store.revision) == ([], 4)


def test_the_history_says_that_a_lease_ended():
    machine = bootstrapped()
    apply(machine, LeaseGrant(1_000, 5), LeaseGrant(1_000, 6), LeaseGrant(9_000, 7), at=0)
    apply(
        machine, *(Put(key, b"v", lease_id=6) for key in (b"b", b"a")), Put(b"c", b"", ttl_ms=1_000)
    )
    apply(machine, Put(b"d", b"v", lease_id=7))
    apply(machine, Put(b"e", b""), LeaseRevoke(7), at=1_000)
    assert told(machine) == [
        (10, [(b"a", False), (b"b", False)]),
        (11, [(b"c", False)]),
        (12, [(b"e", True)]),
        (13, [(b"d", False)]),
    ], "by id: 5 had no keys, and 8 is implicit"
    causes = [event.cause for one in last_entry(machine).changes for event in one.events]
    assert causes == [*[Cause.EXPIRED] * 3, Cause.REQUEST, Cause.REVOKED]
    assert last_entry(machine).changes[0].events[0].before == (b"v", 6, 6, 1, 6)


def test_older_revisions_can_be_read():
    machine = bootstrapped()
    apply(machine, Put(b"a", b"1"), Put(b"b", b"1"), Put(b"a", b"2"), Delete(b"b"), Put(b"c", b""))
    assert [
        get_at(machine.store, b"a", at) and get_at(machine.store, b"a", at).value
        for at in range(1, 7)
    ] == [
        None,
        b"1",
        b"1",
        b"2",
        b"2",
        b"2",
    ]
    pages = [page_at(machine.store, b"", None, at, **WHOLE) for at in (1, 3, 6)]
    assert [[entry.key for entry in page.entries] for page in pages] == [
        [],
        [b"a", b"b"],
        [b"a", b"c"],
    ]
    only = page_at(machine.store, b"b", None, 3, limit=1, max_bytes=9, keys_only=True)
    assert [entry.value for entry in only.entries] == [b""]


def test_old_history_is_dropped_inside_apply():
    machine = at_first_version(history_revisions=2, history_ms=1_000)
    for number in range(5):
        apply(machine, Put(b"k", b"%d" % number), at=100 * number)
    assert machine.store.history.compacted_revision == 1
    apply(machine, at=1_150)
    assert machine.store.history.compacted_revision == 3, (
        "of 2 at 0 ms and 3 at 100 ms, 4 at 200 ms is younger"
    )
    assert get_at(machine.store, b"k", 3).value == b"1"
    apply(machine, at=9_000)
    assert machine.store.history.compacted_revision == 4
    assert [one.revision for one in machine.store.history.after(4, 9)] == [5, 6]


def test_a_restore_begins_a_new_history():
    machine = at_first_version()
    apply(machine, Put(b"k", b"v"), SessionOpen())
    again = machine.successor(index=0, leap=1_000)
    assert (
        again.store.revision,
        again.store.history.compacted_revision,
        len(again.store.sessions),
    ) == (1_002, 1_002, 0)
    assert again.store.history.after(1_002, 9) == []
    assert get_at(again.store, b"k", 1_002) == again.store.keys.entry(b"k")
