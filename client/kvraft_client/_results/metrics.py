"""A client's own counters."""

from dataclasses import dataclass


@dataclass(slots=True)
class Metrics:
    """Counters of one client since its creation. Returned by `kv.metrics()`.

    Attributes:
        calls: Calls started, including background calls such as lease renewals.
        attempts: Requests sent, including retries.
        retried_unknown: Attempts with an unknown outcome that were retried with the same request
            ID.
        replayed: Responses that the store replayed because it had already processed the request.
        unknown: Calls that raised `OutcomeUnknown`.
        mutations: Writes, transactions and other mutations that succeeded.
        mutation_s: Total latency of those mutations in seconds, including retries.
        conflicts: Conflicts in `modify` and `run_transaction`.
        queued: Attempts of `modify` that queued for a contended key.
        waited_s: Total seconds spent backing off and queueing.
        locks: Locks acquired.
        locks_lost: Locks lost before they were released.
        lock_wait_s: Total seconds spent waiting for locks, including unsuccessful waits.
        sessions: Sessions opened.
        watch_resumes: Attempts to resume a watch after a failure.
    """

    calls: int = 0
    attempts: int = 0
    retried_unknown: int = 0
    replayed: int = 0
    unknown: int = 0
    mutations: int = 0
    mutation_s: float = 0.0
    conflicts: int = 0
    queued: int = 0
    waited_s: float = 0.0
    locks: int = 0
    locks_lost: int = 0
    lock_wait_s: float = 0.0
    sessions: int = 0
    watch_resumes: int = 0
