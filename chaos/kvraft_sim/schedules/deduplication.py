"""Tests of deduplication: a retried request is applied once, and gets the same result."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from kvraft.core.format.commands import (
    Action,
    ActionKind,
    Entry,
    KeyRequestId,
    Mutation,
    Put,
    Reason,
    Request,
    RequestId,
    Resolve,
    SessionClose,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
    Update,
)
from kvraft.core.format.layouts import I64
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import PutResult, Refused, Replayed, Resolved, Result, SessionResult
from kvraft.core.frozen import FrozenState, Section, section
from kvraft.core.machine import EntryResult, InProgress, StateMachine
from kvraft.core.tables.deduplication import Deduplication
from kvraft.replica.outcomes import Answer
from kvraft.replica.snapshots import StateLoading
from kvraft_sim.cluster.application import Bounds
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, replaced, together
from kvraft_sim.schedules.clients import (
    REPLICA,
    SNAPSHOTS,
    Submission,
    answered,
    machine,
    put,
    restarted,
)
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule

KEY = KeyRequestId(b"order 1")
RETENTION_MS = 4_000
SHORT = replace(REPLICA, bounds=Bounds(ApplyLimits(key_retention_ms=RETENTION_MS)))


def identified(mutation: Mutation, identity: RequestId = KEY) -> Request:
    """Add a request ID to a mutation."""
    return Request(mutation, identity=identity)


def add(key: bytes, number: int) -> Update:
    """Build a command that atomically adds `number` to a key's numeric value."""
    return Update(key, (Action(ActionKind.ADD, number),))


@schedule(settings=SNAPSHOTS)
def deduplication_survives_a_restart(world: World) -> Findings:
    """Retries are still deduplicated, by idempotency key and by session, after all nodes restart
    from snapshots.
    """
    world.boot("A")
    session = answered(world, "A", SessionOpen())
    assert isinstance(session, SessionResult)
    requests = [
        identified(add(b"c", 1)),
        identified(add(b"c", 1), SessionRequestId(session.session_id, 1, 1)),
    ]
    first = [answered(world, name, each) for name, each in zip("AB", requests, strict=True)]
    now_leads = restarted(world)
    again = [answered(world, now_leads, each) for each in requests]
    outcome = [each.result if isinstance(each, Replayed) else None for each in again]
    found = machine(world, now_leads).store.keys.entry(b"c")
    return findings(done_twice=found is None or found.value != b"2", differs=outcome != first)


@schedule(settings=REPLICA)
def a_retry_gets_the_stored_refusal(world: World) -> Findings:
    """A retry of a rejected request gets the same rejection, even if it would now succeed."""
    world.boot("A")
    answered(world, "A", SetInvariant(b"acct/", is_prefix=True, minimum=0))
    request = identified(add(b"acct/0", -5))
    first = answered(world, "A", request)
    answered(world, "A", put("acct/0", 100))
    again = answered(world, "B", request)
    refused = isinstance(first, Refused) and first.reason is Reason.INVARIANT
    return findings(not_refused=not refused, done_after_all=replayed_result(again) != first)


def replayed_result(result: Result) -> Result | None:
    """Return the original result of a deduplicated request, or None if it was not deduplicated."""
    return result.result if isinstance(result, Replayed) else None


@schedule(settings=REPLICA)
def a_request_id_is_bound_to_its_content(world: World) -> Findings:
    world.boot("A")
    answered(world, "A", identified(put("k", 1)))
    other = answered(world, "A", identified(put("k", 2)))
    refused = isinstance(other, Refused) and other.reason is Reason.KEY_REUSED
    return findings(answered_for_another=not refused)


