"""Limits of the replica. Their docstrings are the source of the reference page on limits."""

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class ReplicaLimits:
    """Queue sizes, batch sizes and intervals of a node."""

    batch_commands: int = 256
    """Maximum number of commands in one log entry. A larger batch saves no more processor time."""
    batch_bytes: int = 1 << 20
    """Maximum size of a batch of commands. A larger command gets a log entry of its own."""
    batch_cost: int = 256
    """Maximum estimated cost of applying one log entry, where a put costs 1. The limit keeps the
    time to apply an entry below 50 ms.
    """
    wide_cost: int = 256
    """Estimated cost of a command that can touch 10,000 keys, such as a range delete. For
    comparison, a put costs 1. Such a command takes about 23 ms, and gets its own log entry.
    """
    entries_in_flight: int = 1
    """Number of uncommitted log entries after which further commands wait for the next batch. One
    extra entry may follow an entry with one command, unless `commit_delay_ms` applies. A
    larger number makes the batches smaller, which lowers the throughput, because each entry
    has a fixed CPU cost. If the round trip to the followers is most of a commit's latency, the
    leader widens this window to as many as 17 entries.
    """
    window_bytes: int = 2 << 20
    """Total size of the uncommitted log entries at which the leader stops widening its window."""
    window_cost: int = 512
    """Total estimated cost of the uncommitted log entries at which the leader stops widening its
    window. These entries can commit together, and applying them must take far less than an
    election timeout. The cost includes the expiry of leases.
    """
    commit_delay_ms: int = 3
    """Maximum time for which the leader waits for more commands, if its queue has fewer than half
    as many commands as a recent log entry.
    """
    commit_delay_commands: int = 8
    """Number of commands that a recent log entry must have for `commit_delay_ms` to apply."""
    gather_ms: int = 20
    """Time for which the leader delays keepalives, and requests for a held lock, to batch them with
    other commands. A log entry has as much overhead as a dozen keepalives, so writing one entry per
    keepalive would be expensive. For the same time, each node collects keepalives to merge them.
    """
    queue_wait_ms: int = 300
    """Maximum expected wait in the leader's command queue. Beyond it, a connection that has its
    share of the queue gets OVERLOAD for new commands. A write that has
    waited this long in a node's unparsed input, behind more than `waiting_writes` others, is late.
    The value is far below typical client timeouts.
    """
    queue_burst: int = 4_096
    """Number of commands that the leader accepts in a burst, regardless of their expected wait. The
    load counts as a burst if the queue was empty within the last `queue_wait_ms`.
    """
    command_ms: float = 0.2
    """Initial estimate of the time per queued command, used until the leader has measured it."""
    queue_commands: int = 20_000
    """Maximum number of commands in the leader's queue, however fast the queue drains."""
    queue_bytes: int = 64 << 20
    """Maximum total size of the commands in the leader's queue. A node with little memory lowers
    this limit.
    """
    queue_spare_commands: int = 5_000
    """Number of keepalives, lock releases and similar commands that the leader still accepts when
    its command queue is full.
    """
    queue_spare_bytes: int = 4 << 20
    """Total size of the keepalives, lock releases and similar commands that the leader still
    accepts when its command queue is full.
    """
    laggard_bytes: int = 4 << 20
    """The leader throttles writes when a follower lags by this many bytes. A smaller lag can be
    normal on a high-latency link.
    """
    laggard_wait_ms: int = 1_000
    """Maximum time by which the write throttle delays a response. A write that would wait longer
    fails with OVERLOAD. A client that sends one write at a time waits less than 600 ms.
    """
    retry_ms: int = 100
    """Retry delay suggested to clients when there is no quorum, or when writes are throttled. It is
    also the shortest delay that an overloaded leader suggests.
    """
    retry_soon_ms: int = 20
    """Retry delay suggested to clients during the first `soon_ms` after the leader is lost. It is
    short because a new leader is elected within 30 to 50 ms if the leader's process exits.
    """
    soon_ms: int = 300
    """For this long after losing the leader, a node tells clients to retry quickly. If there is
    still no leader after this time, the failover will probably take a full election timeout.
    """
    forwarded: int = 10_000
    """Maximum number of unanswered commands that a follower has forwarded to the leader."""
    forward_batch_bytes: int = 16 << 10
    """Maximum size of the forwarded commands, or of their responses, that share one message between
    nodes. A larger command has a message of its own.
    """
    deposed_ms: int = 500
    """Time that a follower waits for a former leader to respond to forwarded commands. The follower
    then reports their outcome as UNKNOWN. After the follower's own election timeout, the wait ends
    as soon as that leader has been silent for twice this time.
    """
    retry_requests: int = 20_000
    """Maximum number of writes of etcd clients, and separately of their reads, that wait on a node
    for a leader or for room in the leader's queue. `queue_bytes` limits their total size.
    """
    burst_ms: int = 2_000
    """Time for which a node accepts writes that have to wait in its unparsed input, or for room in
    the leader's queue. A longer overload is limited by `waiting_writes`. The rate at which a queue
    drains is averaged over the same time.
    """
    waiting_writes: int = 1_024
    """Number of writes behind which a write may wait during a lasting overload: in a node's input,
    and separately for room in the leader's queue. grpcio's server does not measure its input.
    """
    node_sessions: int = 16
    """Maximum number of sessions that a node holds for the writes of etcd clients. Each session
    allows `session_window` concurrent writes.
    """
    node_session_idle_ms: int = 60_000
    """Idle time after which a node closes a session that it holds for etcd clients."""
    leaderless_ms: int = 3_000
    """Time without a quorum after which a node fails the calls of etcd clients that require a
    leader (`hasleader`). An ordinary failover is shorter. The node measures it in steps of 1 s.
    """
    small_answer_bytes: int = 512
    """Maximum size of a response to a forwarded command that bypasses flow control. The connection
    from the leader to a follower can buffer 10,000 responses of this size.
    """
    readers: int = 50_000
    """Maximum number of linearizable reads that wait for a ReadIndex round on a node."""
    tick_max_ms: int = 10_000
    """Maximum interval between log entries while leases or lock requests exist. A new leader
    resumes the clock from the last entry, so a longer interval delays expiry after a failover.
    """
    time_pause_ms: int = 5_000
    """Longest time for which the leader pauses cluster time, so that a lease does not expire while
    its keepalive waits on the leader. The leader regains a tenth of a second of pause per second.
    """
    snapshot_log_bytes: int = 16 << 20
    """Log growth that triggers a snapshot. Half the state size or a quarter of the history is used
    instead if it is larger. Snapshots bound memory use and restart time, and this rule bounds write
    amplification.
    """
    snapshot_postponed_bytes: int = 64 << 20
    """Log growth up to which large writes postpone a due snapshot, while memory and disk space are
    ample. The log stays smaller than the snapshot, and other writes postpone nothing.
    """
    large_write_bytes: int = 64 << 10
    """Mean size of a log entry's writes from which the entry can postpone a snapshot. Such an entry
    replays much faster than the same amount of small writes.
    """
    snapshot_turn_ms: int = 250
    """Delay of a due snapshot for each member with an earlier name, so that the first member's
    announcement reaches the others before they begin.
    """
    snapshot_notice_ms: int = 1_500
    """Time for which a peer's announcement of its snapshot delays this node's snapshot. The peer
    repeats the announcement every second.
    """
    snapshot_askers: int = 64
    """Maximum number of requests that may wait for a snapshot to be written."""
    snapshot_backlog_bytes: int = 4 << 20
    """Maximum amount of snapshot data that is encoded but not yet written to disk."""
    backup_held_bytes: int = 256 << 20
    """Memory for the old values that running backups and hashes have yet to read. Half the state
    size is used instead if it is larger, and less if memory is short. Above the limit, hashes are
    aborted first, and then backups.
    """
    entry_overhead_bytes: int = 200
    """Bytes added to each log entry's payload when measuring log growth for the next snapshot."""
    snapshot_retry_ms: int = 5_000
    """Delay before a snapshot is tried again after it was abandoned for lack of disk space."""
    disk_reserve_bytes: int = 16 << 20
    """Free disk space below which the leader appends nothing to its log."""
    disk_log_bytes: int = 32 << 20
    """Disk space reserved for the deletes and keepalives that are logged during a snapshot."""
    disk_old_log_bytes: int = 96 << 20
    """Disk space reserved for the log that snapshots do not remove: the part retained for slow
    followers, the rest of its oldest file, and the entries that are too few for another snapshot.
    """
    bootstrap_wait_ms: int = 1_000
    """Time that the first leader waits for all members to connect before it bootstraps the cluster.
    A member that connects later cannot vote until the leader has registered it.
    """
    restore_offset_s: int = 0
    """Time that the first leader of a restored cluster adds to its clock. The setting
    `restore_offset_s` changes it.
    """
    join_retry_ms: int = 500
    """Minimum interval between the leader's attempts to commit the same member's join request."""
    upgrade_pause_ms: int = 1_000
    """Interval at which the leader checks whether all members support a newer version."""
    hash_wait_ms: int = 10_000
    """Time that `kvraft hash` waits for missing hashes, after the last report from one of those
    nodes that it is still hashing.
    """
    hash_requests: int = 64
    """Maximum number of concurrent `kvraft hash` requests on a node."""
    hash_views: int = 3
    """Maximum number of state hashes that a node computes at once. Each computation keeps a
    copy-on-write view of the state in memory.
    """
    watches: int = 1 << 19
    """Maximum number of watches on a node whose memory limit is unknown. Other nodes allow as many
    watches as fit into an eighth of their memory, and into the memory that the store does not need,
    at 2 KiB each, and at least 10,000. A watch counts once more for each KiB in the bounds of its
    range.
    """
    watch_message_bytes: int = 128 << 10
    """Maximum size of the events in one watch message. A larger event gets a message of its own."""
    watch_buffer_revisions: int = 4_096
    """Maximum number of revisions buffered for the watches of one key range. A watch that falls
    further behind reads its events from the store's history.
    """
    watch_buffer_bytes: int = 4 << 20
    """Maximum size of the events buffered for the watches of one key range, before encoding."""
    watch_total_bytes: int = 64 << 20
    """Maximum bytes buffered for all watches. A node with little memory lowers this limit."""
    watch_slice_revisions: int = 256
    """Maximum number of past revisions that a watch reads in one step. Reading them takes less than
    1 ms. Revisions that change only other keys are skipped, and do not count.
    """
    watch_slice_events: int = 1_000
    """Maximum number of past events that a watch reads in one step (about 4 ms).
    Revisions are read whole, so one large revision can exceed the limit.
    """
    watch_pause_ms: float = 1.0
    """Pause between a busy node's rounds of watch delivery, per watch served in the last round. A
    node that has been idle for half of the time since that round does not pause.
    """
    watch_gather_ms: float = 200.0
    """Maximum pause between two deliveries of watch events, however many watches there are."""
    watch_leaderless_ms: int = 3_000
    """Time without a leader after which a node closes its watches and the streams of waiting lock
    requests, so that clients try another node.
    """
    lock_streams: int = 10_000
    """Maximum number of lock request streams on a node. Requests for a free lock are exempt."""
    lock_wakes: int = 32
    """Maximum number of lock request streams notified per event loop iteration (0.1 ms each)."""
    lock_position_ms: int = 1_000
    """Minimum interval between updates of a waiting lock request's queue position."""
    lock_pause_ms: float = 1.0
    """Minimum interval between updates of lock queue positions, per waiting lock request. It limits
    these updates to a tenth of the event loop's time.
    """
    lock_grace_ms: int = 1_000
    """Time that a client has to reconnect after its lock request's stream breaks. Only time in
    which the cluster commits entries counts. The node then releases the lock request.
    """
    lock_probe_ms: int = 250
    """Pause between the log entries with which a node checks that the cluster commits entries,
    while the node waits for the client of a lock request to reconnect.
    """
    lock_retry_ms: int = 500
    """Delay before a node retries a failed keepalive that it sent on behalf of a client's lock
    request. The delay is about the duration of an election.
    """


