"""What Prometheus reads: one table of metrics, from which the dashboard is made too."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from concurrent.futures import ThreadPoolExecutor
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.api.services import Services
from kvraft.api.traffic import OK
from kvraft.consensus.port import PeerStatus, Role
from kvraft.core.commands import Reason
from kvraft.frontends.http.calls import JSON_TYPE, Query, to_json
from kvraft.frontends.http.connection import Request, Response
from kvraft.replica.contention import Histogram

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry
    from prometheus_client.core import Metric as Family
    from prometheus_client.samples import Sample

PREFIX: Final = "kvraft_"
ALERTING: Final = frozenset({Reason.NO_QUORUM, Reason.OVERLOAD, Reason.UNKNOWN_RESULT})
"""Reasons that alerts are about: counted from 0 on, as rates need it. The others appear with their
first request, because all of them for each method would be 1,400 time series a node."""

# -- What is read from the node
#
# All of it is read in one turn of the loop, and none of it takes longer in a larger store.


class Kind(StrEnum):
    """The types of metrics, in Prometheus' words."""

    GAUGE = "gauge"
    COUNTER = "counter"
    HISTOGRAM = "histogram"
    INFO = "info"


class Buckets(NamedTuple):
    """A histogram as it was at one moment."""

    bounds: Sequence[float]
    counts: Sequence[int]
    sum: float


Value = float | Buckets
Values = Mapping[tuple[str, ...], Value]
"""A value for each combination of the labels' values."""


class Look:
    """One look at a node."""

    def __init__(self, services: Services, http: Sized) -> None:
        """`http`: the open HTTP connections."""
        self.traffic, self.node = services.traffic, services.figures()
        self.amounts, self.status = self.node.amounts, self.node.status
        self.consensus = self.status.consensus
        self.host = services.host_status
        self.connections: Values = {("grpc",): len(services.pipelines), ("http",): len(http)}

    @property
    def leads(self) -> bool:
        """Whether the node leads."""
        return self.consensus.role is Role.LEADER

    def counter(self, name: str) -> int:
        """Return one of the counters that `status` shows."""
        return self.status.counters.get(name, 0)

    def peers(self, of: Callable[[PeerStatus], float | None]) -> Values:
        """Return a figure of each peer for which it is known."""
        found = {(peer.name,): of(peer) for peer in self.consensus.peers}
        return {peer: value for peer, value in found.items() if value is not None}

    def members(self, names: Sized) -> int | None:
        """Return the number of some members, if the node knows the members."""
        return len(names) if self.consensus.voters else None

    def info(self) -> Values:
        """Return who the node is."""
        cluster = f"{self.status.cluster_id:016x}" if self.status.cluster_id else ""
        return {(self.consensus.name, self.status.version, cluster): 1}

    def lag(self) -> Values:
        """Return how far each follower is behind; only the leader knows."""
        last = self.consensus.last_index
        return self.peers(lambda peer: last - peer.match_index if self.leads else None)

    def requests(self) -> Values:
        """Return how requests ended, by method."""
        return {
            (method.name, end): count
            for method in self.traffic.methods
            for end, count in method.ends.items()
            if count or end == OK or end in ALERTING
        }

    def request_seconds(self) -> Values:
        """Return how long requests took, by method."""
        return {(each.name,): buckets(each.seconds) for each in self.traffic.methods}

    def certificates(self) -> Values:
        """Return when each certificate ends."""
        ends = self.host.certificate_ends()
        return {(use,): end.timestamp() for use, end in ends.items()}


def buckets(histogram: Histogram) -> Buckets:
    """Copy a histogram."""
    return Buckets(histogram.bounds, tuple(histogram.counts), histogram.sum)


# -- The metrics


class Metric(NamedTuple):
    """One metric, without the prefix in its name."""

    name: str
    kind: Kind
    help: str
    read: Callable[[Look], Value | Values | None]
    """Returns its value, or one for each combination of labels; None: unknown here and now."""
    labels: tuple[str, ...] = ()
    alerts: bool = False
    """Whether an alert depends on it (monitoring/alerts.yml)."""


