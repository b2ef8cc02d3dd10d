"""A state as bytes and back: every section, and the first state after a restore."""

import weakref
from dataclasses import replace

import pytest

from kvraft.core.format.access_commands import RECOVERY, AddUser, SetQuota
from kvraft.core.format.commands import (
    Bootstrap,
    GuardPrefix,
    KeyRequestId,
    LeaseGrant,
    Member,
    MemberDisk,
    Put,
    Reason,
    Resolve,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
)
from kvraft.core.format.limits import REVISION_LEAP, ApplyLimits
from kvraft.core.format.results import DeleteResult, KeyValue, Refused, Replayed, Resolved
from kvraft.core.frozen import MAGIC, SECTION_HEADER, Section
from kvraft.core.machine import StateMachine
from kvraft.core.snapshot import restored
from kvraft.core.tables.deduplication import ABANDONED
from kvraft.core.tables.history import Cause, Event, Revision
from kvraft.core.tables.logins import Login
from kvraft.core.tables.state import State
from kvraft_sim.checks.past_reads import get_at
from tests.support.core.sections import (
    DONE,
    HASH,
    counters,
    event,
    history,
    invariants,
    key,
    keyed,
    keys,
    leases,
    sequences,
    sessions,
    state,
)
from tests.support.core.states import (
    MEMBERS,
    alter,
    apply,
    asked,
    at_first_version,
    bootstrapped,
    digest,
    encoding,
    full,
    loaded,
    with_locks,
)

FIRST = SetInvariant(b"a", False, minimum=-5, maximum=5)
SECOND = SetInvariant(b"a", True, immutable=True)


def test_a_snapshot_has_these_sections():
    """New state needs a new section or version."""
    assert [item.name for item in Section] == [
        "COUNTERS",
        "CLUSTER",
        "MEMBERS",
        "LIMITS",
        "LEASES",
        "KEYS",
        "SESSIONS",
        "SESSION_OUTCOMES",
        "KEY_OUTCOMES",
        "INVARIANTS",
        "HISTORY",
        "PLACES",
        "ENDED_PLACES",
        "GUARDS",
        "ACCESS",
        "LEASE_OWNERS",
        "SESSION_OWNERS",
        "PLACE_OWNERS",
        "QUOTAS",
        "TOKEN_DEADLINES",
        "LOGINS",
        "LEASE_QUOTAS",
        "REMOVED_USERS",
        "FOREIGN_KEYS",
        "END",
    ]
    assert sections_of(encoding(StateMachine())) == [*list(Section)[:14], Section.END]


def sections_of(empty):
    offset, seen = len(MAGIC), []
    while offset < len(empty):
        kind, version, size = SECTION_HEADER.unpack_from(empty, offset)
        assert version == (3 if kind in {Section.COUNTERS, Section.LIMITS} else 1)
        seen.append(Section(kind))
        offset += SECTION_HEADER.size + size
    return seen


def test_every_field_of_the_machine_is_in_the_encoding():
    """Each of these changes one thing of the state, and so must change the bytes."""
    machine = full()
    seen = {encoding(machine)}

    def counts_as_new():
        before = len(seen)
        seen.add(encoding(machine))
        return len(seen) == before + 1

    machine._context.index += 1
    assert counts_as_new()
    machine._context.revision += 1
    assert counts_as_new()
    machine._context.cluster_time_ms += 1
    assert counts_as_new()
    machine._locks.next_token += 1
    assert counts_as_new()
    machine._leases.next_id += 1
    assert counts_as_new()
    machine._context.cluster_id += 1
    assert counts_as_new()
    alter(machine, limits=ApplyLimits(leases=1))
    assert counts_as_new()
    machine._member_disk(MemberDisk(Member("n1", 1)))
    assert counts_as_new()
    machine._leases.renew(5, 99_999)
    assert counts_as_new()
    machine._keyspace.put(b"c", (b"4", 6, 6, 2, 0))
    assert counts_as_new()
    machine._deduplication.sessions.next_id += 1
    assert counts_as_new()
    machine._deduplication.sessions.use(1, 2, 50)
    assert counts_as_new()
    machine._deduplication.sessions.use(1, 2, 51)
    assert counts_as_new()
    machine._deduplication.outcomes.sequences.add(2, 9, 1, ABANDONED)
    assert counts_as_new()
    machine._deduplication.outcomes.add_key(b"new", 60, 1, ABANDONED)
    assert counts_as_new()
    machine._keys.invariants.replace(SetInvariant(b"i", True, minimum=1), machine.store.limits)
    assert counts_as_new()
    machine._history.compacted_revision += 1
    assert counts_as_new()
    machine._lock_requests.next_id += 1
    assert counts_as_new()
    event = Event(b"d", (b"", 99, 99, 1, 0), None, Cause.REQUEST)
    machine._history.append(Revision(99, 60, (event,)))
    assert counts_as_new()