@schedule(settings=REPLICA)
def two_copies_in_one_entry_are_one_effect(world: World) -> Findings:
    world.boot("A")
    copies = [Submission(world, "A", identified(add(b"c", 1))) for _ in range(2)]
    world.until(lambda: all(each.outcomes for each in copies))
    outcome = [each.outcomes[0] for each in copies]
    entries = {each.index for each in outcome if isinstance(each, Answer)}
    found = machine(world, "A").store.keys.entry(b"c")
    assert found is not None
    return findings(
        two_entries=len(entries) != 1,
        both_done=found.value != b"1",
        no_replay=not any(isinstance(each.result, Replayed) for each in copies),
    )


@schedule(settings=SHORT)
def an_idempotency_key_lasts_for_its_retention(world: World) -> Findings:
    """An idempotency key deduplicates retries during its retention time, but not afterwards."""
    world.boot("A")
    request = identified(add(b"c", 1))
    answered(world, "A", request)
    world.run(RETENTION_MS / 1000.0 - 1.0)
    early = answered(world, "A", request)
    world.run(2.0)
    late = answered(world, "A", request)
    return findings(
        forgotten_early=not isinstance(early, Replayed), never_forgotten=isinstance(late, Replayed)
    )


@schedule(settings=REPLICA)
def a_request_resolved_as_not_applied_is_rejected(world: World) -> Findings:
    """A request that arrives after its client was told "never applied" must be rejected."""
    world.boot("A")
    asked = answered(world, "A", Resolve(KEY))
    late = answered(world, "B", identified(put("k", 1)))
    burned = isinstance(late, Refused) and late.reason is Reason.ABANDONED
    return findings(
        told_something=asked != Resolved(None),
        burned_but_done=not burned,
        written=machine(world, "A").store.keys.entry(b"k"),
    )


@schedule(settings=SNAPSHOTS)
def a_session_id_is_given_once(world: World) -> Findings:
    """Session IDs are not reused after a restart from a snapshot that contains no sessions."""
    world.boot("A")
    first = answered(world, "A", SessionOpen())
    assert isinstance(first, SessionResult)
    answered(world, "A", SessionClose(first.session_id))
    again = answered(world, restarted(world), SessionOpen())
    assert isinstance(again, SessionResult)
    return findings(given_again=again.session_id <= first.session_id)


@schedule(settings=REPLICA)
def an_idempotency_key_survives_a_failover(world: World) -> Findings:
    """A retry with the same idempotency key is deduplicated after the leader has crashed."""
    world.boot("A")
    world.network.links["A", "B"].delay = (0.2, 0.2)
    request = identified(Put(b"k", b"7"))
    asked = Submission(world, "B", request)
    world.until(lambda: machine(world, "A").store.keys.entry(b"k"))
    world.crash("A")
    world.until(lambda: asked.outcomes and world.leader() in ("B", "C") and machine(world, "C"))
    world.run(1.0)
    again = answered(world, "C", request)
    found = machine(world, "C").store.keys.entry(b"k")
    assert found is not None
    outcome = replayed_result(again)
    return findings(done_twice=found.version != 1, lost=not isinstance(outcome, PutResult))


# -- Mutants


@mutant(deduplication_survives_a_restart, "done-twice")
def retry_record_missing_from_snapshots() -> Patch:
    """Bug: snapshots omit deduplication records, so a retry after a restart is applied twice."""

    def nothing(_: FrozenState) -> Iterator[bytes]:
        yield section(Section.SESSION_OUTCOMES, I64.pack(0))
        yield section(Section.KEY_OUTCOMES, I64.pack(0))

    return replaced(FrozenState, "_outcome_pieces", nothing)


def _record_unless(is_forgotten: type[Result]) -> Patch:
    record = Deduplication.record

    def unless(
        self: Deduplication,
        identity: RequestId,
        request_hash: bytes,
        result: Result,
        **more: object,
    ) -> None:
        if not isinstance(result, is_forgotten):
            record(self, identity, request_hash, result, **more)  # type: ignore[arg-type]  # as given

    return replaced(Deduplication, "record", unless)


@mutant(a_retry_gets_the_stored_refusal, "done-after-all")
def refusal_not_recorded() -> Patch:
    """Bug: rejections are not recorded for deduplication, so a late duplicate may be applied."""
    return _record_unless(Refused)


