"""Prometheus metrics, defined in one table from which the dashboard is also generated."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from concurrent.futures import ThreadPoolExecutor
from enum import StrEnum
from typing import Final, NamedTuple

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.core import Metric as Family
from prometheus_client.exposition import choose_encoder
from prometheus_client.samples import Sample

from kvraft.api.execution.traffic import OK
from kvraft.api.services import Services
from kvraft.consensus.interface import PeerStatus, Role
from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import Reason
from kvraft.frontends.http.calls import JSON_TYPE, Query, to_json
from kvraft.frontends.http.connection import Request, Response
from kvraft.net.client_listener import ClientListener
from kvraft.problems import Code
from kvraft.replica.stats.contention import Histogram
from kvraft.scheduling.scheduler import ClassUsage

PREFIX: Final = "kvraft_"
ALERTING: Final = frozenset({Reason.NO_QUORUM, Reason.OVERLOAD, Reason.UNKNOWN_RESULT})
"""Error reasons that alert rules use. Their counters are exported from startup, so that `rate()`
sees the first error. Other counters appear on first use, which saves 1,400 time series per node.
"""

# -- Sampling the node
#
# All metrics are sampled in one event loop iteration. The cost does not grow with the store.


class Kind(StrEnum):
    """The Prometheus metric types."""

    GAUGE = "gauge"
    COUNTER = "counter"
    HISTOGRAM = "histogram"
    INFO = "info"


class Buckets(NamedTuple):
    """An immutable copy of a histogram."""

    bounds: Sequence[float]
    counts: Sequence[int]
    sum: float


Value = float | Buckets
Values = Mapping[tuple[str, ...], Value]
"""A metric's value for each combination of label values."""
Listeners = Mapping[str, ClientListener]
"""A node's listeners by the value of the `listener` label."""


class NodeSample:
    """The node's state at one moment, from which all metrics are computed."""

    def __init__(self, services: Services, http: Sized, listeners: Listeners) -> None:
        self._listeners = listeners
        self.traffic, self.node = services.traffic, services.figures()
        self.amounts, self.status = self.node.amounts, self.node.status
        self.consensus = self.status.consensus
        self.access_controller = services.access_controller
        self.host, self.buffers = services.host_status, services.buffers
        self.rejected = services.gateway.admission.rejected
        self._classes = services.gateway.scheduler.usage()
        self.backlog = services.backlog.counts()
        self.uses, self.allowances = services.capacity.uses(), services.strangers.allowances
        self.connections: Values = {("grpc",): len(services.pipelines.open), ("http",): len(http)}

    @property
    def leads(self) -> bool:
        return self.consensus.role is Role.LEADER

    def counter(self, name: str) -> int:
        return self.status.counters.get(name, 0)

    def peers(self, of: Callable[[PeerStatus], float | None]) -> Values:
        """Return a metric's value for each peer, omitting the peers that have no value."""
        found = {(peer.name,): of(peer) for peer in self.consensus.peers}
        return {peer: value for peer, value in found.items() if value is not None}

    def listeners(self, of: Callable[[ClientListener], int]) -> Values:
        return {(name,): of(listener) for name, listener in self._listeners.items()}

    def classes(self, of: Callable[[ClassUsage], float]) -> Values:
        return {(priority.name.lower(),): of(usage) for priority, usage in self._classes.items()}

    def members(self, names: Sized) -> int | None:
        """Count the given cluster members; return None while the membership is unknown."""
        return len(names) if self.consensus.voters else None

    def info(self) -> Values:
        cluster = f"{self.status.cluster_id:016x}" if self.status.cluster_id else ""
        return {(self.consensus.name, self.status.version, cluster): 1}

    def lag(self) -> Values:
        """Return each follower's replication lag in entries. Only the leader reports it."""
        last = self.consensus.last_index
        return self.peers(lambda peer: last - peer.match_index if self.leads else None)

    def requests(self) -> Values:
        return {
            (method.name, end): count
            for method in self.traffic.methods
            for end, count in method.ends.items()
            if count or end == OK or end in ALERTING
        }

    def request_seconds(self) -> Values:
        return {(each.name,): buckets(each.seconds) for each in self.traffic.methods}

    def access_modes(self) -> Values:
        return {(mode.name.lower(),): int(mode is self.access_controller.mode) for mode in Mode}

    def next_expiry(self) -> float | None:
        node = self.access_controller.node
        now = node.unix_ms()
        ends = (each.token.expires_unix_ms for each in node.enforcement.expiries().tokens)
        return next((end / 1000 for end in ends if end > now), None)

    def admin_expiry(self) -> float | None:
        last = self.access_controller.node.enforcement.expiries().admin_unix_ms
        return None if last is None else last / 1000

    def refusals(self) -> Values:
        return {
            (reason.value, "dry_run" if is_dry_run else "on"): count
            for (reason, is_dry_run), count in self.access_controller.refusals.totals.items()
        }

    def unfinished_runs(self) -> Values | None:
        found = self.backlog
        return found and {("failed",): found.failed_runs, ("crashed",): found.crashed_runs}

    def certificates(self) -> Values:
        ends = self.host.certificate_ends()
        return {(use,): end.timestamp() for use, end in ends.items()}