def test_every_attribute_of_the_machine_and_its_parts_is_stored_or_accounted_for():
    machine = StateMachine()
    parts = ("_context", "_lessor", "_keys", "_locks", "_lifetimes", "_control")
    names = {*vars(machine), *(name for it in parts for name in getattr(machine, it).__slots__)}
    assert {name.lstrip("_") for name in names - {*parts}} - {*State.__slots__} == {
        *("authorizer", "blind", "caller", "user", "user_id"),  # of the present command
        *("unix_ms", "ending_leases", "ending_requests", "grants_left"),  # of the present entry
        *("audit", "changes", "results"),  # parts of the `EntryResult`
        *("requests", "sessions", "tables"),  # other names of stored tables
        "store",  # the view of the state
        "next_version",  # equal to `version` between entries
        "unsettled",  # follows from the lock requests
    }


def test_a_replaced_machine_is_freed_without_a_garbage_collection():
    """`gc.freeze` would keep a reference cycle, and with it the whole old state, forever."""
    machine = full()
    reference = weakref.ref(machine)
    del machine
    assert reference() is None


def test_the_encoding_of_a_small_state_stays():
    """Snapshots outlive the code: this literal may only ever be joined by another version's."""
    machine = at_first_version()
    apply(machine, Put(b"k", b"v", ttl_ms=1_000), at=5)
    assert digest(machine) == "1a03bee0c3118b55fdabf3558b9bde27912fc4b60ca33a2842d8e7d6a0f437ee"


@pytest.mark.parametrize("piece", [1, 5, 1 << 20])
def test_a_state_loads_from_pieces_of_any_size(piece):
    machine = full()
    again = loaded(encoding(machine), piece)
    assert digest(again) == digest(machine)
    everything = {"limit": 99, "max_bytes": 999}
    assert again.store.keys.page(b"", None, **everything) == machine.store.keys.page(
        b"", None, **everything
    )
    assert again.store.list_leases(0, 9) == machine.store.list_leases(0, 9)
    assert again.store.members == machine.store.members
    assert again.store.limits == machine.store.limits
    for name in ("index", "revision", "cluster_time_ms", "cluster_id"):
        assert getattr(again.store, name) == getattr(machine.store, name)
    assert again.store.keys.size_bytes == machine.store.keys.size_bytes
    assert again.store.leases.granted_count == machine.store.leases.granted_count


def test_a_reloaded_state_behaves_the_same():
    machine = full()
    again = loaded(encoding(machine))
    for at, command in ((300, LeaseGrant(1_000)), (3_200, Put(b"d", b"")), (9_000, Put(b"e", b""))):
        assert apply(again, command, at=at) == apply(machine, command, at=at)
        assert digest(again) == digest(machine)


def test_a_reloaded_state_names_the_same_invariant():
    """Refusals are stored, so their text must not depend on the order of changes."""
    machine = bootstrapped()
    for prefix in (b"aa", b"a", b"aaa"):
        apply(machine, SetInvariant(prefix, True, minimum=0))
    again = loaded(encoding(machine))
    request = asked(Put(b"aaaa", b"-1"), KeyRequestId(b"id"))
    assert apply(again, request) == apply(machine, request)
    assert digest(again) == digest(machine)