GAUGE, COUNTER, HISTOGRAM = Kind.GAUGE, Kind.COUNTER, Kind.HISTOGRAM
TABLE: Final[Mapping[str, tuple[Metric, ...]]] = {
    "Cluster": (
        Metric(
            "node_info",
            Kind.INFO,
            "Always 1; the labels say who the node is.",
            Look.info,
            ("name", "version", "cluster_id"),
            alerts=True,
        ),
        Metric(
            "has_leader",
            GAUGE,
            "Whether the node knows a leader.",
            lambda look: look.node.leader is not None,
            alerts=True,
        ),
        Metric("is_leader", GAUGE, "Whether the node leads.", lambda look: look.leads),
        Metric(
            "quorum_reachable",
            GAUGE,
            "Whether the node can serve what needs a majority.",
            lambda look: look.node.quorum_reachable,
            alerts=True,
        ),
        Metric(
            "rejoining",
            GAUGE,
            "Whether the node came with an empty disk and counts for nothing yet.",
            lambda look: look.consensus.role is Role.REJOINING,
            alerts=True,
        ),
        Metric(
            "voters",
            GAUGE,
            "Members that count for a majority; absent while the node does not know them.",
            lambda look: look.members(look.consensus.voters),
            alerts=True,
        ),
        Metric(
            "learners",
            GAUGE,
            "Members that were added and have no vote yet.",
            lambda look: look.members(look.consensus.learners),
            alerts=True,
        ),
        Metric(
            "is_learner",
            GAUGE,
            "Whether the node is a learner.",
            lambda look: look.consensus.name in look.consensus.learners,
            alerts=True,
        ),
        Metric("term", GAUGE, "The current Raft term.", lambda look: look.consensus.term),
        Metric(
            "leader_changes_total",
            COUNTER,
            "How often the node began to lead, or to follow a leader.",
            lambda look: look.counter("leader_changes"),
            alerts=True,
        ),
        Metric(
            "elections_total",
            COUNTER,
            "How often the node stood for election.",
            lambda look: look.counter("elections"),
        ),
        Metric(
            "prevotes_total",
            COUNTER,
            "How often the node asked whether it would be elected.",
            lambda look: look.counter("prevotes"),
        ),
        Metric(
            "peer_connected",
            GAUGE,
            "Whether the node and a peer are connected in both directions.",
            lambda look: look.peers(lambda peer: peer.connected),
            ("peer",),
            alerts=True,
        ),
        Metric(
            "peer_is_learner",
            GAUGE,
            "Whether a peer is a learner, which no majority needs.",
            lambda look: look.peers(lambda peer: peer.name in look.consensus.learners),
            ("peer",),
            alerts=True,
        ),
        Metric(
            "peer_contact_age_seconds",
            GAUGE,
            "Time since a follower was last known to hear the leader; only on the leader.",
            lambda look: look.peers(
                lambda peer: None if peer.contact_age_ms is None else peer.contact_age_ms / 1000
            ),
            ("peer",),
            alerts=True,
        ),
        Metric(
            "peer_lag_entries",
            GAUGE,
            "Log entries that a follower lacks; only on the leader.",
            Look.lag,
            ("peer",),
        ),
        Metric(
            "warnings",
            GAUGE,
            "Warnings that `kvraft status` shows for the node, with their reasons.",
            lambda look: len(look.status.problems),
            alerts=True,
        ),
        Metric(
            "warnings_by_code",
            GAUGE,
            "The node's warnings by their code; a code without a warning is left out.",
            lambda look: Counter((each.code.name,) for each in look.status.problems),
            ("code",),
        ),
        Metric(
            "state_hash_mismatch",
            GAUGE,
            "Whether nodes had different states when `kvraft hash` last asked this one.",
            lambda look: look.counter("state_hash_mismatch"),
            alerts=True,
        ),
    ),
    "Requests": (
        Metric(
            "requests_total",
            COUNTER,
            "Requests by method and how they ended: OK, or the reason of the error. No streams.",
            Look.requests,
            ("method", "reason"),
            alerts=True,
        ),
        Metric(
            "request_seconds",
            HISTOGRAM,
            "Time to the first answer. In pipelines, one in 16 is timed, and counts for all.",
            Look.request_seconds,
            ("method",),
            alerts=True,
        ),
        Metric(
            "connections",
            GAUGE,
            "Open connections of clients: pipelines over gRPC, and HTTP.",
            lambda look: look.connections,
            ("protocol",),
        ),
        Metric(
            "malformed_frames_total",
            COUNTER,
            "Messages on the peer port that no node sends.",
            lambda look: look.counter("malformed_frames"),
            alerts=True,
        ),
    ),
    "Writes and reads": (
        Metric(
            "commit_index",
            GAUGE,
            "The newest log entry that is known to be committed.",
            lambda look: look.consensus.commit_index,
            alerts=True,
        ),
        Metric(
            "applied_index",
            GAUGE,
            "The newest log entry that is applied.",
            lambda look: look.consensus.applied_index,
            alerts=True,
        ),
        Metric(
            "commands_total",
            COUNTER,
            "Commands that the node proposed as leader.",
            lambda look: look.counter("commands"),
        ),
        Metric(
            "entries_total",
            COUNTER,
            "Log entries that the node proposed as leader; each has a batch of commands.",
            lambda look: look.counter("entries"),
        ),
        Metric(
            "commit_seconds",
            HISTOGRAM,
            "Time from proposing an entry to having applied it; only on the leader.",
            lambda look: buckets(look.node.timings.commit),
            alerts=True,
        ),
        Metric(
            "fsync_seconds",
            HISTOGRAM,
            "Time to write and sync a batch of log records.",
            lambda look: buckets(look.node.timings.write),
            alerts=True,
        ),
        Metric(
            "apply_seconds",
            HISTOGRAM,
            "Time to apply an entry.",
            lambda look: buckets(look.node.timings.apply),
        ),
        Metric(
            "read_barriers_total",
            COUNTER,
            "Rounds to confirm reads; many reads share one.",
            lambda look: look.counter("barriers"),
        ),
        Metric(
            "read_barrier_seconds",
            HISTOGRAM,
            "Time of such a round that succeeded.",
            lambda look: buckets(look.node.timings.barrier),
        ),
    ),
    "Machine": (
        Metric(
            "loop_busy_ratio",
            GAUGE,
            "Part of the last minute in which the event loop worked, or waited for a processor.",
            lambda look: look.counter("loop_busy_permille") / 1000,
            alerts=True,
        ),
        Metric(
            "loop_longest_stall_seconds",
            GAUGE,
            "Longest time in the last minute for which the event loop was held up.",
            lambda look: look.counter("loop_longest_stall_us") / 1e6,
        ),
        Metric(
            "disk_stalls_total",
            COUNTER,
            "How often the disk hung, so that a leader fell silent.",
            lambda look: look.counter("disk_stalls"),
        ),
        Metric(
            "damaged_files_total",
            COUNTER,
            "How often the node found its files damaged, and replaced them.",
            lambda look: look.counter("damaged_files"),
            alerts=True,
        ),
        Metric(
            "disk_free_bytes",
            GAUGE,
            "Free space on the disk with the data.",
            lambda look: look.host.free_disk_bytes(),
            alerts=True,
        ),
        Metric(
            "log_written_bytes_total",
            COUNTER,
            "Bytes written to the log.",
            lambda look: look.counter("log_bytes"),
        ),
        Metric(
            "last_snapshot_timestamp_seconds",
            GAUGE,
            "When the node got its newest snapshot, or started with it; 0: it has none.",
            lambda look: look.counter("last_snapshot_s"),
        ),
        Metric(
            "last_backup_timestamp_seconds",
            GAUGE,
            "When the node last sent a whole backup; 0: not since it started.",
            lambda look: look.traffic.last_backup_s,
            alerts=True,
        ),
        Metric(
            "certificate_expires_timestamp_seconds",
            GAUGE,
            "When the node's certificate for clients or peers ends.",
            Look.certificates,
            ("use",),
            alerts=True,
        ),
    ),
    "Space": (
        Metric("keys", GAUGE, "Number of keys.", lambda look: look.amounts.keys),
        Metric(
            "state_bytes",
            GAUGE,
            "Bytes of all keys and values.",
            lambda look: look.amounts.state_bytes,
            alerts=True,
        ),
        Metric(
            "state_limit_bytes",
            GAUGE,
            "Most bytes of all keys and values.",
            lambda look: look.status.state_limit_bytes,
            alerts=True,
        ),
        Metric(
            "memory_needed_bytes",
            GAUGE,
            "Memory that the node needs for what the store holds, at its highest.",
            lambda look: look.counter("memory_needed_bytes"),
            alerts=True,
        ),
        Metric(
            "memory_limit_bytes",
            GAUGE,
            "Memory that the node may use; 0: unknown. That of the smallest voter counts for all.",
            lambda look: look.counter("memory_limit_bytes"),
            alerts=True,
        ),
        Metric(
            "leases",
            GAUGE,
            "Granted leases, without those that a write with a TTL makes.",
            lambda look: look.status.leases,
            alerts=True,
        ),
        Metric(
            "leases_limit",
            GAUGE,
            "Most granted leases.",
            lambda look: look.node.limits.leases,
            alerts=True,
        ),
        Metric(
            "sessions",
            GAUGE,
            "Open sessions.",
            lambda look: look.node.sessions,
            alerts=True,
        ),
        Metric(
            "sessions_limit",
            GAUGE,
            "Most open sessions.",
            lambda look: look.node.limits.sessions,
            alerts=True,
        ),
        Metric(
            "stored_outcomes_bytes",
            GAUGE,
            "Memory of the stored results of requests that may be repeated.",
            lambda look: look.amounts.outcome_bytes,
            alerts=True,
        ),
        Metric(
            "stored_outcomes_limit_bytes",
            GAUGE,
            "Most memory of these results.",
            lambda look: look.node.limits.outcome_bytes,
            alerts=True,
        ),
    ),
    "Locks and watches": (
        Metric(
            "locks_held",
            GAUGE,
            "Acquisitions that hold their locks.",
            lambda look: look.node.lock_requests - look.node.contention.waiting,
        ),
        Metric(
            "lock_waiters",
            GAUGE,
            "Acquisitions that wait for their locks.",
            lambda look: look.node.contention.waiting,
        ),
        Metric(
            "lock_wait_seconds_total",
            COUNTER,
            "Time spent waiting for locks, successful or not.",
            lambda look: look.node.contention.waited_ms / 1000,
        ),
        Metric(
            "lock_waits_abandoned_total",
            COUNTER,
            "Waits that ended without the lock.",
            lambda look: look.node.contention.abandoned,
        ),
        Metric(
            "locks_too_long",
            GAUGE,
            "Acquisitions that hold their locks for longer than their `max_hold`.",
            lambda look: look.node.contention.held_too_long(look.status.cluster_time_ms),
            alerts=True,
        ),
        Metric("watches", GAUGE, "Open watches.", lambda look: look.node.watches),
        Metric(
            "watch_lag_revisions",
            GAUGE,
            "Revisions that the slowest watch has still to look through.",
            lambda look: look.node.watch_lag,
        ),
        Metric(
            "watches_ended_total",
            COUNTER,
            "Watches that ended, by reason; CLOSED: by their client.",
            lambda look: {(why,): count for why, count in look.node.watch_ends.items()},
            ("reason",),
        ),
    ),
}
"""All metrics, as the dashboard groups them."""
METRICS: Final = tuple(metric for group in TABLE.values() for metric in group)


