"""What a node tells Prometheus: everything from the start, cheaply, and each node its own."""

import asyncio
import logging
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import grpc.aio
import pytest
import pytest_asyncio
from prometheus_client.parser import text_string_to_metric_families

from kvraft.api.execution.traffic import KEPT, UNREAD
from kvraft.api.native.cluster import HostStatus
from kvraft.api.services import SERVICES
from kvraft.core.format.commands import Outcome, Put, Reason, Release
from kvraft.frontends.http import metrics
from kvraft.frontends.http.metrics import METRICS, PREFIX, Kind, NodeSample
from kvraft.problems import Code
from kvraft.replica.outcomes import RequestFailure
from kvraft.replica.streams.topics import Kind as Watched
from kvraft.replica.streams.topics import WatchSpec
from kvraft.v1 import kv_pb2
from tests.harness.waiting import eventually
from tests.support.counting import Lines
from tests.support.nodes.grpc_wire import Wire
from tests.support.nodes.http_node import HttpNode, serving
from tests.support.nodes.lock_hub_harness import acquire
from tests.support.nodes.pipeline_stream import REQUESTS, Call, Pipe

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]
OPENMETRICS = "application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5"


@pytest.fixture(autouse=True)
def _always_fresh(monkeypatch):
    monkeypatch.setattr(metrics, "FRESH_S", 0.0)


@pytest_asyncio.fixture
async def wire(http):
    async with grpc.aio.insecure_channel(http.grpc.address) as channel:
        yield Wire(http.node, http.grpc, channel)


USUAL_METHODS = [
    f"{service.name}/{method.name}"
    for service in SERVICES.values()
    if service.name not in ("AccessService", "BacklogService", "WatchService")
    for method in service.methods
    if method.name not in ("Pipeline", "ReadLog", "Snapshot", "WatchMembers")
]
"""The methods whose metrics exist before their first call."""
SCRIPTED = {"commands_total": 12}
"""What the scripted node says that it has done."""