def test_the_hand_made_state_of_these_tests_loads():
    machine = loaded(
        state(
            leases=leases((3, 1_000, 50, 0), (4, 1_000, 60, 1)),
            keys=keys(key(b"a", lease_id=3), key(b"b", lease_id=4), key(b"c", b"", 2, 5, 3)),
            counters=counters(3, next_session=3),
            sessions=sessions((2, 4, 100)),
            sequences=sequences((1, 8, 2, DONE), (2, 3, 2, DONE), (2, 4, 0, ABANDONED)),
            keyed=keyed((95, 2, b"k2", DONE), (95, 3, b"k1", HASH + b"\1" + DONE[17:])),
            invariants=invariants(FIRST, SECOND),
            history=history(
                event(4, b"c", (2, 2, 1, 0)),
                event(4, b"d"),
                event(5, b"c", (2, 4, 2, 0)),
                event(5, b"d", (4, 4, 1, 0), cause=2),
            ),
        )
    )
    assert machine.store.invariants.rows() == (FIRST, SECOND)
    assert [event.cause for event in machine.store.history.after(4, 9)[0].events] == [1, 2]
    assert get_at(machine.store, b"d", 4) == KeyValue(b"d", b"v", 4, 4, 1, 0)
    assert get_at(machine.store, b"d", 5) is get_at(machine.store, b"d", 3) is None
    assert get_at(machine.store, b"c", 3) == KeyValue(b"c", b"v", 2, 2, 1, 0)
    assert machine.store.describe_lease(3).keys == (b"a",)
    assert machine.store.describe_lease(4).keys == (b"b",)
    assert machine.store.keys.entry(b"c") == KeyValue(b"c", b"", 2, 5, 3, 0)
    assert (machine.store.index, machine.store.revision, machine.store.cluster_time_ms) == (
        9,
        5,
        100,
    )
    assert apply(machine, Resolve(SessionRequestId(2, 4, 4))) == Resolved(None)
    assert apply(machine, Resolve(KeyRequestId(b"k1"))) == Resolved(
        DeleteResult(1), 3, omitted=True
    )
    stored = machine._deduplication.outcomes.sequences.by_session
    assert [(it, *each) for it, each in stored.items()] == [(2, 4)], (
        "what nobody may ask for is pruned by the next entry"
    )


def test_the_size_of_a_backup_is_known_before_its_keys_are_read():
    frozen = full().freeze_for_backup()
    assert sum(frozen.sizes()) == sum(map(len, frozen.blocks()))


def test_a_restore_reuses_no_ids_and_no_tokens():
    machine = full(at_first_version)
    old = machine.store.revision
    lease_id = apply(machine, LeaseGrant(1_000)).lease_id
    session_id = apply(machine, SessionOpen()).session_id
    token = machine._locks.next_token
    first = restored(loaded(encoding(machine)), index=3)
    assert (first.store.index, first.store.cluster_id, dict(first.store.members)) == (3, 0, {})
    assert first.store.revision == old + 1 + REVISION_LEAP
    assert first._locks.next_token == token + REVISION_LEAP
    assert first.store.cluster_time_ms == machine.store.cluster_time_ms
    assert first.store.keys.entry(b"c") == machine.store.keys.entry(b"c")
    assert first.store.list_leases(0, 9) == machine.store.list_leases(0, 9)
    assert first.store.invariants.rows() == machine.store.invariants.rows()
    apply(first, Bootstrap(8, MEMBERS, ApplyLimits()))
    assert first.store.cluster_id == 8
    assert apply(first, LeaseGrant(1_000)).lease_id == lease_id + 1 + REVISION_LEAP
    assert apply(first, SessionOpen()).session_id == session_id + 1 + REVISION_LEAP
    assert digest(loaded(encoding(first))) == digest(first)


def test_a_restore_ends_sessions_and_keeps_what_was_done_under_keys():
    """Sessions were the old cluster's; a key's owner cannot know that there is a new one."""
    machine = full()
    apply(machine, asked(Put(b"c", b"5"), SessionRequestId(2, 3, 2)))
    first = restored(loaded(encoding(machine)))
    replay = apply(first, asked(Put(b"c", b"2"), KeyRequestId(b"id")))
    assert isinstance(replay, Replayed)
    burned = apply(first, asked(Put(b"c", b"2"), KeyRequestId(b"burned")))
    assert burned.reason is Reason.ABANDONED
    ended = apply(first, asked(Put(b"c", b"2"), SessionRequestId(2, 1, 1)))
    assert isinstance(ended, Refused)
    assert ended.reason is Reason.SESSION_EXPIRED
    assert len(first.store.sessions) == 0
    outcomes = first._deduplication.outcomes
    assert len(outcomes) == len(outcomes.keyed) == 2
    assert outcomes.size_bytes == loaded(encoding(first))._deduplication.outcomes.size_bytes


def test_a_restore_begins_a_new_history():
    """A watch from an older revision must be told that it missed changes."""
    first = restored(full())
    assert first.store.history.compacted_revision == first.store.revision
    assert first.store.history.after(first.store.history.compacted_revision, 9) == []
    assert get_at(first.store, b"c", first.store.revision) == first.store.keys.entry(b"c")
    apply(first, Put(b"c", b"new"))
    assert get_at(first.store, b"c", first.store.history.compacted_revision).value == b"4"
    assert digest(loaded(encoding(first))) == digest(first)


