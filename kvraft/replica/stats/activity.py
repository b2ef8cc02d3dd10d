"""The recent request rates and commit latency of the whole cluster, as the console draws them.

Each member includes its own activity in its status reports, so any node can show the cluster's.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

HISTORY_SAMPLES = 180
"""Number of samples that a node keeps. It takes one with each status report, once per second."""
CURRENT_S = 2.5
"""Time for which a member's last reported activity is reused if its next report is late."""


class Activity(NamedTuple):
    """The work of one node during a period."""

    seconds: float = 0.0
    """The length of the period, by that node's clock."""
    requests: int = 0
    errors: int = 0
    commits: int = 0
    """The number of log entries that the node committed as the leader."""
    commit_seconds: float = 0.0
    """The total latency of those commits."""

    def plus(self, other: Activity) -> Activity:
        return Activity._make(a + b for a, b in zip(self, other, strict=True))

    def minus(self, other: Activity) -> Activity:
        return Activity._make(a - b for a, b in zip(self, other, strict=True))


class Sample(NamedTuple):
    """The activity of all members during about one second."""

    at: float
    requests_per_s: float
    errors_per_s: float
    commit_ms: float | None
    """The mean commit latency; None if nothing was committed."""
    missing: tuple[str, ...]
    """The members that are not included, because they reported no activity."""


class _Received(NamedTuple):
    at: float
    activity: Activity


class ClusterActivity:
    """Combines this node's activity with the activity that its peers report."""

    def __init__(self, name: str, totals: Callable[[], Activity]) -> None:
        """`totals` returns this node's counters since its start, with the time in `seconds`."""
        self._name, self._totals = name, totals
        self._counted: Activity | None = None
        self._received: dict[str, _Received] = {}
        self._unsampled: set[str] = set()
        """The members whose activity has arrived since the last sample."""
        self.history: deque[Sample] = deque(maxlen=HISTORY_SAMPLES)

    def measure(self, now: float) -> Activity:
        """Record and return this node's activity since the last call."""
        before, self._counted = self._counted, self._totals()
        own = self._counted.minus(before or self._counted)
        self.take(self._name, own, now)
        return own

    def take(self, member: str, activity: Activity, now: float) -> None:
        """Record a member's activity. Several reports between two samples are added up."""
        if member in self._unsampled:
            activity = activity.plus(self._received[member].activity)
        if activity.seconds > 0:
            self._received[member] = _Received(now, activity)
            self._unsampled.add(member)

    def sample(self, members: Iterable[str], now: float) -> None:
        """Add the current activity of the given members to the history."""
        names, self._unsampled = set(members), set()
        self._received = {
            name: each
            for name, each in self._received.items()
            if name in names and now - each.at <= CURRENT_S
        }
        known = [each.activity for each in self._received.values()]
        if not known:  # this node has just started
            return
        commits = sum(each.commits for each in known)
        self.history.append(
            Sample(
                now,
                sum(each.requests / each.seconds for each in known),
                sum(each.errors / each.seconds for each in known),
                1000 * sum(each.commit_seconds for each in known) / commits if commits else None,
                tuple(sorted(names - self._received.keys())),
            )
        )
