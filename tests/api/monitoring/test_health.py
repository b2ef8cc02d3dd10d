"""The standard health service: SERVING only while the node can serve what needs a quorum."""

import asyncio

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from kvraft.api.common.context import RequestContext
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.services import SERVICES, Services
from kvraft.core.format.commands import Outcome, Reason
from kvraft.frontends.grpc.standard import LIVENESS, HealthService
from kvraft.replica.outcomes import BarrierDone, RequestFailure
from tests.support.core.states import alter
from tests.support.nodes.grpc_wire import Wire, failure_of

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

KV = "kvraft.v1.KVService"
SERVING = health_pb2.HealthCheckResponse.SERVING
NOT_SERVING = health_pb2.HealthCheckResponse.NOT_SERVING
UNKNOWN = health_pb2.HealthCheckResponse.SERVICE_UNKNOWN
CALLER = RequestContext("test", None, 0.0, None)


def health(wire: Wire) -> health_pb2_grpc.HealthStub:
    return health_pb2_grpc.HealthStub(wire.channel)


def asked(service: str = "") -> health_pb2.HealthCheckRequest:
    return health_pb2.HealthCheckRequest(service=service)


@pytest.mark.parametrize("service", ["", *SERVICES])
async def test_a_node_with_leader_and_quorum_serves(wire: Wire, service) -> None:
    assert (await health(wire).Check(asked(service))).status == SERVING


def lose_leader(node) -> None:
    node.leader = None


def lose_quorum(node) -> None:
    node.reachable = False


def lose_cluster(node) -> None:
    alter(node.machine, cluster_id=0)


@pytest.mark.parametrize("lose", [lose_leader, lose_quorum, lose_cluster])
async def test_a_node_without_a_leader_or_quorum_does_not_serve(wire: Wire, lose) -> None:
    assert (await health(wire).Check(asked())).status == SERVING
    lose(wire.node)
    assert (await health(wire).Check(asked(KV))).status == NOT_SERVING


NOT_READ = RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "no quorum confirmed the read")
CROWDED = RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, "too many reads")


async def test_a_node_that_receives_a_snapshot_does_not_serve_yet(wire: Wire) -> None:
    """Or all nodes would be restarted while the first one is still behind."""
    wire.node.script = [NOT_READ, CROWDED]
    statuses = [(await health(wire).Check(asked())).status for _ in range(2)]
    assert statuses == [NOT_SERVING, SERVING]


async def test_a_process_is_alive_without_a_majority_until_it_stops(wire: Wire) -> None:
    wire.node.reachable = False
    watch = health(wire).Watch(asked(LIVENESS))
    assert (await health(wire).Check(asked(LIVENESS))).status == SERVING
    assert (await watch.read()).status == SERVING
    stopping = asyncio.create_task(wire.server.stop(30.0))
    assert (await watch.read()).status == NOT_SERVING
    await stopping


async def test_all_services_are_listed(wire: Wire) -> None:
    wire.node.reachable = False
    listed = await health(wire).List(health_pb2.HealthListRequest())
    statuses = {name: each.status for name, each in listed.statuses.items()}
    assert statuses == {**dict.fromkeys(("", *SERVICES), NOT_SERVING), LIVENESS: SERVING}


async def test_a_service_that_is_not_there(wire: Wire) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await health(wire).Check(asked("kvraft.v1.Nothing"))
    assert caught.value.code() is grpc.StatusCode.NOT_FOUND
    watch = health(wire).Watch(asked("kvraft.v1.Nothing"))
    assert (await watch.read()).status == UNKNOWN
    watch.cancel()


async def test_changes_are_pushed_to_every_watcher(wire: Wire) -> None:
    watches = [health(wire).Watch(asked(service)) for service in ("", KV, KV)]
    for watch in watches:
        assert (await watch.read()).status == SERVING
    watches.pop().cancel()  # the others must still hear of it (the reference servicer forgets them)
    await health(wire).Check(asked())
    for change, expected in ((None, NOT_SERVING), ("n2", SERVING), (None, NOT_SERVING)):
        wire.node.leader = change
        for watch in watches:
            assert (await asyncio.wait_for(watch.read(), 5.0)).status == expected
    for watch in watches:
        watch.cancel()


async def test_a_refresh_pushes_at_once(wire: Wire) -> None:
    watch = health(wire).Watch(asked())
    assert (await watch.read()).status == SERVING
    wire.node.reachable = False
    wire.server.services.health.refresh()
    assert (await watch.read()).status == NOT_SERVING
    watch.cancel()


async def test_a_stop_is_pushed_and_ends_the_watch(wire: Wire) -> None:
    watch = health(wire).Watch(asked())
    assert (await watch.read()).status == SERVING
    stopping = asyncio.create_task(wire.server.stop(30.0))
    assert (await watch.read()).status == NOT_SERVING
    assert await watch.read() is grpc.aio.EOF
    await asyncio.wait_for(stopping, 5.0)  # well before the grace has passed


class SlowContext:
    """The part of a call's context that a watch uses; every write can be interrupted."""

    def __init__(self, during_write) -> None:
        self.written: list[int] = []
        self._during_write = during_write

    async def write(self, response: health_pb2.HealthCheckResponse) -> None:
        self.written.append(response.status)
        self._during_write()


@pytest.mark.parametrize("change", ["stop", "refresh"])
async def test_a_change_during_a_write_is_sent_with_the_next(node, change) -> None:
    services = Services(node)
    service = HealthService(services)

    def lose() -> None:
        node.reachable = False
        getattr(services.health, change)()

    context = SlowContext(lose)
    watching = asyncio.create_task(service.watch(asked(), CALLER, context.write))
    while len(context.written) < 2:
        await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert context.written == [SERVING, NOT_SERVING]
    assert watching.done() == (change == "stop")
    watching.cancel()


async def test_the_status_reflects_the_last_confirmed_read(node) -> None:
    """Whenever it finds a leader, it may first have to copy the others' state."""
    reads: asyncio.Queue[BarrierDone] = asyncio.Queue()
    node.read_barrier = lambda _deadline, done: reads.put_nowait(done)
    services = Services(node)
    service = HealthService(services)
    context = SlowContext(lambda: None)
    watching = asyncio.create_task(service.watch(asked(), CALLER, context.write))
    for found in ("n2", "n3"):
        node.leader = found
        (await reads.get())(NOT_READ)
        (await reads.get())(None)
        while context.written[-1:] != [SERVING]:
            await asyncio.sleep(0)
        node.leader = None
        while context.written[-1:] != [NOT_SERVING]:
            await asyncio.sleep(0)
    watching.cancel()
    assert context.written == [NOT_SERVING, SERVING] * 2 + [NOT_SERVING]


class TestBounds:
    @pytest.fixture
    def limits(self) -> ServiceLimits:
        return ServiceLimits(watches=1)

    async def test_watches_are_bounded(self, wire: Wire) -> None:
        first = health(wire).Watch(asked())
        await first.read()
        second = health(wire).Watch(asked())
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await second.read()
        failed = failure_of(caught.value)
        assert failed.code is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert failed.metadata["limit"] == "1"
        first.cancel()