# -- Writing them as text
#
# The client library of Prometheus is loaded at the first scrape: it takes 0.2 s and 5 MiB. It
# writes on a thread of its own, and lets the loop go on often.


FRESH_S: Final = 1.0
"""Time for which a look at the node is used again."""
LINES_AT_ONCE: Final = 50
GIVE_WAY_S: Final = 50e-6
"""Pause before each metric and after so many lines: without it, the loop could wait 5 ms for the
interpreter."""
SUFFIXES: Final = {Kind.COUNTER: "_total", Kind.INFO: "_info", Kind.GAUGE: "", Kind.HISTOGRAM: ""}
"""Parts of names that the library adds by itself."""


class _Seen(NamedTuple):
    """What one look has found."""

    at: float
    values: Mapping[str, Values]
    texts: dict[str, bytes]
    """What was written of it, by type of content."""


class _Writer:
    """Writes what was seen of one node; used on one worker thread."""

    def __init__(self) -> None:
        self._registry: CollectorRegistry | None = None
        self._values: Mapping[str, Values] = {}

    def write(self, seen: _Seen, accept: str) -> tuple[str, bytes]:
        """Return the type of content that fits best, and the text."""
        from prometheus_client.exposition import choose_encoder  # noqa: PLC0415 - see above

        if self._registry is None:
            self._registry = self._new_registry()
        encode, kind = choose_encoder(accept)
        if kind not in seen.texts:
            self._values = seen.values
            seen.texts[kind] = encode(self._registry)
        return kind, seen.texts[kind]

    def _new_registry(self) -> "CollectorRegistry":
        """Return a registry for this node alone, with the process and its interpreter."""
        from prometheus_client import (  # noqa: PLC0415 - see above
            CollectorRegistry,
            GCCollector,
            PlatformCollector,
            ProcessCollector,
        )

        registry = CollectorRegistry()
        ProcessCollector(registry=registry)
        PlatformCollector(registry=registry)
        GCCollector(registry=registry)
        registry.register(self)
        return registry

    def collect(self) -> "Iterator[Family]":
        """Yield the metrics, for the registry."""
        from prometheus_client.core import Metric as Family  # noqa: PLC0415 - see above

        for metric in METRICS:
            name = f"{PREFIX}{metric.name}"
            family = Family(name.removesuffix(SUFFIXES[metric.kind]), metric.help, metric.kind)
            samples = Samples(name, metric.labels, self._values.get(metric.name, {}))
            family.samples = samples  # type: ignore[assignment]  # it is only iterated over
            yield family


