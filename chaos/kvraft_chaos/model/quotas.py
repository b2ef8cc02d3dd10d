"""The reference model of quotas. It recomputes their usage whenever a command needs it."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from kvraft.core.access_commands import SetQuota
from kvraft.core.commands import Reason
from kvraft.core.limits import QUOTA_COUNTED_KEYS, QUOTAS, ApplyLimits
from kvraft.core.results import KeyValue
from kvraft_chaos.model.values import Refusal

Entries = Mapping[bytes, KeyValue]


def use_of(prefix: bytes, entries: Entries, end: bytes | None = None) -> tuple[int, int]:
    """Return the number and size of the keys under a prefix that are below `end`."""
    keys = [key for key in entries if key.startswith(prefix) and (end is None or key < end)]
    return len(keys), sum(len(key + entries[key].value) for key in keys)


@dataclass(slots=True)
class Quotas:
    """All quotas, by prefix."""

    limits: dict[bytes, SetQuota] = field(default_factory=dict)
    uncounted: dict[bytes, bytes] = field(default_factory=dict)
    """For each new quota, the key from which the sizes of older keys do not count yet."""

    def set(self, command: SetQuota, entries: Entries, limits: ApplyLimits) -> None:
        """Set, change or remove a quota."""
        prefix = command.prefix
        if (command.max_keys, command.max_bytes) == (None, None):
            self.limits.pop(prefix, None)
            self.uncounted.pop(prefix, None)
            return
        if prefix not in self.limits:
            lengths = {len(each) for each in (prefix, *self.limits)}
            if len(self.limits) >= QUOTAS or len(lengths) > limits.prefix_lengths:
                raise Refusal(Reason.ACCESS_LIMIT)
            if any(key.startswith(prefix) for key in entries):
                self.uncounted[prefix] = prefix
        self.limits[prefix] = command

    def count(self, entries: Entries) -> None:
        """Measure some of the uncounted keys, at the end of a log entry."""
        left = QUOTA_COUNTED_KEYS
        for prefix, start in sorted(self.uncounted.items()):
            if left <= 0:
                return
            keys = sorted(key for key in entries if key.startswith(prefix) and key >= start)
            if len(keys) > left:
                self.uncounted[prefix] = keys[left]
            else:
                del self.uncounted[prefix]
            left -= len(keys)

    def known_use(self, prefix: bytes, entries: Entries) -> tuple[int, int]:
        """Return the number of keys under a prefix, and the size of those that are counted."""
        return use_of(prefix, entries)[0], use_of(prefix, entries, self.uncounted.get(prefix))[1]

    def check(self, before: Entries, after: Entries) -> None:
        """Reject a change that raises a use above its limit."""
        for prefix, quota in self.limits.items():
            uses = self.known_use(prefix, before), use_of(prefix, before), use_of(prefix, after)
            for limit, known, old, new in zip(
                (quota.max_keys, quota.max_bytes), *uses, strict=True
            ):
                if limit is not None and new > old and known + new - old > limit:
                    raise Refusal(Reason.QUOTA_EXCEEDED)
