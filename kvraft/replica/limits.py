"""Limits of the replica. Their docstrings are the source of the reference page on limits."""

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class ReplicaLimits:
    """Queue sizes, batch sizes and intervals of a node."""

    batch_commands: int = 256
    """Maximum number of commands in one log entry. Larger batches gave no measurable gain."""
    batch_bytes: int = 1 << 20
    """Maximum size of a batch of commands. A larger command gets a log entry of its own."""
    batch_cost: int = 256
    """Maximum estimated cost of a log entry, where a put costs 1. It keeps applying under 50 ms."""
    wide_cost: int = 256
    """Estimated cost of a command that may touch 10,000 keys, such as a range delete (23 ms). Such
    a command fills a log entry.
    """
    entries_in_flight: int = 1
    """Maximum number of uncommitted log entries; one more is allowed after an entry with a single
    command. Commands that arrive meanwhile are batched. A value of 2 halved the batch size and cut
    throughput by a third, because each entry has a fixed CPU cost on every node.
    """
    gather_ms: int = 20
    """Time that keepalives, and requests for a lock that is held, wait to share a log entry with
    other commands. An entry costs as much as a dozen keepalives, so without this delay thousands of
    evenly spread keepalives would be expensive.
    """
    queue_wait_ms: int = 300
    """Maximum expected wait in the leader's command queue. Beyond it, new commands fail at once
    with OVERLOAD. The value is long enough to fill several entries, and far below client timeouts.
    """
    queue_burst: int = 4_096
    """Number of commands that may queue regardless of the expected wait, if the leader's queue was
    empty within the last `queue_wait_ms`. It equals the window of one pipeline stream.
    """
    command_ms: float = 0.2
    """Initial estimate of the time per queued command, used until the leader has measured it."""
    queue_commands: int = 20_000
    """Maximum number of commands in the leader's queue, however fast the queue drains."""
    queue_bytes: int = 64 << 20
    """Maximum total size of the commands in the leader's queue. Lower on nodes with little
    memory.
    """
    queue_spare_commands: int = 5_000
    """Extra queue slots for keepalives, lock releases and similar commands when the queue is
    full.
    """
    queue_spare_bytes: int = 4 << 20
    """Extra queue bytes for keepalives, lock releases and similar commands when the queue is
    full.
    """
    laggard_bytes: int = 4 << 20
    """Follower lag at which the leader starts to throttle writes. A smaller lag can be normal on a
    high-latency link.
    """
    laggard_wait_ms: int = 1_000
    """Maximum delay of a write's response while writes are throttled for a lagging follower. Beyond
    it, writes fail with OVERLOAD. Clients that await each response stay below 600 ms.
    """
    retry_ms: int = 100
    """Retry delay suggested to clients when there is no quorum, or when writes are throttled."""
    retry_soon_ms: int = 20
    """Retry delay suggested to clients within `soon_ms` of losing the leader. If the leader's
    process exits, a new leader is elected in 30 to 50 ms (measured).
    """
    soon_ms: int = 300
    """Time after losing the leader during which a node expects a fast election. If it takes longer,
    the old leader is probably unreachable, and an election timeout must pass first.
    """
    forwarded: int = 10_000
    """Maximum number of unanswered commands that a follower has forwarded to the leader."""
    deposed_ms: int = 500
    """Time that a follower waits for a former leader's responses before it reports UNKNOWN."""
    small_answer_bytes: int = 512
    """Responses to forwarded commands up to this size are sent without flow control. A peer
    connection can buffer 10,000 of them.
    """
    readers: int = 50_000
    """Maximum number of linearizable reads that wait for a ReadIndex round on a node."""
    tick_max_ms: int = 10_000
    """Maximum interval between log entries while a lease or lock request can expire. It bounds the
    cluster time that is lost in a failover, and thus the delay of an expiry.
    """
    snapshot_log_bytes: int = 16 << 20
    """Log growth that triggers a snapshot, or half the state size if that is larger. It bounds
    memory use and restart time, and keeps write amplification below three.
    """
    snapshot_slice_ms: float = 1.0
    """Time spent encoding a snapshot or a state hash before the node yields to the event loop."""
    slice_pause: float = 2.0
    """Pause after each slice of snapshot or hash work, as a multiple of the slice's duration. A
    write takes about ten event loop iterations, and without pauses each would include a slice.
    """
    snapshot_askers: int = 64
    """Maximum number of backup requests that wait for a snapshot. The `backups` limit is lower."""
    snapshot_backlog_bytes: int = 4 << 20
    """Maximum amount of snapshot data that is encoded but not yet written to disk."""
    entry_overhead_bytes: int = 200
    """Bytes added to each log entry's payload when measuring log growth for the next snapshot."""
    free_disk_bytes: int = 256 << 20
    """Free disk space below which the leader rejects commands that add data."""
    bootstrap_wait_ms: int = 1_000
    """Time that the first leader waits for the disk IDs of all members before it bootstraps the
    cluster. A member that connects later counts only after its disk ID is committed.
    """
    join_retry_ms: int = 500
    """Minimum interval between two proposals of the same member's join request."""
    upgrade_pause_ms: int = 1_000
    """Interval at which the leader checks whether all members support a newer version."""
    hash_wait_ms: int = 10_000
    """Maximum time that `kvraft hash` waits for the hashes of the other nodes."""
    hash_requests: int = 64
    """Maximum number of concurrent `kvraft hash` requests on a node. Each writes a log entry."""
    hash_views: int = 3
    """Maximum number of state hashes that a node computes at once. Each holds a view of the
    state.
    """
    watches: int = 10_000
    """Maximum number of watches on a node. Each can hold one message: 1.25 GB if all clients
    stall.
    """
    watch_message_bytes: int = 128 << 10
    """Maximum size of the events in one watch message. A larger event gets a message of its own."""
    watch_buffer_revisions: int = 4_096
    """Maximum revisions buffered for the watches of one key range. Slower watches read the
    history.
    """
    watch_buffer_bytes: int = 4 << 20
    """Maximum bytes buffered for the watches of one key range. Encoding the events doubles this."""
    watch_total_bytes: int = 64 << 20
    """Maximum bytes buffered for all watches of a node. Lower on nodes with little memory."""
    watch_slice_revisions: int = 256
    """Maximum revisions of history that a watch reads per event loop iteration (under 1 ms)."""
    watch_slice_events: int = 1_000
    """Maximum events of history that a watch reads per event loop iteration (4 ms). Revisions are
    read whole, so one large revision can exceed the limit.
    """
    watch_wakes: int = 32
    """Maximum number of watches woken per event loop iteration. Each takes about 0.1 ms to send."""
    watch_pause_ms: float = 1.0
    """Pause between rounds of watch messages, per watch notified in the last round. It limits watch
    delivery to a tenth of the event loop's time.
    """
    watch_gather_ms: float = 200.0
    """Maximum pause between rounds of watch messages, however many watches there are."""
    watch_leaderless_ms: int = 3_000
    """Time without a leader after which a node closes its watches and waiting lock streams, so that
    clients try another node.
    """
    lock_streams: int = 10_000
    """Maximum number of Acquire streams on a node. A request for a free lock is always accepted."""
    lock_wakes: int = 32
    """Maximum number of Acquire streams woken per event loop iteration. Each takes about 0.1 ms."""
    lock_position_ms: int = 1_000
    """Minimum interval between updates of a waiting lock request's queue position."""
    lock_pause_ms: float = 1.0
    """Interval between queue position updates, per open Acquire stream. It limits the updates to a
    tenth of the event loop's time.
    """
    lock_grace_ms: int = 1_000
    """Time that a client has to resume a broken Acquire stream before its lock request is
    released.
    """
    lock_retry_ms: int = 500
    """Delay before a node retries a failed keepalive or release that it sent for its Acquire
    streams. It is about the duration of an election.
    """


