"""Compares every applied entry and every read with the reference model, `kvraft_sim.model`."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import zip_longest

from kvraft.core.format.results import KeyValue, LockRequestState
from kvraft.core.tables.history import Revision
from kvraft.core.view import StoreView
from kvraft_sim.cluster.applied_log import AppliedEntry, AppliedLog
from kvraft_sim.model.store import Model, without_messages

ALL = 1 << 20
"""A page size that is large enough to list all keys or leases of a run."""


@dataclass(slots=True)
class ModelChecks:
    """Applies each log entry to the reference model of the store. It must be the first listener for
    applied entries, because the other listeners read the updated model.
    """

    applied_log: AppliedLog
    model: Model = field(default_factory=Model)
    granted: dict[bytes, tuple[int, ...]] = field(default_factory=dict)
    """The fencing tokens of every granted lock request, by idempotency key."""

    @property
    def changes(self) -> Sequence[Revision]:
        """All key changes, oldest first."""
        return self.model.history

    @property
    def newest(self) -> int:
        """The newest revision that changed a key, or 0 if no key has changed."""
        return self.changes[-1].revision if self.changes else 0

    def on_applied(self, applied: AppliedEntry) -> None:
        """Compare an entry's results and changes with those of the reference model."""
        model, commands = self.model, applied.entry.commands
        expected = model.apply(applied.index, applied.entry)
        actual = map(without_messages, applied.results)
        for kind, ours, models in (
            (
                "wrong-result",
                zip(commands, actual, strict=True),
                zip(commands, expected, strict=True),
            ),
            ("wrong-revision", applied.revisions, model.revisions),
            ("wrong-events", applied.changes, model.changes),
            ("wrong-lock-changes", applied.lock_changes, model.lock_changes),
        ):
            self._compare(kind, f"entry {applied.index}", list(ours), list(models))
        for change in model.lock_changes:
            if change.kind is LockRequestState.GRANTED:
                self.granted[change.key] = change.tokens

    def check_read(self, key: bytes, revision: int, seen: KeyValue | None) -> None:
        """Check a value that a client read against the reference model at the same revision."""
        stood = self.model.entries_at(revision).get(key)
        if seen != stood:
            detail = f"{key!r} at revision {revision}: {seen} was read, {stood} stood"
            self.applied_log.report("wrong-read", detail)

    def check_forgotten(self, revision: int) -> None:
        """Check that a revision which the server reported as compacted really is compacted."""
        oldest = self.model.compacted
        if revision >= oldest:
            detail = f"revision {revision} is gone, all from {oldest} on are kept"
            self.applied_log.report("history-lost", detail)

    def check_tokens(self, key: bytes, tokens: tuple[int, ...]) -> None:
        """Check that the fencing tokens returned to a client match the grant in the log."""
        if self.granted.get(key) != tokens:
            detail = f"{key!r}: a client was told {tokens}, the log has {self.granted.get(key)}"
            self.applied_log.report("wrong-tokens", detail)

    def check_state(self, state: StoreView) -> None:
        """Compare the store's final state with the reference model, to detect incorrect changes
        that produced no watch event.
        """
        model = self.model
        entries = state.keys.page(b"", None, limit=ALL, max_bytes=1 << 40).entries
        leases = [each.lease_id for each in state.list_leases(0, ALL)[0]]
        for what, ours, models in (
            ("keys", list(entries), [model.entries[key] for key in sorted(model.entries)]),
            ("leases", leases, sorted(model.leases)),
            ("places", [len(state.locks)], [len(model.lock_requests)]),
            ("sessions", [len(state.sessions)], [len(model.identities.sessions)]),
            ("compaction floor", [state.history.floor], [model.floor]),
            ("oldest revision", [state.history.compacted_revision], [model.compacted]),
        ):
            self._compare("wrong-state", what, ours, models)

    def _compare(
        self, kind: str, what: str, ours: Sequence[object], models: Sequence[object]
    ) -> None:
        """Report the first difference between the store and its model."""
        if ours != models:
            pairs = zip_longest(ours, models, fillvalue="nothing more")
            mine, right = next(pair for pair in pairs if pair[0] != pair[1])
            self.applied_log.report(kind, f"{what}: the store has {mine}, the model {right}")
