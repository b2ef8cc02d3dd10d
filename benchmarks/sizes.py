"""Benchmark sizes for a full run, and for a quick test of the benchmarks themselves."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Sizes:
    """The counts and durations that the benchmarks use."""

    starts: int = 7
    kills: int = 20
    silences: int = 5
    settle_s: float = 1.0
    """Seconds of normal writes between two leader failures."""
    outage_clients: int = 250
    """Number of clients in one process during an outage."""
    outage_s: float = 5.0
    """Seconds of an outage before its cost is measured, or before the nodes restart."""
    keys: int = 100_000
    overwrites: int = 1_000_000
    restarts: int = 3
    snapshot_keys: tuple[int, ...] = (100_000, 2_000_000)
    snapshots: int = 3
    quiet_s: float = 5.0
    """Seconds of writes without a snapshot, as a baseline for the machine's own pauses."""
    callers: tuple[int, ...] = (1, 16, 64)
    writes_s: float = 5.0
    rounds: int = 5
    """Number of interleaved rounds in comparisons with other stores."""
    access_s: float = 1.0
    access_rounds: int = 40
    """The rounds are many and short, because the machine's speed drifts by more than the cost."""
    case_s: float = 1.5
    """Seconds for which each store runs each benchmark case in each round."""
    case_warm_s: float = 0.3
    case_callers: int = 256
    """Benchmark cases with more callers than this limit are skipped."""
    case_processes: int = 16
    """Maximum number of client processes in a benchmark case."""
    case_range_callers: int = 64
    """Maximum number of callers that read large ranges in a benchmark case."""
    case_names: tuple[str, ...] = ("",)
    """Only benchmark cases whose names contain one of these texts are run."""
    round_trips_ms: tuple[int, ...] = (0, 2, 20, 50)
    hot_s: float = 3.0
    locks_s: float = 2.5
    lock_waiters: int = 64
    """Number of callers that compete for one lock."""
    watchers: tuple[tuple[int, int], ...] = ((1_000, 50), (20, 1_000))
    """Watch scenarios, as pairs of the number of watchers and the writes per second."""
    watch_s: float = 20.0
    overload_s: float = 5.0
    overload_callers: tuple[int, ...] = (256, 512, 1_024)
    """Caller counts that are tried in order to find the cluster's peak rate."""
    overload_leases: int = 200
    mixed_s: float = 20.0
    mixed_watches: int = 1_000
    checks: int = 20
    """Number of histories of each kind in the checker benchmark."""
    checked_operations: int = 1_000
    checked_keys: int = 100
    scale_rounds: int = 3
    scale_s: float = 2.0
    """Duration of one round of the `scale` benchmark."""
    scale_keys: tuple[int, ...] = (10_000, 100_000, 500_000, 2_000_000)
    scale_values: tuple[int, ...] = (16, 256, 4 << 10, 64 << 10, 1 << 20)
    leases: int = 20_000
    leases_ttl_s: float = 30.0
    leases_periods: int = 2
    """Number of lease renewal periods to measure. Each period is a third of the TTL."""


def positive(text: str) -> int:
    """Parse a count from the command line. Raises ValueError unless it is at least 1."""
    if (count := int(text)) < 1:
        raise ValueError(text)
    return count


FULL = Sizes()
QUICK = Sizes(
    starts=1,
    kills=1,
    silences=1,
    settle_s=0.1,
    outage_clients=2,
    outage_s=0.2,
    keys=500,
    overwrites=1_000,
    restarts=1,
    snapshot_keys=(1_000,),
    snapshots=1,
    quiet_s=0.1,
    callers=(1, 16),
    writes_s=0.1,
    rounds=1,
    access_s=0.1,
    access_rounds=1,
    case_s=0.1,
    case_warm_s=0.05,
    case_callers=64,
    case_processes=2,
    case_range_callers=2,
    round_trips_ms=(2,),
    hot_s=0.1,
    locks_s=0.2,
    lock_waiters=8,
    watchers=((20, 20),),
    watch_s=0.5,
    overload_s=0.2,
    overload_callers=(256,),
    overload_leases=20,
    mixed_s=0.6,
    mixed_watches=20,
    checks=1,
    checked_operations=100,
    checked_keys=2,
    scale_rounds=1,
    scale_s=0.1,
    scale_keys=(1_000,),
    scale_values=(64 << 10,),
    leases=50,
    leases_ttl_s=3.0,
    leases_periods=1,
)
"""Tiny sizes that only test whether the benchmarks run. Their results are meaningless."""