LOG_TAIL_BYTES = 16 << 20
"""Amount of log retained after a snapshot, so that a slow follower can catch up without a snapshot.
After a restart, this log is also held in memory until new entries arrive.
"""
LOG_TAIL_SHARE = 64
"""The retained log is limited to 1/64 of the memory limit. Small entries use five times their size
in memory.
"""
QUEUE_SHARE = 32
"""The command queue and the watch buffers are each limited to 1/32 of the memory limit."""
QUEUE_LEAST_BYTES = 4 << 20
"""Lower bound for the queue's size limit, so that two requests of the maximum size fit."""


def log_tail_bytes(allowed: int) -> int:
    """Return the bytes of log to retain, given a memory limit of `allowed` (0 if unknown)."""
    return min(LOG_TAIL_BYTES, allowed // LOG_TAIL_SHARE) if allowed else LOG_TAIL_BYTES


def limits_within(allowed: int) -> ReplicaLimits:
    """Return the replica's limits, scaled to a memory limit of `allowed` bytes (0 if unknown)."""
    limits = ReplicaLimits()
    if not allowed:
        return limits
    most = max(allowed // QUEUE_SHARE, QUEUE_LEAST_BYTES)
    return replace(
        limits,
        queue_bytes=min(limits.queue_bytes, most),
        watch_total_bytes=min(limits.watch_total_bytes, most),
    )