@mutant(a_request_id_is_bound_to_its_content, "answered-for-another")
def request_id_not_bound_to_its_content() -> Patch:
    """Bug: a different request that reuses a request ID gets the first request's result."""
    find = Deduplication.find

    def of_any(
        self: Deduplication, identity: RequestId, request_hash: bytes, *more: Any
    ) -> Replayed | Refused | None:
        known = self._look_up(identity, *more)
        if known is None or isinstance(known, Refused) or known.result is None:
            return find(self, identity, request_hash, *more)
        return Replayed(known.result, known.revision, known.omitted)

    return replaced(Deduplication, "find", of_any)


@mutant(two_copies_in_one_entry_are_one_effect, "both-done")
def request_ids_of_a_batch_checked_up_front() -> Patch:
    """Bug: two copies of a request in the same log entry are both applied."""
    apply, find, record = StateMachine.apply, Deduplication.find, Deduplication.record
    new: set[RequestId] = set()

    def checks_first(self: StateMachine, index: int, entry: Entry) -> EntryResult | InProgress:
        new.clear()
        for each in entry.commands:
            identity = each.identity if isinstance(each, Request) else None
            if identity is not None and _outcome(self._deduplication, identity) is None:
                new.add(identity)
        return apply(self, index, entry)

    def finds(
        self: Deduplication, identity: RequestId, request_hash: bytes, *more: Any
    ) -> Replayed | Refused | None:
        known = find(self, identity, request_hash, *more)
        return None if identity in new else known

    def records(
        self: Deduplication,
        identity: RequestId,
        request_hash: bytes,
        result: Result,
        **more: object,
    ) -> None:
        if _outcome(self, identity) is None:
            record(self, identity, request_hash, result, **more)  # type: ignore[arg-type]  # as given

    return together(
        replaced(StateMachine, "apply", checks_first),
        replaced(Deduplication, "find", finds),
        replaced(Deduplication, "record", records),
    )


def _outcome(identities: Deduplication, identity: RequestId) -> object:
    if isinstance(identity, KeyRequestId):
        return identities.outcomes.of_key(identity.key)
    return identities.outcomes.of_sequence(identity.session_id, identity.sequence)


@mutant(an_idempotency_key_lasts_for_its_retention, "forgotten-early")
def key_evicted_before_its_retention() -> Patch:
    """Bug: idempotency keys are forgotten after a tenth of their retention time."""
    age_out = Deduplication.age_out

    def early(self: Deduplication, now_ms: int, limits: ApplyLimits, commands: int) -> None:
        limits = replace(limits, key_retention_ms=limits.key_retention_ms // 10)
        age_out(self, now_ms, limits, commands)

    return replaced(Deduplication, "age_out", early)


@mutant(a_request_resolved_as_not_applied_is_rejected, "burned-but-done")
def resolve_does_not_burn() -> Patch:
    """Bug: a request that was reported as never applied is still applied if it arrives late."""
    resolve = Deduplication.resolve

    def only_reads(
        self: Deduplication, identity: RequestId, now_ms: int, limits: ApplyLimits, user_id: int
    ) -> Resolved | Refused:
        if _outcome(self, identity) is None:
            return Resolved(None)
        return resolve(self, identity, now_ms, limits, user_id)

    return replaced(Deduplication, "resolve", only_reads)


@mutant(a_session_id_is_given_once, "given-again")
def session_id_reused_after_restart() -> Patch:
    """Bug: after a restart, session IDs continue from the highest open session."""
    machine = StateLoading.machine

    def of_the_open(self: StateLoading) -> StateMachine:
        loaded = machine(self)
        sessions = loaded._deduplication.sessions  # noqa: SLF001 - the bug is injected here
        sessions.next_id = 1 + max(sessions.table.between(0, None), default=0)
        return loaded

    return replaced(StateLoading, "machine", of_the_open)
