"""Records when each key had each value and each lock had each holder, in simulated time.

A change counts from the moment at which the first node applied it. No response can report the
change earlier, and every linearizable read that is sent later must reflect it.
"""

from collections import defaultdict
from dataclasses import dataclass
from math import inf

from kvraft.core.format.results import LockRequestState
from kvraft_chaos.simulation.cluster.applied_log import AppliedEntry


@dataclass(slots=True)
class Version:
    """A value of a key, or None for its absence, with the time at which it was replaced."""

    value: bytes | None
    previous: bytes | None = None
    until: float = inf


class Timeline:
    """The facts with which the scenario compares the results of calls."""

    def __init__(self) -> None:
        self.versions: defaultdict[bytes, list[Version]] = defaultdict(lambda: [Version(None)])
        self.holders: dict[int, bytes] = {}
        """The owner of each fencing token that is held now."""
        self.owners: dict[int, bytes] = {}
        """The owner of each fencing token that was ever granted."""

    def on_applied(self, applied: AppliedEntry) -> None:
        """Record the changes of a log entry."""
        for change in applied.changes:
            for key, record, _, _ in change.events:
                last, value = self.versions[key][-1], None if record is None else record[0]
                last.until = applied.time
                self.versions[key].append(Version(value, last.value))
        for lock in applied.lock_changes:
            for token in lock.tokens:
                if lock.kind is LockRequestState.GRANTED:
                    self.holders[token] = self.owners[token] = lock.owner
                else:
                    self.holders.pop(token, None)

    def value(self, key: bytes) -> bytes | None:
        """Return the current value of a key."""
        return self.versions[key][-1].value

    def values_since(self, key: bytes, time: float) -> list[bytes | None]:
        """Return the values that a key has had between `time` and now."""
        return [each.value for each in self.versions[key] if each.until >= time]

    def writes(self, key: bytes, suffix: bytes) -> list[Version]:
        """Return the versions of a key whose values end in `suffix`."""
        return [each for each in self.versions[key] if (each.value or b"").endswith(suffix)]
