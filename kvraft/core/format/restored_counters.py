"""The values at which a restored cluster's revisions, fencing tokens and IDs continue.

A backup knows nothing of the other clusters that were restored from it, or from later backups. Only
the time orders them. A restored counter therefore starts at the microseconds since `EPOCH_UNIX_MS`.
No cluster issues a million numbers per second, so the clock stays ahead of all earlier clusters.

A counter that already exceeds the clock advances by `REVISION_LEAP` instead. No counter may get
both: the leap would put it 72 minutes ahead of the clock, where the next restore would not pass it.
"""

from kvraft.core.format.limits import REVISION_LEAP
from kvraft.core.format.versions import DATED_RESTORES_SINCE

EPOCH_UNIX_MS = 1_735_689_600_000
"""The start of the year 2025 in UTC."""
PLAUSIBLE_COUNTS = range(256 * REVISION_LEAP, 10**15)
"""The counts of a clock that may be right, from January 2025 to September 2056. They exceed the
leaps of earlier releases, and have at most 15 digits, which even a float shows exactly.
"""
COUNTS_PER_LEASE_ID = 4
"""Lease IDs follow the clock more slowly, to stay below 2^48. Higher IDs are left to clients."""
LEASE_ID_SPREAD = 1 << 40
"""A client that chooses a high lease ID can move the counter past the clock. The cluster ID then
selects an offset below this number, so that two restored clusters still issue different IDs.
"""


def clock_count(unix_ms: int) -> int:
    """Return the value that a restore at this wall-clock time gives to a counter."""
    return (unix_ms - EPOCH_UNIX_MS) * 1_000


def waits_for_bootstrap(version: int) -> bool:
    """Return whether a backup's counters stay unchanged until its new cluster is bootstrapped.

    An older backup gets the leap when it is loaded, because older nodes may restore it too. Its
    counters never came from a clock, so they are still far below the clock's count.
    """
    return version >= DATED_RESTORES_SINCE


def continued(counter: int, count: int, leap: int) -> int:
    """Return a counter's first value in a restored cluster, for a clock's count or for 0."""
    return count if count > counter else counter + leap