def buckets(histogram: Histogram) -> Buckets:
    return Buckets(histogram.bounds, tuple(histogram.counts), histogram.sum)


# -- The metrics


class Metric(NamedTuple):
    """The definition of one metric. `name` lacks the `kvraft_` prefix."""

    name: str
    kind: Kind
    help: str
    read: Callable[[NodeSample], Value | Values | None]
    """The function that computes the metric's values. If it returns None, the metric is omitted."""
    labels: tuple[str, ...] = ()
    alerts: bool = False
    """Whether an alert in monitoring/alerts.yml uses the metric."""


GAUGE, COUNTER, HISTOGRAM = Kind.GAUGE, Kind.COUNTER, Kind.HISTOGRAM
TABLE: Final[Mapping[str, tuple[Metric, ...]]] = {
    "Cluster": (
        Metric(
            "node_info",
            Kind.INFO,
            "Always 1. The labels give the node's name, its kvraft version, and its cluster ID "
            "(empty before bootstrap).",
            NodeSample.info,
            ("name", "version", "cluster_id"),
            alerts=True,
        ),
        Metric(
            "has_leader",
            GAUGE,
            "1 if the node knows the current leader, otherwise 0.",
            lambda seen: seen.node.leader is not None,
            alerts=True,
        ),
        Metric(
            "is_leader", GAUGE, "1 if the node is the leader, otherwise 0.", lambda seen: seen.leads
        ),
        Metric(
            "quorum_reachable",
            GAUGE,
            "1 if the node can serve writes and linearizable reads; 0 if it rejects them with "
            "NO_QUORUM.",
            lambda seen: seen.node.quorum_reachable,
            alerts=True,
        ),
        Metric(
            "rejoining",
            GAUGE,
            "1 while the node does not count towards a quorum yet, for example after a start with "
            "an empty disk.",
            lambda seen: seen.consensus.role is Role.REJOINING,
            alerts=True,
        ),
        Metric(
            "voters",
            GAUGE,
            "Number of voting members. Absent until the node knows the membership.",
            lambda seen: seen.members(seen.consensus.voters),
            alerts=True,
        ),
        Metric(
            "learners",
            GAUGE,
            "Number of learners: members that receive the log but do not vote yet. Absent until "
            "the node knows the membership.",
            lambda seen: seen.members(seen.consensus.learners),
            alerts=True,
        ),
        Metric(
            "is_learner",
            GAUGE,
            "1 if the node is a learner, otherwise 0.",
            lambda seen: seen.consensus.name in seen.consensus.learners,
            alerts=True,
        ),
        Metric("term", GAUGE, "The node's current Raft term.", lambda seen: seen.consensus.term),
        Metric(
            "leader_changes_total",
            COUNTER,
            "Number of times the node became leader or started to follow a leader.",
            lambda seen: seen.counter("leader_changes"),
            alerts=True,
        ),
        Metric(
            "elections_total",
            COUNTER,
            "Number of elections in which the node was a candidate.",
            lambda seen: seen.counter("elections"),
        ),
        Metric(
            "prevotes_total",
            COUNTER,
            "Number of pre-vote rounds that the node started.",
            lambda seen: seen.counter("prevotes"),
        ),
        Metric(
            "peer_connected",
            GAUGE,
            "1 if the node and the member named by `peer` are connected in both directions.",
            lambda seen: seen.peers(lambda peer: peer.connected),
            ("peer",),
            alerts=True,
        ),
        Metric(
            "peer_is_learner",
            GAUGE,
            "1 if the member named by `peer` is a learner, otherwise 0.",
            lambda seen: seen.peers(lambda peer: peer.name in seen.consensus.learners),
            ("peer",),
            alerts=True,
        ),
        Metric(
            "peer_contact_age_seconds",
            GAUGE,
            "Time since the leader's last confirmed contact with the follower named by `peer`. "
            "Reported only by the leader.",
            lambda seen: seen.peers(
                lambda peer: None if peer.contact_age_ms is None else peer.contact_age_ms / 1000
            ),
            ("peer",),
            alerts=True,
        ),
        Metric(
            "peer_lag_entries",
            GAUGE,
            "Replication lag of the follower named by `peer`, in log entries. Reported only by "
            "the leader.",
            NodeSample.lag,
            ("peer",),
        ),
        Metric(
            "warnings",
            GAUGE,
            "Number of warnings that `kvraft status` shows for the node, except STRANGERS_LIMITED, "
            "which needs no operator.",
            lambda seen: sum(it.code is not Code.STRANGERS_LIMITED for it in seen.status.problems),
            alerts=True,
        ),
        Metric(
            "warnings_by_code",
            GAUGE,
            "Number of the node's current warnings with the warning code `code`. Codes without a "
            "current warning are absent.",
            lambda seen: Counter((each.code.name,) for each in seen.status.problems),
            ("code",),
            alerts=True,
        ),
        Metric(
            "audit_lines_dropped_total",
            COUNTER,
            "Lines of the audit log that were lost because its output was full, slow or absent, or "
            "because of a flood of refusals.",
            lambda seen: seen.host.audit.dropped,
            alerts=True,
        ),
        Metric(
            "state_hash_mismatch",
            GAUGE,
            "1 if the last `kvraft hash` served by this node found nodes with different states.",
            lambda seen: seen.counter("state_hash_mismatch"),
            alerts=True,
        ),
    ),
    "Requests": (
        Metric(
            "requests_total",
            COUNTER,
            "Finished requests, excluding streams, by `method` and `reason`. The reason is OK, an "
            "error reason, or UNANSWERED if no response was sent.",
            NodeSample.requests,
            ("method", "reason"),
            alerts=True,
        ),
        Metric(
            "admission_rejections_total",
            COUNTER,
            "Writes that the node has rejected with OVERLOAD, by `cause`: `input_wait`, "
            "`retry_wait`, `leader_wait` or `leader_full`. The leader also counts the attempts "
            "that a node repeats for etcd clients.",
            lambda seen: {(str(cause),): count for cause, count in seen.rejected.items()},
            ("cause",),
        ),
        Metric(
            "access_mode",
            GAUGE,
            "1 for the access `mode` that this node enforces, and 0 for the others: off, dry_run, "
            "on.",
            NodeSample.access_modes,
            ("mode",),
            alerts=True,
        ),
        Metric(
            "token_expires_timestamp_seconds",
            GAUGE,
            "Unix time at which the next token expires, unless its user has a newer token with the "
            "same label. Absent if no such token exists.",
            NodeSample.next_expiry,
        ),
        Metric(
            "admin_credential_expires_timestamp_seconds",
            GAUGE,
            "Unix time at which the last credential of an administrator expires. Absent if an "
            "administrator has a permanent credential.",
            NodeSample.admin_expiry,
        ),
        Metric(
            "access_refusals_total",
            COUNTER,
            "Requests and streams that access control refused, by `reason` and `mode`. In the mode "
            "dry_run, they were served nevertheless.",
            NodeSample.refusals,
            ("reason", "mode"),
            alerts=True,
        ),
        Metric(
            "request_seconds",
            HISTOGRAM,
            "Time from receiving a request to its first response, by `method`. In gRPC pipelines, "
            "one request in 16 is sampled.",
            NodeSample.request_seconds,
            ("method",),
            alerts=True,
        ),
        Metric(
            "connections",
            GAUGE,
            "Open client connections by `protocol`: grpc counts pipeline streams, and http counts "
            "HTTP connections.",
            lambda seen: seen.connections,
            ("protocol",),
        ),
        Metric(
            "listener_connections",
            GAUGE,
            "Open TCP connections by `listener`: client, http or metrics. With `--grpc-server "
            "grpcio`, the client listener is absent.",
            lambda seen: seen.listeners(lambda listener: listener.connections),
            ("listener",),
        ),
        Metric(
            "connections_refused_total",
            COUNTER,
            "Connections that were closed at once because the `listener` had reached its limit.",
            lambda seen: seen.listeners(lambda listener: listener.refusals),
            ("listener",),
        ),
        Metric(
            "client_buffer_bytes",
            GAUGE,
            "Memory used by unfinished requests and unread responses, on all client connections.",
            lambda seen: seen.buffers.used,
        ),
        Metric(
            "client_buffer_limit_bytes",
            GAUGE,
            "Memory budget for unfinished requests and unread responses.",
            lambda seen: seen.buffers.limit,
        ),
        Metric(
            "client_buffer_evictions_total",
            COUNTER,
            "Stalled calls and connections that the node ended to stay within its memory budget.",
            lambda seen: seen.buffers.evictions,
        ),
        Metric(
            "malformed_frames_total",
            COUNTER,
            "Invalid messages received on the peer port, usually from a program that is not a "
            "node.",
            lambda seen: seen.counter("malformed_frames"),
            alerts=True,
        ),
    ),
    "Writes and reads": (
        Metric(
            "commit_index",
            GAUGE,
            "Index of the newest log entry that the node knows to be committed.",
            lambda seen: seen.consensus.commit_index,
            alerts=True,
        ),
        Metric(
            "applied_index",
            GAUGE,
            "Index of the newest log entry that the node has applied to its state.",
            lambda seen: seen.consensus.applied_index,
            alerts=True,
        ),
        Metric(
            "commands_total",
            COUNTER,
            "Commands, such as writes, that the node proposed as leader.",
            lambda seen: seen.counter("commands"),
        ),
        Metric(
            "entries_total",
            COUNTER,
            "Log entries that the node proposed as leader. Each entry holds a batch of commands.",
            lambda seen: seen.counter("entries"),
        ),
        Metric(
            "commit_seconds",
            HISTOGRAM,
            "Time from proposing a log entry to applying it. Measured only on the leader.",
            lambda seen: buckets(seen.node.timings.commit),
            alerts=True,
        ),
        Metric(
            "fsync_seconds",
            HISTOGRAM,
            "Time to write a batch of log records and fsync it.",
            lambda seen: buckets(seen.node.timings.write),
            alerts=True,
        ),
        Metric(
            "apply_seconds",
            HISTOGRAM,
            "Time to apply one log entry to the state machine.",
            lambda seen: buckets(seen.node.timings.apply),
        ),
        Metric(
            "read_barriers_total",
            COUNTER,
            "ReadIndex rounds for linearizable reads. Concurrent reads share one round.",
            lambda seen: seen.counter("barriers"),
        ),
        Metric(
            "read_barrier_seconds",
            HISTOGRAM,
            "Duration of a successful ReadIndex round.",
            lambda seen: buckets(seen.node.timings.barrier),
        ),
    ),
    "Machine": (
        Metric(
            "loop_busy_ratio",
            GAUGE,
            "Fraction of the last minute in which the event loop was running or waiting for a CPU.",
            lambda seen: seen.counter("loop_busy_permille") / 1000,
            alerts=True,
        ),
        Metric(
            "loop_longest_stall_seconds",
            GAUGE,
            "Longest time for which the event loop was blocked during the last minute.",
            lambda seen: seen.counter("loop_longest_stall_us") / 1e6,
        ),
        Metric(
            "scheduler_run_seconds_total",
            COUNTER,
            "Time that the event loop has spent on the work of each priority class.",
            lambda seen: seen.classes(lambda usage: usage.spent_s),
            ("priority",),
        ),
        Metric(
            "scheduler_wait_seconds_total",
            COUNTER,
            "Time that the steps of each priority class have waited in the scheduler's queue.",
            lambda seen: seen.classes(lambda usage: usage.waited_s),
            ("priority",),
        ),
        Metric(
            "scheduler_waits_total",
            COUNTER,
            "Number of steps of each priority class that have passed the scheduler's queue.",
            lambda seen: seen.classes(lambda usage: usage.waits),
            ("priority",),
        ),
        Metric(
            "disk_stalls_total",
            COUNTER,
            "Number of times a disk call exceeded the stall timeout. A leader with a stalled "
            "disk hands over to a healthier follower.",
            lambda seen: seen.counter("disk_stalls"),
        ),
        Metric(
            "disk_hung_seconds",
            GAUGE,
            "Age of the disk call that has exceeded the stall timeout, or 0 if there is none.",
            lambda seen: seen.counter("disk_hung_ms") / 1000,
            alerts=True,
        ),
        Metric(
            "damaged_files_total",
            COUNTER,
            "Number of times the node found a damaged data file and started a repair.",
            lambda seen: seen.counter("damaged_files"),
            alerts=True,
        ),
        Metric(
            "disk_free_bytes",
            GAUGE,
            "Free space on the file system of the data directory.",
            lambda seen: seen.host.free_disk_bytes(),
            alerts=True,
        ),
        Metric(
            "disk_recommended_bytes",
            GAUGE,
            "Free disk space below which the node warns. It depends on the size of the store.",
            lambda seen: seen.counter("disk_recommended_bytes"),
            alerts=True,
        ),
        Metric(
            "disk_needed_bytes",
            GAUGE,
            "Free disk space below which the node, as the leader, rejects writes that add data.",
            lambda seen: seen.counter("disk_needed_bytes"),
        ),
        Metric(
            "log_written_bytes_total",
            COUNTER,
            "Bytes written to the Raft log.",
            lambda seen: seen.counter("log_bytes"),
        ),
        Metric(
            "last_snapshot_timestamp_seconds",
            GAUGE,
            "Unix time at which the node wrote or received its newest snapshot, or loaded it at "
            "startup. 0 if the node has no snapshot.",
            lambda seen: seen.counter("last_snapshot_s"),
        ),
        Metric(
            "last_backup_timestamp_seconds",
            GAUGE,
            "Unix time at which the node last sent a complete backup. 0 if it has sent none since "
            "it started.",
            lambda seen: seen.node.last_backup_s,
            alerts=True,
        ),
        Metric(
            "last_archive_timestamp_seconds",
            GAUGE,
            "Unix time of the newest state that an archiver has stored, as reported to this node. "
            "0 if no archiver has reported one since the node started.",
            lambda seen: seen.node.last_archive_s,
            alerts=True,
        ),
        Metric(
            "last_archive_gap_timestamp_seconds",
            GAUGE,
            "Unix time at which an archiver last found that the nodes had dropped entries which "
            "its archive lacks. 0 if no archiver has reported a gap since the node started.",
            lambda seen: seen.node.last_archive_gap_s,
            alerts=True,
        ),
        Metric(
            "certificate_expires_timestamp_seconds",
            GAUGE,
            "Unix time at which the node's TLS certificate expires. `use` distinguishes the "
            "certificate for clients from the certificate for peers.",
            NodeSample.certificates,
            ("use",),
            alerts=True,
        ),
    ),
    "Space": (
        Metric("keys", GAUGE, "Number of keys in the store.", lambda seen: seen.amounts.keys),
        Metric(
            "state_bytes",
            GAUGE,
            "Total size of all keys and values.",
            lambda seen: seen.amounts.state_bytes,
            alerts=True,
        ),
        Metric(
            "state_limit_bytes",
            GAUGE,
            "Limit on the total size of all keys and values. At the limit, writes that add data "
            "fail with NO_SPACE.",
            lambda seen: seen.status.state_limit_bytes,
            alerts=True,
        ),
        Metric(
            "memory_needed_bytes",
            GAUGE,
            "Estimated peak memory that the node needs for the store's current contents.",
            lambda seen: seen.counter("memory_needed_bytes"),
            alerts=True,
        ),
        Metric(
            "memory_limit_bytes",
            GAUGE,
            "Memory available to the node; 0 if unknown. The voter with the least memory limits "
            "the size of the store.",
            lambda seen: seen.counter("memory_limit_bytes"),
            alerts=True,
        ),
        Metric(
            "leases",
            GAUGE,
            "Number of granted leases, excluding the implicit leases of writes with a TTL.",
            lambda seen: seen.status.leases,
            alerts=True,
        ),
        Metric(
            "leases_limit",
            GAUGE,
            "Maximum number of granted leases.",
            lambda seen: seen.node.limits.leases,
            alerts=True,
        ),
        Metric(
            "sessions",
            GAUGE,
            "Number of open client sessions.",
            lambda seen: seen.node.sessions,
            alerts=True,
        ),
        Metric(
            "sessions_limit",
            GAUGE,
            "Maximum number of open client sessions.",
            lambda seen: seen.node.limits.sessions,
            alerts=True,
        ),
        Metric(
            "stored_outcomes_bytes",
            GAUGE,
            "Memory used by the write results that are stored to deduplicate retries.",
            lambda seen: seen.amounts.outcome_bytes,
            alerts=True,
        ),
        Metric(
            "stored_outcomes_limit_bytes",
            GAUGE,
            "Maximum memory for the write results that are stored to deduplicate retries.",
            lambda seen: seen.node.limits.outcome_bytes,
            alerts=True,
        ),
    ),
    "Limits": (
        Metric(
            "resource_used",
            GAUGE,
            "Use of each `resource` that has a limit. The `scope` is node, cluster, or strangers "
            "for the allowances of callers without a valid credential.",
            lambda seen: {(use.scope.value, use.resource): use.used for use in seen.uses},
            ("scope", "resource"),
            alerts=True,
        ),
        Metric(
            "resource_limit",
            GAUGE,
            "Limit of each `resource`, at which requests are rejected or strangers are evicted.",
            lambda seen: {(use.scope.value, use.resource): use.limit for use in seen.uses},
            ("scope", "resource"),
            alerts=True,
        ),
        Metric(
            "stranger_evictions_total",
            COUNTER,
            "Connections and calls without a valid credential that the node ended to make room, "
            "by the `resource` that was full.",
            lambda seen: {(name,): each.evictions for name, each in seen.allowances.items()},
            ("resource",),
        ),
    ),
    "Locks and watches": (
        Metric(
            "locks_held",
            GAUGE,
            "Number of lock requests that currently hold their locks.",
            lambda seen: seen.node.lock_requests - seen.node.contention.waiting,
        ),
        Metric(
            "lock_waiters",
            GAUGE,
            "Number of lock requests that are waiting in a queue.",
            lambda seen: seen.node.contention.waiting,
        ),
        Metric(
            "lock_wait_seconds_total",
            COUNTER,
            "Total time that lock requests spent waiting, whether or not they got the lock.",
            lambda seen: seen.node.contention.waited_ms / 1000,
        ),
        Metric(
            "lock_waits_abandoned_total",
            COUNTER,
            "Lock requests that left the queue without the lock: after a timeout, a cancellation "
            "or the loss of the client.",
            lambda seen: seen.node.contention.abandoned,
        ),
        Metric(
            "locks_too_long",
            GAUGE,
            "Number of lock holders that have exceeded their `max_hold` time.",
            lambda seen: seen.node.contention.held_too_long(seen.status.cluster_time_ms),
            alerts=True,
        ),
        Metric(
            "watches", GAUGE, "Number of open watches on the node.", lambda seen: seen.node.watches
        ),
        Metric(
            "watch_lag_revisions",
            GAUGE,
            "Number of revisions by which the node's slowest watch lags behind the store.",
            lambda seen: seen.node.watch_lag,
        ),
        Metric(
            "history_age_seconds",
            GAUGE,
            "Age of the oldest change in the history. A watch that was interrupted for longer may "
            "be unable to resume.",
            lambda seen: seen.node.history_age_s,
        ),
        Metric(
            "watches_ended_total",
            COUNTER,
            "Watches that were closed, by `reason`: CLOSED if the client closed the watch, "
            "otherwise the cause for which the node closed it.",
            lambda seen: {(why,): count for why, count in seen.node.watch_ends.items()},
            ("reason",),
        ),
    ),
    "Runs and queues": (
        Metric(
            "unfinished_runs",
            GAUGE,
            "Number of idempotent calls and once-only jobs that wait for an operator, by `state`: "
            "failed or crashed. Absent until the node has read all key names once.",
            NodeSample.unfinished_runs,
            ("state",),
            alerts=True,
        ),
        Metric(
            "dead_letters",
            GAUGE,
            "Number of queue items that have used all their attempts. Absent until the node has "
            "read all key names once.",
            lambda seen: seen.backlog and seen.backlog.dead_letters,
            alerts=True,
        ),
    ),
}
"""All metrics, grouped as on the dashboard."""
METRICS: Final = tuple(metric for group in TABLE.values() for metric in group)