async def scraped(http: HttpNode) -> dict[tuple, float]:
    """Return the value of each sample, by its name and its labels' values."""
    text = (await http.ask("GET", "/metrics")).body.decode()
    return {
        (sample.name.removeprefix(PREFIX), *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


async def growth(http: HttpNode, action) -> dict[tuple, float]:
    """Return which requests were counted meanwhile."""
    before = await scraped(http)
    await action()
    after = await scraped(http)
    return {
        key[1:]: value - before.get(key, 0)
        for key, value in after.items()
        if key[0] == "requests_total" and value != before.get(key, 0)
    }


# -- the text


async def test_all_metrics_exist_from_the_start(http):
    text = (await http.ask("GET", "/metrics")).body.decode()
    kinds = {family.name: family.type for family in text_string_to_metric_families(text)}
    samples = await scraped(http)

    for metric in METRICS:
        name = f"{PREFIX}{metric.name}"
        kind = Kind.GAUGE if metric.kind is Kind.INFO else metric.kind
        assert kinds[name.removesuffix("_total")] == kind, name
        if metric.kind is Kind.COUNTER and not metric.name.startswith("scheduler_"):  # runs scrapes
            values = {value for key, value in samples.items() if key[0] == metric.name}
            assert values == {SCRIPTED.get(metric.name, 0)}, name
    assert {key[1:] for key in samples if key[0] == "requests_total"} == {
        (method, reason)
        for method in (*USUAL_METHODS, UNREAD)
        for reason in ("OK", "NO_QUORUM", "OVERLOAD", "UNKNOWN_RESULT")
    }
    assert samples["requests_total", "KVService/Put", "NO_QUORUM"] == 0
    assert samples["request_seconds_bucket", "+Inf", "KVService/Put"] == 0
    assert samples["watches_ended_total", "COMPACTED"] == 0
    assert len(samples) < 1_000  # a hosted Prometheus is paid by the series


async def test_warnings_are_counted_by_code_while_they_last(http, monkeypatch):
    status = http.node.status()
    absent = [Code.MEMBER_ABSENT.of(peer=peer) for peer in ("n2", "n3")]

    async def counted(*problems):
        monkeypatch.setattr(http.node, "status", lambda: replace(status, problems=problems))
        return {key: n for key, n in (await scraped(http)).items() if "warnings" in key[0]}

    assert await counted(*absent, Code.TLS_UNUSABLE_FOR_GRPC.of(detail="RSA")) == {
        ("warnings",): 3,
        ("warnings_by_code", "MEMBER_ABSENT"): 2,
        ("warnings_by_code", "TLS_UNUSABLE_FOR_GRPC"): 1,
    }
    assert await counted() == {("warnings",): 0}


async def test_prometheus_gets_the_format_that_it_requests(http):
    plain = await http.ask("GET", "/metrics")
    openmetrics = await http.ask("GET", "/metrics", Accept=OPENMETRICS)

    assert plain.headers["content-type"].startswith("text/plain; version=0.0.4")
    assert openmetrics.headers["content-type"].startswith("application/openmetrics-text")
    assert openmetrics.body.endswith(b"# EOF\n")
    # As scrapes of Vault, Consul and Nomad have it; Prometheus would only tell the status 400.
    assert (await http.ask("GET", "/metrics?format=prometheus")).status == 200


async def test_the_process_and_its_interpreter_are_shown_too(http):
    samples = await scraped(http)

    assert samples["process_open_fds",] > 0
    assert ("python_gc_collections_total", "2") in samples


async def test_the_numbers_are_those_of_the_node(http):
    http.node.apply(Put(b"a", b"12345"))
    http.node.leader = "n2"
    ends = datetime(2027, 1, 2, tzinfo=UTC)
    http.grpc.services.host_status = HostStatus(lambda: 7 << 30, lambda: {"peer": ends})
    samples = await scraped(http)

    assert samples["node_info", "0000000000001234", "n1", "9.9"] == 1
    assert (samples["has_leader",], samples["is_leader",]) == (1, 0)
    assert (samples["keys",], samples["state_bytes",]) == (1, 6)
    assert (samples["peer_connected", "n2"], samples["peer_connected", "n3"]) == (1, 0)
    assert samples["peer_contact_age_seconds", "n2"] == 0.04
    assert ("peer_contact_age_seconds", "n3") not in samples  # it was never heard
    assert samples["disk_free_bytes",] == 7 << 30
    assert samples["certificate_expires_timestamp_seconds", "peer"] == ends.timestamp()
    assert samples["connections", "http"] == 1
    assert samples["listener_connections", "http"] == 1


async def test_only_the_leader_reports_lagging_followers(http):
    assert ("peer_lag_entries", "n2") in await scraped(http)
    http.node.leader = "n2"
    assert ("peer_lag_entries", "n2") not in await scraped(http)


async def test_nodes_in_one_process_have_metrics_of_their_own(http):
    async with serving() as other:
        other.node.name = "n2"
        other.node.apply(Put(b"a", b"1"))
        first, second = await scraped(http), await scraped(other)

    assert (first["keys",], second["keys",]) == (0, 1)
    assert ("node_info", "0000000000001234", "n2", "9.9") in second


# -- the cost


def steps(http: HttpNode) -> int:
    """Return how many lines of code one look at the node runs."""
    with Lines() as lines:
        look = NodeSample(http.grpc.services, (), {})
        for metric in METRICS:
            metric.read(look)
    return lines.count


async def test_a_larger_store_takes_no_longer(http):
    few = steps(http)
    for number in range(5_000):
        http.node.apply(Put(b"%d" % number, b""))
    await http.grpc.services.backlog.catch_up()  # otherwise a scrape also runs one slice of that

    assert few > 200
    assert steps(http) < few * 1.01


async def test_a_scrape_is_reused_for_a_second(http, monkeypatch):
    monkeypatch.setattr(metrics, "FRESH_S", 1.0)
    http.node.clock = lambda: 100.0
    first = await scraped(http)
    http.node.apply(Put(b"a", b"1"))
    assert (await scraped(http))["keys",] == first["keys",] == 0
    http.node.clock = lambda: 101.0
    assert (await scraped(http))["keys",] == 1


# -- requests


async def test_a_request_counts_under_its_method_in_both_protocols(http, wire):
    pipe = Pipe(wire)

    async def ask():
        await wire.kv.Put(kv_pb2.PutRequest(key=b"a", value=b"1"))
        await http.ask("PUT", "/v1/kv/a", "2")
        await http.json("KVService/Put", {"key": "YQ=="})
        await pipe.send(Call(id=1, put=REQUESTS["put"]), Call(id=2, get=REQUESTS["get"]))
        await pipe.receive(2)

    assert await growth(http, ask) == {("KVService/Put", "OK"): 4, ("KVService/Get", "OK"): 1}


async def test_each_kind_of_a_pipeline_has_a_request():
    assert REQUESTS.keys() == {
        field.name for field in kv_pb2.PipelineCall.DESCRIPTOR.oneofs_by_name["request"].fields
    }


def unknown(text: str) -> RequestFailure:
    return RequestFailure(Reason.DEADLINE, Outcome.UNKNOWN, text)


async def test_refused_requests_are_counted_with_the_reason(http, wire):
    pipe = Pipe(wire)

    async def ask():
        http.node.script = [
            RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "alone"),
            unknown("late"),
        ]
        await http.json("KVService/Put", {"key": "YQ=="})
        await http.json("KVService/Put", {"key": "YQ=="})
        await http.json("KVService/Put", {"key": ""})
        await pipe.send(Call(id=1, put=kv_pb2.PutRequest()), Call(id=2))
        await pipe.receive(2)

    assert await growth(http, ask) == {
        ("KVService/Put", "NO_QUORUM"): 1,
        ("KVService/Put", "UNKNOWN_RESULT"): 1,
        ("KVService/Put", "INVALID"): 2,
        (UNREAD, "INVALID"): 1,
    }


async def test_requests_refused_unread_are_counted_too(http, wire):
    pipe = Pipe(wire)
    http.node.overloaded = RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, "full")

    async def ask():
        await pipe.send(*(Call(id=number, put=REQUESTS["put"]) for number in range(1, 6)))
        await pipe.receive(5)

    assert await growth(http, ask) == {("KVService/Put", "OVERLOAD"): 5}
    assert (await scraped(http))["admission_rejections_total", "leader_wait"] == 5


