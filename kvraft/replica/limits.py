"""Limits of one node's behaviour, each with its unit and reason."""

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class ReplicaLimits:
    """Limits and periods of the replica."""

    batch_commands: int = 256
    """Most commands in one log entry. Beyond it the cost of an entry no longer matters
    (measured)."""
    batch_bytes: int = 1 << 20
    """Most bytes in one entry; a larger command still goes alone (request limit 1.5 MiB)."""
    batch_cost: int = 256
    """Most estimated cost of one entry, in ordinary commands; keeps `apply` under 50 ms."""
    wide_cost: int = 256
    """Estimated cost of a command that may touch 10,000 keys (a range delete: 23 ms); one fills an
    entry."""
    entries_in_flight: int = 1
    """Entries in flight; one more while the last one has a single command. What arrives meanwhile
    shares the next entry. With 2, entries held half as many commands and throughput fell by a
    third: an entry costs processor time on every node, whatever it holds."""
    gather_ms: int = 20
    """Time for which a command that is not urgent waits for others to share its entry, if nothing
    else is queued. Keepalives come seconds early, and an Acquire of a lock that is held waits
    anyway. An entry costs as much as a dozen of them, and thousands of evenly spread renewals would
    have one each."""
    queue_wait_ms: int = 300
    """Longest expected wait in the queue. Beyond it new work is refused at once (OVERLOAD,
    NOT_APPLIED). Enough for several entries, so that none goes half empty, and far below a client's
    patience."""
    queue_burst: int = 4_096
    """Commands accepted in a burst, if the queue was empty less than `queue_wait_ms` ago: as many
    as one stream may have unanswered."""
    command_ms: float = 0.2
    """Assumed time per command until some were measured: about a put, on one core."""
    queue_commands: int = 20_000
    """Most queued commands, however fast they leave: bounds memory."""
    queue_bytes: int = 64 << 20
    """Most queued bytes."""
    queue_spare_commands: int = 5_000
    """Additional commands, only for those that keep something alive or release it."""
    queue_spare_bytes: int = 4 << 20
    """Additional bytes for the same commands, which are small."""
    laggard_bytes: int = 4 << 20
    """Writers are slowed only for a follower that has come to lack this much: less can be on its
    way over a long link."""
    laggard_wait_ms: int = 1_000
    """Longest wait of a write's answer for such a follower. Beyond it writes are refused (OVERLOAD,
    NOT_APPLIED); callers that wait for their answers stay below twice `queue_wait_ms`."""
    retry_ms: int = 100
    """Pause that a caller is asked for without a quorum."""
    retry_soon_ms: int = 20
    """The same pause if the leader was lost less than `soon_ms` ago. When its process ends, another
    leads after 30 to 50 ms (measured), and callers should not sleep through that."""
    soon_ms: int = 300
    """Time after the loss of a leader in which a new one is expected soon. Later, the leader has
    not ended but fallen silent, and election timeouts decide."""
    forwarded: int = 10_000
    """Most forwarded requests that the leader has not answered."""
    deposed_ms: int = 500
    """Time for a former leader to answer what was forwarded to it; it answers at once if it can."""
    small_answer_bytes: int = 512
    """Size up to which answers to forwarded commands are sent without waiting for room: a link
    holds 10,000 of them."""
    readers: int = 50_000
    """Most reads waiting for a barrier."""
    tick_max_ms: int = 10_000
    """Longest pause between stamps while something timed exists (the published lateness bound)."""
    snapshot_log_bytes: int = 16 << 20
    """Log since the last snapshot that makes the next one due (or half the state, if that is more).
    Bounds memory and restart time, and keeps write amplification under three."""
    snapshot_slice_ms: float = 1.0
    """Time for a snapshot or a hash in one turn of the loop: no request waits longer for it."""
    slice_pause: float = 2.0
    """Pause after each such slice, as a multiple of its length: slices take at most a third of the
    loop. A write needs about ten turns, which would each include a slice without a pause."""
    snapshot_askers: int = 64
    """Most callers waiting for a snapshot (backups); the service allows fewer at a time."""
    snapshot_backlog_bytes: int = 4 << 20
    """Most bytes of a snapshot that are encoded and not written; beyond it the encoder pauses."""
    entry_overhead_bytes: int = 200
    """Memory of a log entry besides its payload, as it is accounted for."""
    free_disk_bytes: int = 256 << 20
    """Free disk space below which the leader accepts only commands that free space."""
    bootstrap_wait_ms: int = 1_000
    """Time for which the first leader waits for all disks to introduce themselves. A later one does
    not count until its `MemberDisk` is committed."""
    join_retry_ms: int = 500
    """Shortest pause before the same join request is proposed again."""
    upgrade_pause_ms: int = 1_000
    """Pause before the leader looks again whether all members know a newer version."""
    hash_wait_ms: int = 10_000
    """Longest time for which a state hash waits for the other nodes."""
    hash_requests: int = 64
    """Most state hashes requested from this node at a time; each takes an entry in the log."""
    hash_views: int = 3
    """Most hashes in progress on one node; each holds a frozen view of the state."""
    watches: int = 10_000
    """Most open watches of a node. One message may wait in each: 1.25 GB if all of them stall."""
    watch_message_bytes: int = 128 << 10
    """Most bytes of events in one message; a larger event goes alone."""
    watch_buffer_revisions: int = 4_096
    """Most revisions buffered for watches of the same keys; slower ones read the history."""
    watch_buffer_bytes: int = 4 << 20
    """Most bytes in the same buffer; their encoding takes about as many again."""
    watch_total_bytes: int = 64 << 20
    """Most bytes buffered for all watches of a node, as many as its history holds."""
    watch_slice_revisions: int = 256
    """Most revisions of history read for one watch in one turn of the loop: under a millisecond."""
    watch_slice_events: int = 1_000
    """Most events read in the same turn, in whole revisions: 4 ms, or one large revision."""
    watch_wakes: int = 32
    """Most watches woken in one turn of the loop; each sends a message, which takes about 0.1
    ms."""
    watch_pause_ms: float = 1.0
    """Pause before the next messages, for each watch that was sent one: limits them to a tenth of
    the loop."""
    watch_gather_ms: float = 200.0
    """Longest such pause."""
    watch_leaderless_ms: int = 3_000
    """Time without a leader after which watches end, so that clients try another node."""
    lock_streams: int = 10_000
    """Most acquisitions followed by streams of a node, as many as may wait for one lock. One for a
    free lock passes."""
    lock_wakes: int = 32
    """Most of these streams woken in one turn of the loop; each sends a message (0.1 ms)."""
    lock_position_ms: int = 1_000
    """Shortest pause between two reports of a stream's position in its queue: people read no
    faster."""
    lock_pause_ms: float = 1.0
    """The same pause for each open stream: limits the reports to a tenth of the loop."""
    lock_grace_ms: int = 1_000
    """Time in which a client can continue a broken stream before its place is released."""
    lock_retry_ms: int = 500
    """Pause before a refused command that a node proposed for its streams is proposed again: about
    an election."""