LOG_TAIL_BYTES = 16 << 20
"""Bytes of already snapshotted log to retain, so that a slow follower can catch up from the log.
The index and term of each retained entry stay in memory.
"""
LOG_TAIL_SHARE = 64
"""The log retained after a snapshot is limited to 1/64 of the memory limit, because small log
entries take five times their size in memory.
"""
QUEUE_SHARE = 32
"""The command queue and the watch buffers are each limited to 1/32 of the memory limit."""
QUEUE_LEAST_BYTES = 4 << 20
"""Lower bound for the queue's size limit, so that two requests of the maximum size fit."""

WATCH_SHARE = 8
"""Watches may take 1/8 of the memory limit."""
WATCH_BYTES = 2 << 10
"""Memory of an idle watch with a short key, without its stream."""
LEAST_WATCHES = 10_000
"""Number of watches that a node allows, however little memory it has."""

KEY_BYTES = 280
"""Memory overhead per key, excluding the key and value themselves (measured: 250 to 300)."""

BACKUP_MEMORY_SHARE = 16
"""Even in a full store, backups and hashes may hold 1/16 of the memory limit. Their values were
replaced recently, so the history holds many of them anyway.
"""
SNAPSHOT_DELAY_SHARE = 4
"""A due snapshot waits for its turn until the log has grown by 1/4 of `snapshot_due_bytes`."""
AMPLE_SPARE_BYTES = 512 << 20
"""Memory is ample while a node leaves half of its limit unused, and at least this much. The node
checks that once a second, and cannot grow by this much in between.
"""