async def test_a_client_that_does_not_wait_is_counted(http, wire):
    http.node.hold = True

    async def ask():
        call = wire.kv.Put(kv_pb2.PutRequest(key=b"a"))
        await http.node.until_held(1)
        call.cancel()
        await eventually(lambda: not http.grpc.services.unary_calls.count)

    assert await growth(http, ask) == {("KVService/Put", "UNANSWERED"): 1}


async def test_one_in_sixteen_pipeline_requests_is_measured_for_all(http, wire):
    pipe = Pipe(wire)
    await pipe.send(*(Call(id=number, put=REQUESTS["put"]) for number in range(1, 33)))
    await pipe.receive(32)

    assert (await scraped(http))["request_seconds_count", "KVService/Put"] == 32


async def test_requests_that_take_turns_in_a_pipeline_are_all_timed(http, wire):
    pipe = Pipe(wire)
    kinds = ("put", "get") * 16
    calls = (Call(id=id_, **{kind: REQUESTS[kind]}) for id_, kind in enumerate(kinds, 1))
    await pipe.send(*calls)
    await pipe.receive(32)
    samples = await scraped(http)

    assert samples["request_seconds_count", "KVService/Put"] == 16
    assert samples["request_seconds_count", "KVService/Get"] == 16


# -- locks and watches


async def test_locks_are_held_or_waited_for(http):
    node = http.node
    for key in (b"x", b"y"):
        node.apply(acquire(key, max_hold_ms=1_000))
    samples = await scraped(http)
    assert (samples["locks_held",], samples["lock_waiters",], samples["locks_too_long",]) == (
        1,
        1,
        0,
    )
    node.time_ms = 1_500
    node.apply(Put(b"a", b"1"))
    assert (await scraped(http))["locks_too_long",] == 1
    node.apply(Release(b"x"))
    samples = await scraped(http)
    assert (samples["locks_held",], samples["lock_waiters",], samples["locks_too_long",]) == (
        1,
        0,
        0,
    )
    assert samples["lock_wait_seconds_total",] == 1.5


async def test_a_lagging_watch_and_the_reason_of_its_end_are_reported(http):
    hub = http.node.watches
    http.node.tick()
    watcher, other = (hub.open(WatchSpec(Watched.PREFIX, b""), None, 1_000, Mock()) for _ in "12")
    for _ in range(3):
        http.node.apply(Put(b"a", b"1"))
    samples = await scraped(http)
    assert (samples["watches",], samples["watch_lag_revisions",]) == (2, 3)

    watcher.close()
    watcher.close()
    other.end(Reason.NO_QUORUM, "alone")
    samples = await scraped(http)
    assert (samples["watches",], samples["watch_lag_revisions",]) == (0, 0)
    assert samples["watches_ended_total", "CLOSED"] == 1
    assert samples["watches_ended_total", "NO_QUORUM"] == 1
    assert samples["watches_ended_total", "SHUTTING_DOWN"] == 0


async def test_the_age_of_the_history_grows_between_log_entries(http):
    node = http.node
    node.clock = lambda: node.applied_at + 2
    assert (await scraped(http))["history_age_seconds",] == 0
    for node.time_ms in (1_000, 31_000):
        node.apply(Put(b"a", b"1"))
    assert (await scraped(http))["history_age_seconds",] == pytest.approx(32, abs=0.01)


# -- slow requests


@pytest.fixture
def clock(http) -> Iterator[list[float]]:
    """The node's time, which the test moves."""
    now = [1_000.0]
    http.node.clock = lambda: now[0]
    return now


