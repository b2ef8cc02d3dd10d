"""Limits of the client API. Their docstrings are the source of the reference page on limits."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ServiceLimits:
    """Deadlines, sizes and counts that a node enforces on client requests."""

    deadline_ms: int = 5_000
    """Deadline for a request that has no deadline of its own."""
    deadline_max_ms: int = 30_000
    """Maximum deadline of a request. The node shortens longer deadlines, because a waiting request
    occupies memory.
    """
    answer_early_ms: int = 50
    """A node reports a timeout this long before the client's deadline, so that the client receives
    the error before it gives up.
    """
    answer_early_part: float = 0.1
    """A node reports a timeout shortly before the client's deadline. This setting caps that safety
    margin, as a fraction of the request's timeout.
    """
    wire_rounding_part: float = 0.01
    """Fraction subtracted from a client's timeout, because gRPC rounds timeouts up: to 10 ms
    above 1 s, and to 100 ms above 10 s.
    """
    message_bytes: int = 4 << 20
    """Maximum size of a gRPC message. It is larger than `request_bytes`, so that an oversized
    request is rejected by kvraft with a clear error, and not by gRPC.
    """
    reply_bytes: int = 3 << 19
    """Maximum size of the values, or of a lease's keys, in one response. The response reports
    whether data was left out.
    """
    txn_reply_bytes: int = 7 << 19
    """Maximum size of a transaction's response. If a response would be larger, the node leaves out
    all values, so that the response fits into a gRPC message.
    """
    etcd_response_bytes: int = 64 << 20
    """Maximum size of the keys and values in a response of the etcd API. A larger page of a
    range in key order is encoded as the client reads it, and other requests fail. A node that knows
    its memory limit allows half of `buffer_bytes`, which is 1/32 of its memory, but at most 1 GiB.
    """
    etcd_message_bytes: int = 2 << 20
    """Maximum size of a gRPC request message of the etcd API, as in etcd."""
    range_batch_keys: int = 256
    """Number of keys in one step of a range of the etcd API, which takes about 0.5 ms."""
    lease_page: int = 1_000
    """Maximum number of leases in one page of `LeaseService.List`."""
    lock_page: int = 500
    """Maximum number of locks in one page of `LockService.List` (about 0.7 MB)."""
    lock_places: int = 1_000
    """Maximum number of holders, and of waiters, that `LockService.Describe` lists (about 0.2
    MB).
    """
    grant_keys: int = 64
    """Maximum number of keys whose entries a lock request can ask for."""
    grant_key_bytes: int = 8 << 10
    """Maximum total size of those keys, which stay in memory while the request waits."""
    grant_bytes: int = 64 << 10
    """Maximum size of the keys and values in a lock's grant. Larger entries are left out."""
    contended: int = 1_000
    """Maximum number of keys, and of locks, that a contention report can list."""
    contended_shown: int = 20
    """Default number of keys, and of locks, in a contention report."""
    keepalives_in_flight: int = 1_024
    """A node stops reading from a keepalive stream while this many keepalives are unanswered."""
    pipeline_batch: int = 1_024
    """Maximum number of calls in one pipeline message. A node starts 1,024 calls in about 10 ms."""
    pipeline_calls: int = 4_096
    """Maximum number of unanswered calls on a pipeline stream. At the limit, the node stops reading
    the stream. Messages are read whole, so the count can exceed the limit by one message.
    While all streams together have twice `calls` unanswered calls, the limit is 32.
    """
    pipeline_bytes: int = 16 << 20
    """Maximum total size of the unanswered requests on a pipeline stream."""
    pipeline_reply_bytes: int = 256 << 10
    """A node stops adding replies to a pipeline message once the message has reached this size."""
    pipeline_stall_ms: int = 10_000
    """A node closes a pipeline stream whose client has read no reply for this long."""
    watches: int = 1_000
    """Maximum number of gRPC health watches on a node, plus a sixteenth for connections with few of
    them. Further health watches fail with OVERLOAD.
    """
    heartbeat_ms: int = 900
    """Shortest interval between the heartbeats to a client that watches or waits for a lock."""
    heartbeats_per_s: int = 650
    """A node lengthens that interval to stay within this rate, which takes at most about a fifth of
    its thread. Only lock waiters can exceed the rate.
    """
    member_watches: int = 10_000
    """Maximum number of `ClusterService.WatchMembers` streams on a node, with the same reserve.
    Further streams fail with OVERLOAD, and their clients only poll the member list.
    """
    watch_progress_ms: int = 10_000
    """Default interval between the progress notifications of an idle watch."""
    watch_progress_min_ms: int = 100
    """Minimum progress interval that a watch may request. At this interval, 10,000 watches cause
    100,000 notifications per second.
    """
    watch_progress_max_ms: int = 3_600_000
    """Maximum progress interval that a watch may request."""
    etcd_progress_ms: int = 600_000
    """Interval between the progress notifications of an idle etcd watch that has requested them.
    The setting `etcd_progress_ms` changes it.
    """
    login_ttl_s: int | None = None
    """Lifetime of a login; None for unlimited. The setting `login_ttl_s` changes it."""
    backup_chunk_bytes: int = 256 << 10
    """Size of the chunks in which a backup is sent."""
    backups: int = 2
    """Maximum number of concurrent backups on a node. Each takes processor time and memory."""
    log_reads: int = 8
    """Maximum number of archivers that read a node's log at the same moment."""
    log_bytes: int = 1 << 20
    """Size of the pages in which an archiver gets the log. A larger entry is a page of its own."""
    whole_state_ms: int = 600_000
    """Longest wait for a state hash, or for the snapshot of etcd's `Defragment`."""
    backup_stall_ms: int = 60_000
    """A node aborts a backup whose client has read nothing for this long, to free the backup
    slot.
    """
    health_ms: int = 100
    """Interval between health checks while a client watches the node's health."""
    connections: int = 1 << 17
    """Maximum number of client connections, including idle ones. Further connections are closed at
    once. A node lowers this limit to fit its limit on open files.
    """
    streams: int = 4_096
    """Number of concurrent gRPC calls that a connection can have in addition to `node_streams`.
    Further calls wait in the client. A client's watches therefore never block its other calls.
    """
    node_streams: int = 0
    """Maximum number of concurrent streams on a node, such as watches. Further streams fail with
    OVERLOAD. A node sets it to as many streams as fit into an eighth of its memory, at 10 KiB each,
    but to at least `calls`. The value 0 also stands for `calls`.
    """
    calls: int = 20_000
    """Maximum number of concurrent unary calls on a node. Further calls fail with OVERLOAD."""
    reserved_calls: int = 5_000
    """Number of calls that a node reserves for connections with few open calls, so that a few
    stalled clients cannot use up the limit on calls. grpcio's server has no such reserve.
    """
    buffer_bytes: int = 256 << 20
    """Memory budget for unfinished requests and unread responses, across all connections. Above the
    budget, a node ends the calls that have stalled longest. A node that knows its memory limit uses
    1/16 of it. With grpcio's server, the budget does not cover the buffers of gRPC itself.
    """
    stranger_connections: int = 8_192
    """Maximum number of connections on each listener that have not presented a valid credential,
    while access control is on. A node with little memory lowers this limit.
    """
    stranger_calls: int = 2_048
    """Maximum number of calls and streams without a valid credential, while access control is on.
    They do not count towards the other limits on calls.
    """
    stranger_bytes: int = 16 << 20
    """Memory for the requests and responses of callers without a valid credential, while access
    control is on. It adds to `buffer_bytes`. A node with little memory lowers this limit.
    """
    header_bytes: int = 32 << 10
    """Maximum size of a gRPC call's metadata. A node closes a connection that exceeds the limit."""
    stream_window_bytes: int = 1 << 20
    """Amount of data that a gRPC client may send on a stream while the node is not reading it."""
    keepalive_ms: int = 10_000
    """A node pings a gRPC connection after it has been idle for this long."""
    keepalive_timeout_ms: int = 7_000
    """A node closes a gRPC connection if the client does not answer a ping within this time."""
    etcd_pause_ms: int = 300_000
    """Time for which a client of the etcd API may neither read nor answer a ping. It replaces
    `keepalive_timeout_ms` while the connection has no call of kvraft's own API, except with
    grpcio's server.
    """
    client_ping_min_ms: int = 2_000
    """Minimum interval between a client's pings that grpcio's server accepts. kvraft's clients ping
    every 4 s, so gRPC's default of 5 minutes would disconnect them.
    """
    handshake_ms: int = 10_000
    """Time allowed for the TLS and HTTP/2 handshakes of a new gRPC connection."""

    def largest_etcd_response(self) -> int:
        """Return the size limit of an etcd response. The limit leaves room in the buffer budget for
        other responses.
        """
        return min(self.etcd_response_bytes, self.buffer_bytes // 2)

    def read_ahead_bytes(self) -> int:
        """Return the number of bytes that all connections together may read before parsing them.
        Reading ahead lets the node measure how long requests wait.
        """
        return min(self.buffer_bytes // READ_AHEAD_SHARE, READ_AHEAD_MOST_BYTES)

    def all_calls(self) -> int:
        """Return the limit on all open gRPC calls, including calls whose request message has not
        arrived yet.
        """
        return self.calls + self.all_streams()

    def all_streams(self) -> int:
        """Return the limit on the streams of all connections."""
        return self.node_streams or self.calls

    def connection_calls(self) -> int:
        """Return the number of concurrent calls that a node announces to each connection."""
        return self.streams + self.node_streams

    def unreserved(self, calls: int) -> int:
        """Return the part of a limit on calls that connections with many open calls may use."""
        return max(calls - self.reserved_calls, self.streams)


BUFFER_SHARE = 16
"""The budget for buffered requests and responses is 1/16 of the memory limit."""
BUFFER_LEAST_BYTES = 16 << 20
"""Lower bound for that budget, so that several messages of the maximum size fit."""
READ_AHEAD_SHARE, READ_AHEAD_MOST_BYTES = 8, 32 << 20
"""Input that has been read but not yet parsed may take 1/8 of the buffer budget, on top of that
budget, and at most `READ_AHEAD_MOST_BYTES`.
"""
RESPONSE_MOST_BYTES = 1 << 30
"""Upper bound for an etcd response, which leaves a margin below protobuf's limit of 2 GiB."""
STREAM_SHARE, STREAM_BYTES = 8, 10 << 10
"""Streams may take 1/8 of the memory limit, at this size each."""


def service_limits(allowed: int, connections: int) -> ServiceLimits:
    """Return the limits for a memory limit of `allowed` bytes (0 if unknown)."""
    full = ServiceLimits()
    budget = max(allowed // BUFFER_SHARE, BUFFER_LEAST_BYTES) if allowed else full.buffer_bytes
    share = min(budget / full.buffer_bytes, 1)
    return ServiceLimits(
        connections=connections,
        node_streams=max(allowed // STREAM_SHARE // STREAM_BYTES, full.calls),
        buffer_bytes=budget,
        etcd_response_bytes=RESPONSE_MOST_BYTES if allowed else full.etcd_response_bytes,
        stranger_connections=int(full.stranger_connections * share),
        stranger_bytes=max(int(full.stranger_bytes * share), full.message_bytes),
    )
