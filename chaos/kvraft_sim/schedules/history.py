"""Tests of revisions and key history, which are identical on all nodes."""

from collections.abc import Iterator
from dataclasses import replace

from kvraft.consensus.interface import Applying
from kvraft.core.format.commands import Delete, Reason
from kvraft.core.format.layouts import I64
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import KeyValue, PutResult
from kvraft.core.frozen import FrozenState, Section, section
from kvraft.core.machine import EntryResult, StateMachine
from kvraft.core.snapshot import LoadedHistory
from kvraft.core.tables.history import History
from kvraft.replica.replica import Replica
from kvraft.replica.snapshots import StateLoading
from kvraft_sim.clients.random_operations import read_at
from kvraft_sim.cluster.application import Bounds
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, replaced, together
from kvraft_sim.schedules.clients import (
    REPLICA,
    SNAPSHOTS,
    answered,
    digests,
    machine,
    put,
    restarted,
)
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule


@schedule(settings=SNAPSHOTS)
def a_revision_is_given_once(world: World) -> Findings:
    """The revision must not decrease when all nodes restart after the newest key was deleted."""
    world.boot("A")
    first = answered(world, "A", put("k", 1))
    assert isinstance(first, PutResult)
    answered(world, "A", Delete(b"k"))
    second = answered(world, restarted(world), put("k", 2))
    assert isinstance(second, PutResult)
    given = first.entry.mod_revision, second.entry.mod_revision
    return findings(given_twice=given[1] <= given[0] + 1)


KEPT = 5
SHORT_PAST = replace(
    REPLICA,
    bounds=Bounds(ApplyLimits(history_revisions=KEPT, history_ms=1_000, history_removals=1)),
)


@schedule(settings=SHORT_PAST)
def every_node_compacts_to_the_same_revision(world: World) -> Findings:
    """All nodes compact their history identically, even if their clocks differ widely."""
    for name, zero in zip(world.names, (0.0, 50.0, 1000.0), strict=True):
        world[name].clock.offset = zero
    world.boot("A")
    for number in range(3 * KEPT):
        answered(world, "A", put("k", number))
    early = set(digests(world))
    world.run(1.5)
    for number in range(3 * KEPT):
        answered(world, "A", put("k", number))
    nothing_gone = machine(world, "A").store.history.compacted_revision <= 1
    return findings(
        states_differ=len(early) != 1 or len(set(digests(world))) != 1, nothing_gone=nothing_gone
    )


@schedule(settings=SNAPSHOTS)
def the_history_survives_a_restart(world: World) -> Findings:
    world.boot("A")
    written = [answered(world, "A", put("k", number)) for number in (1, 2, 3)]
    entries = [each.entry for each in written if isinstance(each, PutResult)]
    state = machine(world, restarted(world)).store
    kept = [read_at(state, b"k", each.mod_revision) for each in entries]
    events = state.history.after(1, 10)
    return findings(past_differs=kept != entries, events_are_gone=len(events) < len(entries))


@schedule(settings=SHORT_PAST)
def a_read_at_a_compacted_revision_is_refused(world: World) -> Findings:
    """Reads at retained revisions succeed, but reads at compacted or future revisions fail."""
    world.boot("A")
    first = answered(world, "A", put("k", 0))
    assert isinstance(first, PutResult)
    answered(world, "A", put("k", 1))
    world.run(1.5)
    for number in range(2, 4 * KEPT):
        last = answered(world, "A", put("k", number))
    assert isinstance(last, PutResult)
    newest = last.entry.mod_revision
    gone = read_at(machine(world, "A").store, b"k", first.entry.mod_revision)
    kept = read_at(machine(world, "A").store, b"k", newest - KEPT)
    beyond = read_at(machine(world, "A").store, b"k", newest + 1)
    return findings(
        forgotten_but_answered=gone is not Reason.COMPACTED,
        kept_but_refused=not isinstance(kept, KeyValue),
        future_answered=beyond is not Reason.FUTURE,
    )


# -- Mutants


@mutant(a_revision_is_given_once, "given-twice")
def revision_reused_after_restart() -> Patch:
    """Bug: after a restart, revisions continue from the newest revision of any live key."""
    machine = StateLoading.machine

    def of_the_keys(self: StateLoading) -> StateMachine:
        loaded = machine(self)
        page = loaded.store.keys.page(b"", None, limit=1 << 30, max_bytes=1 << 40, keys_only=True)
        context = loaded._context  # noqa: SLF001 - the bug is injected here
        context.revision = max((entry.mod_revision for entry in page.entries), default=1)
        return loaded

    return replaced(StateLoading, "machine", of_the_keys)


@mutant(every_node_compacts_to_the_same_revision, "states-differ")
def history_trimmed_by_local_clock() -> Patch:
    """Bug: each node compacts key history by its own clock instead of by the log's timestamps."""
    apply, trim = Replica.apply, History.trim
    now_ms = [0]

    def notes_clock(self: Replica, index: int, payload: bytes) -> EntryResult | Applying:
        now_ms[0] = int(self.now() * 1000)
        return apply(self, index, payload)

    def by_own_clock(self: History, _: int, limits: ApplyLimits, version: int) -> None:
        trim(self, now_ms[0], limits, version)

    return together(
        replaced(Replica, "apply", notes_clock), replaced(History, "trim", by_own_clock)
    )


@mutant(the_history_survives_a_restart, "past-differs")
def history_missing_from_snapshots() -> Patch:
    """Bug: snapshots omit the key history, and loading does not detect the omission."""

    def nothing(_: FrozenState, **_options: bool) -> Iterator[bytes]:
        yield section(Section.HISTORY, I64.pack(0))

    def believes(_: LoadedHistory) -> None:
        return

    return together(
        replaced(FrozenState, "_history_pieces", nothing),
        replaced(LoadedHistory, "finish", believes),
    )


@mutant(a_read_at_a_compacted_revision_is_refused, "forgotten-but-answered")
def read_of_a_forgotten_revision_answered() -> Patch:
    """Bug: a read at a compacted revision returns newer data instead of an error."""
    forget = History._forget_through  # noqa: SLF001 - the bug is injected here

    def without_note(self: History, position: int) -> None:
        before = self.compacted_revision
        forget(self, position)
        self.compacted_revision = before

    return replaced(History, "_forget_through", without_note)