def is_memory_ample(used: int, allowed: int) -> bool:
    """Return whether a node may trade memory for speed. Either size is 0 if it is unknown."""
    return used > 0 and allowed - used >= max(used, AMPLE_SPARE_BYTES)


def snapshot_due_bytes(limits: ReplicaLimits, state_bytes: int, history_bytes: int) -> int:
    """Return the growth of the log after which a node writes a snapshot."""
    return max(limits.snapshot_log_bytes, state_bytes // 2, history_bytes // 4)


def log_memory_bytes(limits: ReplicaLimits, state_bytes: int, history_bytes: int = 0) -> int:
    """Estimate the log that follows the newest snapshot, as a bound on the memory that it costs.

    That memory holds the positions of the entries, and the old values that a snapshot retains.
    """
    log = snapshot_due_bytes(limits, state_bytes, history_bytes)
    return log + log // 2  # the log keeps growing by about half while a snapshot is written


def log_tail_bytes(allowed: int) -> int:
    """Return the bytes of log to retain, given a memory limit of `allowed` (0 if unknown)."""
    return min(LOG_TAIL_BYTES, allowed // LOG_TAIL_SHARE) if allowed else LOG_TAIL_BYTES


def backlog_bytes(allowed: int) -> int:
    """Return `Flow.backlog_bytes` for a memory limit of `allowed` (0 if unknown).

    The queues use the memory that is reserved for the retained log, whose commands are on disk.
    """
    return max(log_tail_bytes(allowed) // 2, ReplicaLimits().window_bytes)


def limits_within(allowed: int) -> ReplicaLimits:
    """Return the replica's limits, scaled to a memory limit of `allowed` bytes (0 if unknown)."""
    limits = ReplicaLimits()
    if not allowed:
        return limits
    most = max(allowed // QUEUE_SHARE, QUEUE_LEAST_BYTES)
    return replace(
        limits,
        queue_bytes=min(limits.queue_bytes, most),
        watches=max(allowed // WATCH_SHARE // WATCH_BYTES, LEAST_WATCHES),
        watch_total_bytes=min(limits.watch_total_bytes, most),
    )