# -- Rendering the metrics
#
# Rendering runs on a separate thread, which often yields the GIL to the event loop.


FRESH_S: Final = 1.0
"""Time for which scrapes reuse the last sample of the metrics."""
LINES_AT_ONCE: Final = 50
GIVE_WAY_S: Final = 50e-6
"""The thread that renders metrics sleeps this long between batches of lines, to release the GIL.
Otherwise the event loop could wait 5 ms for the GIL.
"""
SUFFIXES: Final = {Kind.COUNTER: "_total", Kind.INFO: "_info", Kind.GAUGE: "", Kind.HISTOGRAM: ""}
"""Name suffixes that the Prometheus client library adds by itself."""


class _Seen(NamedTuple):
    """The values of all metrics at one moment."""

    at: float
    values: Mapping[str, Values]
    texts: dict[str, bytes]
    """The rendered sample, cached by content type."""


class _Writer:
    """Renders the metrics of one node. Only the rendering thread uses it."""

    def __init__(self) -> None:
        self._values: Mapping[str, Values] = {}
        self._registry = CollectorRegistry()
        for collector in (ProcessCollector, PlatformCollector, GCCollector):
            collector(registry=self._registry)
        self._registry.register(self)

    def write(self, seen: _Seen, accept: str) -> tuple[str, bytes]:
        """Return the best content type for the Accept header, and the metrics in that format."""
        encode, kind = choose_encoder(accept)
        if kind not in seen.texts:
            self._values = seen.values
            seen.texts[kind] = encode(self._registry)
        return kind, seen.texts[kind]

    def collect(self) -> Iterator[Family]:
        for metric in METRICS:
            name = f"{PREFIX}{metric.name}"
            family = Family(name.removesuffix(SUFFIXES[metric.kind]), metric.help, metric.kind)
            samples = Samples(name, metric.labels, self._values.get(metric.name, {}))
            family.samples = samples  # type: ignore[assignment]  # it is only iterated over
            yield family