CHANGES = {
    Section.COUNTERS: lambda machine: setattr(machine._locks, "next_token", 99),
    Section.CLUSTER: lambda machine: alter(machine, cluster_id=99),
    Section.MEMBERS: lambda machine: machine._member_disk(MemberDisk(Member("n1", 99))),
    Section.LIMITS: lambda machine: alter(machine, limits=ApplyLimits(leases=99)),
    Section.LEASES: lambda machine: machine._leases.renew(5, 99_999),
    Section.KEYS: lambda machine: machine._keyspace.put(b"c", (b"rot", 2, 5, 3, 0)),
    Section.SESSIONS: lambda machine: machine._deduplication.sessions.use(1, 2, 50),
    Section.SESSION_OUTCOMES: lambda machine: rot_sequence(
        machine._deduplication.outcomes.sequences
    ),
    Section.KEY_OUTCOMES: lambda machine: rot(machine._deduplication.outcomes.keyed),
    Section.INVARIANTS: lambda machine: machine._keys.invariants.replace(
        FIRST, machine.store.limits
    ),
    Section.HISTORY: lambda machine: machine._history._chunks[0].causes.__setitem__(0, 2),
    Section.PLACES: lambda machine: machine._lock_requests.replace(
        1, machine._lock_requests.live(1)._replace(attach_deadline_ms=99_999)
    ),
    Section.ENDED_PLACES: lambda machine: rot_ending(machine._locks.ended.table),
    Section.GUARDS: lambda machine: machine._keys.guards.replace(
        GuardPrefix(b"g"), machine.store.limits
    ),
    Section.ACCESS: lambda machine: machine._execute(AddUser("u")),
    Section.LEASE_OWNERS: lambda machine: machine._leases.owners.put(5, (1, 0)),
    Section.SESSION_OWNERS: lambda machine: machine._deduplication.sessions.owners.put(1, (1, 0)),
    Section.PLACE_OWNERS: lambda machine: machine._lock_requests.owners.put(1, (1, 2)),
    Section.QUOTAS: lambda machine: machine._execute(SetQuota(b"a", 1)),
    Section.TOKEN_DEADLINES: lambda machine: machine.store.access.token_deadlines.put(2, 5),
    Section.LOGINS: lambda machine: machine.store.access.logins.add(bytes(32), Login(RECOVERY, 0)),
    Section.LEASE_QUOTAS: lambda machine: machine.store.access.lease_quotas.update({1: 5}),
    Section.REMOVED_USERS: lambda machine: machine.store.access.removed_users.update({1: "u"}),
    Section.FOREIGN_KEYS: lambda machine: machine._leases.foreign_keys.put(b"a", 5),
}


def rot(outcomes):
    first = next(outcomes.between(0, None))
    record = list(outcomes.get(first))
    at = max(place for place, field in enumerate(record) if isinstance(field, bytes))
    record[at] = record[at][:-1] + bytes((record[at][-1] ^ 1,))
    outcomes.put(first, tuple(record))


def rot_sequence(outcomes):
    stored = next(iter(outcomes.by_session.values()))
    sequence, (revision, packed) = stored.popitem()
    stored[sequence] = revision, packed[:-1] + bytes((packed[-1] ^ 1,))


def rot_ending(ended):
    first = next(ended.between(0, None))
    *head, ending = ended.get(first)
    ended.put(first, (*head, ending % 5 + 1))


def test_every_section_is_changed_in_these_tests():
    assert set(CHANGES) == set(Section) - {Section.END}


@pytest.mark.parametrize("part", CHANGES, ids=lambda part: part.name)
def test_the_state_hash_covers_every_section(part):
    machine = with_locks()
    before = digest(machine)
    CHANGES[part](machine)
    assert digest(machine) != before


def test_a_history_that_was_cut_inside_a_chunk_returns():
    machine = full(at_first_version)
    alter(machine, limits=replace(machine.store.limits, history_bytes=700))
    apply(machine)
    kept, again = machine._history, loaded(encoding(machine))._history
    assert kept._chunks[0].first < kept._first
    assert again.after(kept.compacted_revision, 99) == kept.after(kept.compacted_revision, 99)
    assert (again.size_bytes(5), again.count, len(again)) == (kept.size_bytes(5), kept.count, 3)