class Samples:
    """The lines of one metric."""

    def __init__(self, name: str, labels: Sequence[str], values: Values) -> None:
        self._name = name
        self._labels = labels
        self._values = values

    def __iter__(self) -> "Iterator[Sample]":
        """Yield them, with a pause now and then for the loop."""
        from prometheus_client.samples import Sample  # noqa: PLC0415 - see above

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
    """The metrics of one node, and its slow requests, over HTTP."""

    def __init__(self, services: Services, http: Sized) -> None:
        """`http`: the open HTTP connections."""
        self._services = services
        self._http = http
        self._seen: _Seen | None = None
        self._writer = _Writer()
        self._thread = ThreadPoolExecutor(1, "kvraft-metrics")

    async def render(self, accept: str) -> tuple[str, bytes]:
        """Return the type of content and the text of all metrics."""
        now, seen = self._services.gateway.now(), self._seen
        if seen is None or now - seen.at >= FRESH_S:
            seen = self._seen = _Seen(now, self._look(), {})
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._thread, self._writer.write, seen, accept)

    def _look(self) -> Mapping[str, Values]:
        look = Look(self._services, self._http)
        found: dict[str, Values] = {}
        for metric in METRICS:
            value = metric.read(look)
            if value is not None:
                found[metric.name] = value if isinstance(value, Mapping) else {(): value}
        return found

    async def answer(self, request: Request, _query: Query) -> Response:
        """Answer `GET /metrics`."""
        kind, text = await self.render(request.headers.get("accept", ""))
        return Response(200, [("Content-Type", kind)], text)

    async def slow(self, _request: Request, query: Query) -> Response:
        """Answer `GET /v1/slow`: the last slow requests, the newest first."""
        query.end()
        found = [
            {"at": each.at.isoformat(), "seconds": each.seconds, "method": each.method}
            | {"parts": each.parts}
            for each in reversed(self._services.traffic.slow.last)
        ]
        return Response(200, [("Content-Type", JSON_TYPE)], to_json(found))