class Samples:
    """The output lines of one metric."""

    def __init__(self, name: str, labels: Sequence[str], values: Values) -> None:
        self._name = name
        self._labels = labels
        self._values = values

    def __iter__(self) -> Iterator[Sample]:
        """Yield the samples, and sleep regularly so that the event loop gets the GIL."""
        for number, (name, labels, value) in enumerate(self._lines()):
            if number % LINES_AT_ONCE == 0:
                time.sleep(GIVE_WAY_S)
            yield Sample(name, labels, value)

    def _lines(self) -> Iterator[tuple[str, dict[str, str], float]]:
        for given, value in self._values.items():
            labels = dict(zip(self._labels, given, strict=True))
            if not isinstance(value, Buckets):
                yield self._name, labels, value
                continue
            count = 0
            for bound, more in zip((*value.bounds, "+Inf"), value.counts, strict=True):
                count += more
                yield f"{self._name}_bucket", {**labels, "le": str(bound)}, count
            yield f"{self._name}_count", labels, count
            yield f"{self._name}_sum", labels, value.sum


class Metrics:
    """Serves a node's metrics and its slow requests over HTTP."""

    def __init__(self, services: Services, http: Sized, listeners: Listeners) -> None:
        self._services = services
        self._listeners = listeners
        self._http = http
        self._seen: _Seen | None = None
        self._writer = _Writer()
        self._thread = ThreadPoolExecutor(1, "kvraft-metrics")

    async def render(self, accept: str) -> tuple[str, bytes]:
        """Return the content type and the text of all metrics."""
        now, seen = self._services.gateway.now(), self._seen
        if seen is None or now - seen.at >= FRESH_S:
            seen = self._seen = _Seen(now, self._sample(), {})
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._thread, self._writer.write, seen, accept)

    def _sample(self) -> Mapping[str, Values]:
        seen = NodeSample(self._services, self._http, self._listeners)
        found: dict[str, Values] = {}
        for metric in METRICS:
            value = metric.read(seen)
            if value is not None:
                found[metric.name] = value if isinstance(value, Mapping) else {(): value}
        return found

    async def answer(self, request: Request, _query: Query) -> Response:
        """Serve `GET /metrics`."""
        kind, text = await self.render(request.headers.get("accept", ""))
        return Response(200, [("Content-Type", kind)], text)

    async def activity(self, _request: Request, query: Query) -> Response:
        """Serve `GET /v1/activity`: the few metrics that the console draws, as JSON."""
        query.end()
        services = self._services
        figures, backlog = services.figures(), services.backlog.counts()
        timings = figures.timings
        totals = services.traffic.totals()
        found = {
            "at": totals.seconds,
            "requests": totals.requests,
            "errors": totals.errors,
            "commits": {"count": totals.commits, "seconds": totals.commit_seconds},
            "fsyncs": {"count": sum(timings.write.counts), "seconds": timings.write.sum},
            "leases": figures.amounts.leases,
            "unfinished_runs": backlog and backlog.failed_runs + backlog.crashed_runs,
            "dead_letters": backlog and backlog.dead_letters,
            "cluster": [each._asdict() for each in services.traffic.activity.history],
        }
        return Response(200, [("Content-Type", JSON_TYPE)], to_json(found))

    async def slow(self, _request: Request, query: Query) -> Response:
        """Serve `GET /v1/slow`: the recent slow requests, newest first."""
        query.end()
        found = [
            {"at": each.at.isoformat(), "seconds": each.seconds, "method": each.method}
            | {"parts": each.parts}
            for each in reversed(self._services.traffic.slow.last)
        ]
        return Response(200, [("Content-Type", JSON_TYPE)], to_json(found))