async def slow_put(http: HttpNode, clock: list[float], *, via: str = "http") -> None:
    """Make a put that waits 0.1 s in the queue, 0.2 s for the disk and 0.3 s for the peers."""
    node, index = http.node, http.node.store.index + 1
    node.hold = True
    if via == "http":
        asked = asyncio.create_task(http.ask("PUT", "/v1/kv/secret", "1"))
    else:
        asked = asyncio.create_task(http.json("KVService/Get", {"key": "YQ=="}))
    await node.until_held(1)
    clock[0] += 0.1
    proposed = clock[0]
    clock[0] += 0.2
    node.timings.on_written(0.2)
    clock[0] += 0.3
    if via == "http":
        clock[0] += 0.05
        node.timings.on_applied(index, clock[0] - 0.05, proposed)
    else:
        node.timings.on_confirmed(proposed)
    node.release()
    node.hold = False
    await asked


async def test_a_slow_request_shows_how_its_time_was_spent(http, clock):
    assert (await http.ask("GET", "/v1/slow")).json == []
    await slow_put(http, clock)
    (seen,) = (await http.ask("GET", "/v1/slow")).json

    assert abs(datetime.now(UTC) - datetime.fromisoformat(seen["at"])) < timedelta(minutes=1)
    assert (seen["method"], round(seen["seconds"], 3)) == ("KVService/Put", 0.65)
    assert {part: round(seconds, 3) for part, seconds in seen["parts"].items()} == {
        "queue": 0.1, "fsync": 0.2, "peers": 0.3, "apply": 0.05,
    }  # fmt: skip


async def test_a_slow_read_waited_for_the_queue_and_the_peers(http, clock):
    await slow_put(http, clock, via="read")
    (seen,) = (await http.ask("GET", "/v1/slow")).json

    assert seen["method"] == "KVService/Get"
    assert {part: round(seconds, 3) for part, seconds in seen["parts"].items()} == {
        "queue": 0.1, "fsync": 0, "peers": 0.5, "apply": 0,
    }  # fmt: skip


async def test_a_follower_waited_for_the_leader(http, clock):
    http.node.leader = "n2"
    asked = http.node.hold = True
    asked = asyncio.create_task(http.ask("PUT", "/v1/kv/a", "1"))
    await http.node.until_held(1)
    clock[0] += 0.5
    http.node.release()
    await asked

    (seen,) = (await http.ask("GET", "/v1/slow")).json
    assert seen["parts"] == {"queue": 0, "fsync": 0, "peers": 0.5, "apply": 0}


async def test_slow_requests_are_logged_once_a_second_without_data_of_users(http, clock, caplog):
    caplog.set_level(logging.INFO, "kvraft")
    for _ in range(3):
        await slow_put(http, clock)  # 0.65 s each
    lines = [each.getMessage() for each in caplog.records if "slow request" in each.getMessage()]

    assert len(lines) == 2
    assert lines[0] == (
        "slow request: KVService/Put took 0.650 s "
        "(queue 0.100, fsync 0.200, peers 0.300, apply 0.050)"
    )
    assert lines[1].endswith("; 1 more slow requests since the previous report")


async def test_the_last_slow_requests_are_kept_the_newest_first(http, clock):
    slow = http.grpc.services.traffic.slow
    for number in range(KEPT + 10):
        slow.add(f"m{number}", clock[0] + number - 0.2, clock[0] + number, 0)
    told = (await http.ask("GET", "/v1/slow")).json

    assert len(told) == KEPT
    assert told[0]["method"] == f"m{KEPT + 9}"


async def test_a_burst_of_slow_requests_leaves_the_earlier_ones(http, clock):
    slow = http.grpc.services.traffic.slow
    slow.add("first", clock[0] - 1, clock[0], 0)
    for _ in range(KEPT):
        slow.add("burst", clock[0] - 1, clock[0] + 0.5, 0)

    assert [each.method for each in slow.last] == ["first", "burst"]


async def test_waiting_for_a_lock_is_not_slow(http, wire, clock):
    pipe = Pipe(wire)
    lease = REQUESTS["grant"]
    await pipe.send(Call(id=1, grant=lease))
    await pipe.receive(1)
    for number, key in ((2, b"x"), (3, b"y")):
        request = type(REQUESTS["acquire"])(key=key, names=[b"l"], lease_id=lease.lease_id)
        await pipe.send(Call(id=number, acquire=request))
        assert (await pipe.receive(1))[number].more is (key == b"y")
    clock[0] += 5
    await pipe.send(Call(id=4, release=type(REQUESTS["release"])(key=b"x")))
    assert (await pipe.receive(2)).keys() == {3, 4}

    samples = await scraped(http)
    assert samples["requests_total", "LockService/Acquire", "OK"] == 2
    assert not http.grpc.services.traffic.slow.last
