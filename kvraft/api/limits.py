"""Limits of the gRPC services, each with its unit and its reason."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ServiceLimits:
    """Deadlines, sizes and counts of the gRPC services."""

    deadline_ms: int = 5_000
    """Deadline of a call that has none, so that every wait is bounded."""
    deadline_max_ms: int = 30_000
    """Longest deadline; a longer one is cut to this. No call takes longer, so it would only hold
    memory."""
    answer_early_ms: int = 50
    """Time before the deadline at which the answer is sent, so that it arrives."""
    answer_early_part: float = 0.1
    """Largest part of the deadline that `answer_early_ms` may take."""
    wire_rounding_part: float = 0.01
    """gRPC rounds timeouts up (to 10 ms above 1 s, to 100 ms above 10 s; measured), so the server
    sees up to this part more than the client has."""
    message_bytes: int = 4 << 20
    """Largest message that gRPC accepts. Above `request_bytes`, so that the error can name that
    limit."""
    reply_bytes: int = 3 << 19
    """Largest reply (1.5 MiB); values and keys beyond it are left out, and the reply says so."""
    txn_reply_bytes: int = 7 << 19
    """Largest reply of a transaction (3.5 MiB with all keys). A longer one leaves out all values,
    as it must fit into a message together with what is there already."""
    lease_page: int = 1_000
    """Leases in one page of `LeaseService.List`."""
    lock_page: int = 500
    """Locks in one page of `LockService.List`, with 8 places each: 0.7 MB."""
    lock_places: int = 1_000
    """Holders, and waiters, of one lock in `LockService.Describe`: 0.2 MB."""
    contended: int = 1_000
    """Most keys, and most locks, in one report of contention: as many as a node keeps figures
    of."""
    contended_shown: int = 20
    """Keys, and locks, in such a report if the caller does not say how many."""
    keepalives_in_flight: int = 1_024
    """Most unanswered keepalives of one stream; beyond it the stream is not read."""
    pipeline_batch: int = 1_024
    """Most calls in one message of a pipeline; to begin ordinary ones takes 10 ms."""
    pipeline_slice_ms: float = 5.0
    """Longest time for beginning them in one turn of the loop: 1,024 large transactions take
    seconds."""
    pipeline_calls: int = 4_096
    """Most unanswered calls of one stream, as many as a connection may have without a pipeline.
    Beyond it the stream is not read; one more message may have arrived."""
    pipeline_bytes: int = 16 << 20
    """Most bytes of their requests: a quarter of what may wait to be proposed on a node."""
    pipeline_reply_bytes: int = 256 << 10
    """Bytes of replies after which a message takes no further one; the longest reply is 3.5 MiB."""
    pipeline_stall_ms: int = 10_000
    """Time after which a client that reads no reply is disconnected: nobody waits longer for
    one."""
    watches: int = 1_000
    """Most health watches on a node; beyond it OVERLOAD."""
    watch_progress_ms: int = 10_000
    """Pause between progress reports of an idle watch, if the client does not say."""
    watch_progress_min_ms: int = 100
    """Shortest such pause that a client may ask for: 10,000 watches would otherwise cause 100,000
    reports a second."""
    watch_progress_max_ms: int = 3_600_000
    """Longest such pause; an hour without a report is as good as none."""
    backup_chunk_bytes: int = 256 << 10
    """Bytes of a backup in one message."""
    backups: int = 2
    """Most backups at a time: each reads the disk to which the log is written."""
    backup_ms: int = 600_000
    """Deadline of a backup that has none: a snapshot of the largest state and its transfer."""
    backup_stall_ms: int = 60_000
    """Time after which a client that does not read its backup is disconnected, as others may wait
    for theirs."""
    health_ms: int = 100
    """Pause between two checks of a watched node's health (one heartbeat)."""
    connections: int = 1 << 16
    """Most connections, including those that never send a request; one more is closed at once. The
    server makes sure that it may open as many files (kvraft/node/server.py)."""
    streams: int = 4_096
    """Most concurrent calls of one connection; beyond it HTTP/2 makes the client wait."""
    calls: int = 20_000
    """Most concurrent calls of a node, as many as its queue holds. Unary calls are counted twice:
    from when they are accepted (`server.Acceptors`), and from when their request has arrived
    (`Services.unary_calls`)."""
    accepts: int = 16
    """Unary calls of one method accepted in one turn of the loop. With 8 to 64 of them, an entry
    holds about 18 commands of 64 callers (measured), with 1 two or three."""
    keepalive_ms: int = 10_000
    """Silence after which a connection is pinged."""
    keepalive_timeout_ms: int = 7_000
    """Time to answer that ping before the connection is closed, so that a dead peer is noticed
    within seconds."""
    client_ping_min_ms: int = 2_000
    """Shortest pause between a client's pings. They ping every 4 s, which gRPC's default of 5 min
    would punish."""
    handshake_ms: int = 10_000
    """Time for TLS and HTTP/2 to begin; a connection that sends nothing is then closed."""
