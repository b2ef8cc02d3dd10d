"""Compares the store with its model (`kvraft_chaos.model`): every applied entry, and every read."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import zip_longest

from kvraft.core.history import Revision
from kvraft.core.machine import StateMachine
from kvraft.core.results import KeyValue, LockRequestState
from kvraft_chaos.model.store import Model, without_messages
from kvraft_chaos.simulation.applied_log import AppliedEntry, AppliedLog

ALL = 1 << 20
"""More of anything than a run has."""


@dataclass(slots=True)
class ModelWatch:
    """Applies the log to a model too; the first listener, because others look at the model."""

    applied_log: AppliedLog
    model: Model = field(default_factory=Model)
    granted: dict[bytes, tuple[int, ...]] = field(default_factory=dict)
    """The tokens of all acquisitions that were ever granted, by key."""

    @property
    def changes(self) -> Sequence[Revision]:
        """All changes of keys, the oldest first."""
        return self.model.history

    @property
    def newest(self) -> int:
        """The newest revision that changed keys; 0: none did."""
        return self.changes[-1].revision if self.changes else 0

    def on_applied(self, applied: AppliedEntry) -> None:
        """Compare everything that an entry told and changed."""
        model, commands = self.model, applied.entry.commands
        told = model.apply(applied.index, applied.entry)
        came = map(without_messages, applied.results)
        for kind, ours, models in (
            ("wrong-result", zip(commands, came, strict=True), zip(commands, told, strict=True)),
            ("wrong-revision", applied.revisions, model.revisions),
            ("wrong-events", applied.changes, model.changes),
            ("wrong-lock-changes", applied.lock_changes, model.lock_changes),
        ):
            self._compare(kind, f"entry {applied.index}", list(ours), list(models))
        for change in model.lock_changes:
            if change.kind is LockRequestState.GRANTED:
                self.granted[change.key] = change.tokens

    def check_read(self, key: bytes, revision: int, seen: KeyValue | None) -> None:
        """Check what a client has read of a revision."""
        stood = self.model.entries_at(revision).get(key)
        if seen != stood:
            detail = f"{key!r} at revision {revision}: {seen} was read, {stood} stood"
            self.applied_log.report("wrong-read", detail)

    def check_forgotten(self, revision: int) -> None:
        """Check a refusal to go back to a revision because it is no longer kept."""
        oldest = self.model.compacted
        if revision >= oldest:
            detail = f"revision {revision} is gone, all from {oldest} on are kept"
            self.applied_log.report("history-lost", detail)

    def check_tokens(self, key: bytes, tokens: tuple[int, ...]) -> None:
        """Check the tokens with which a client was told that it holds its locks."""
        if self.granted.get(key) != tokens:
            detail = f"{key!r}: a client was told {tokens}, the log has {self.granted.get(key)}"
            self.applied_log.report("wrong-tokens", detail)

    def check_state(self, machine: StateMachine) -> None:
        """Compare what exists at the end, in case something changed without a trace."""
        model = self.model
        entries = machine.page(b"", None, limit=ALL, max_bytes=1 << 40).entries
        leases = [each.lease_id for each in machine.list_leases(0, ALL)[0]]
        for what, ours, models in (
            ("keys", list(entries), [model.entries[key] for key in sorted(model.entries)]),
            ("leases", leases, sorted(model.leases)),
            ("places", [machine.place_count], [len(model.places)]),
            ("sessions", [machine.session_count], [len(model.identities.sessions)]),
            ("oldest revision", [machine.compacted_revision], [model.compacted]),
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