LOG_TAIL_BYTES = 16 << 20
"""Log kept although a snapshot covers it, so that a slow follower needs no snapshot. It is on disk
and, after a start, also in memory until there are new entries."""
LOG_TAIL_SHARE = 64
"""The log tail takes at most this part (one in 64) of the memory; small entries need five times
their size."""
QUEUE_SHARE = 32
"""The queue, and what waits for watchers, each take at most this part (one in 32) of the memory."""
QUEUE_LEAST_BYTES = 4 << 20
"""Smallest bound for queued bytes, for at least two of the largest requests."""


def log_tail_bytes(allowed: int) -> int:
    """Return the log tail of a node that may use `allowed` bytes of memory (0: unknown)."""
    return min(LOG_TAIL_BYTES, allowed // LOG_TAIL_SHARE) if allowed else LOG_TAIL_BYTES


def limits_within(allowed: int) -> ReplicaLimits:
    """Return the limits of a node that may use `allowed` bytes of memory (0: unknown)."""
    limits = ReplicaLimits()
    if not allowed:
        return limits
    most = max(allowed // QUEUE_SHARE, QUEUE_LEAST_BYTES)
    return replace(
        limits,
        queue_bytes=min(limits.queue_bytes, most),
        watch_total_bytes=min(limits.watch_total_bytes, most),
    )
