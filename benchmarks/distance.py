"""Compares latencies with etcd's when the nodes are apart.

A relay delays the traffic between the nodes, and the clients stay next to them. Both stores are
called through clientv3, and kvraft also through its own client. Without Go, this part is skipped.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial

from benchmarks import go_load, one_loop
from benchmarks.client_processes import started
from benchmarks.contest import Figures, figures_of
from benchmarks.peers import etcd
from benchmarks.peers.servers import Servers
from benchmarks.private_cluster import pid_of, private_cluster, start
from benchmarks.process import Meter
from benchmarks.report import Progress, Row, medians, spread
from benchmarks.sizes import Sizes
from kvraft.cli.testing.closed_loop import closed_loop
from kvraft.cli.testing.workloads import Workloads
from kvraft_client import AsyncClient

RELAY_OFFSET = 5
"""The relay for a node listens this far above the node's peer port."""
DISTANT_MS = 20
"""The goals apply from this round trip on."""
TIMEOUT_S = 30.0
OWN, ETCD, OWN_CLIENT = "kvraft", "etcd", "kvraft's client"
LOCK = "lock"


@dataclass(frozen=True, slots=True)
class Load:
    name: str
    workload: str
    """The name of the workload in the Go client, and in `Workloads` if `has_own_client`."""
    callers: int
    goal: float | None = None
    """The highest ratio of kvraft's median latency to etcd's."""
    is_spread: bool = False
    """Whether the callers use all nodes in turn, instead of only the leader."""
    has_own_client: bool = False


LOADS = (
    Load("put, 1 caller", "put", 1, 1.15, has_own_client=True),
    Load("put, 4 callers", "put", 4, 1.15),
    Load("put, 16 callers", "put", 16, 1.15, has_own_client=True),
    Load("put, 64 callers", "put", 64, 1.15),
    Load("put, 200 a second", "steady", 40, 1.15),
    Load("put, 16 callers on all nodes", "put", 16, 1.15, is_spread=True),
    Load("read, 16 callers", "read", 16, 0.65, has_own_client=True),
    Load("read, 16 callers on all nodes", "read", 16, is_spread=True),
    Load("lock handover, 4 callers", LOCK, 4, has_own_client=True),
    Load("lock handover, 4 callers on all nodes", LOCK, 4, is_spread=True),
)


def case_names(sizes: Sizes) -> dict[str, tuple[int, Load]]:
    """Return the round trip and the load of each case that `sizes` selects, by name."""
    cases = {
        f"round trip of {ms} ms, {load.name}": (ms, load)
        for ms in sizes.round_trips_ms
        for load in LOADS
    }
    return {name: cases[name] for name in cases if any(t in name for t in sizes.case_names)}


def run(progress: Progress, sizes: Sizes) -> list[Row]:
    """Measure each case on both stores, which take turns in every round."""
    if not go_load.has_go():
        return []
    cases, rows = case_names(sizes), []
    step = progress("distance", len(cases) * sizes.rounds)
    for round_trip_ms in dict.fromkeys(ms for ms, _ in cases.values()):
        with _stores(round_trip_ms) as stores:
            for name, (ms, load) in cases.items():
                if ms == round_trip_ms:
                    found = one_loop.run(_rounds(load, stores, sizes, step))
                    rows += _rows(name, found, load.goal if ms >= DISTANT_MS else None)
    return rows


@contextmanager
def _stores(round_trip_ms: int) -> Iterator[dict[str, Servers]]:
    offset = RELAY_OFFSET if round_trip_ms else 0
    with ExitStack() as stack:

        def relay(ports: Sequence[int]) -> None:
            if round_trip_ms:
                routes = [f"{etcd.HOST}:{port + offset}={etcd.HOST}:{port}" for port in ports]
                program = str(go_load.build(go_load.SOURCES / "relay"))
                stack.enter_context(started([[program, f"{round_trip_ms / 2}ms", *routes]]))

        cluster = stack.enter_context(private_cluster())
        nodes = cluster.nodes
        relay([node.peer_port for node in nodes])
        peers = [f"{node.name}={etcd.HOST}:{node.peer_port + offset}" for node in nodes]
        start(cluster, ["--peers", ",".join(peers)])
        stores = {OWN: Servers([node.endpoint for node in nodes], [*map(pid_of, nodes)])}
        if binary := etcd.find_etcd():
            other = stack.enter_context(etcd.etcd_cluster(binary, relay_offset=offset))
            relay(other.peer_ports)
            stores[ETCD] = Servers(other.endpoints, [*map(other.pid, other.processes)])
        yield stores


async def _rounds(
    load: Load, stores: dict[str, Servers], sizes: Sizes, step: Callable[[], None]
) -> dict[str, list[Figures]]:
    measures = {name: partial(_by_clientv3, servers) for name, servers in stores.items()}
    if load.has_own_client:
        measures[OWN_CLIENT] = partial(_by_own_client, stores[OWN])
    found: dict[str, list[Figures]] = defaultdict(list)
    for number in range(sizes.rounds):
        for name in reversed(measures) if number % 2 else measures:
            figures = await measures[name](load, sizes)
            # The lock is never free, so each cycle that ends is one handover.
            latency_ms = 1_000 / figures["rate"] if load.workload == LOCK else figures["p50_ms"]
            found[name].append({**figures, "latency_ms": latency_ms})
        step()
    return found


async def _leader(servers: Servers) -> int:
    async with etcd.EtcdClient(servers.endpoints) as client:
        return await client.leader()


async def _by_clientv3(servers: Servers, load: Load, sizes: Sizes) -> Figures:
    leader = await _leader(servers)
    endpoints = ",".join(servers.endpoints) if load.is_spread else servers.endpoints[leader]
    command = [str(go_load.build()), "clientv3", load.workload, str(load.callers), endpoints]
    with started([command]) as clients:
        meter = Meter(servers.pids, leader, clients.pids)
        return await figures_of(load.name, clients.closed_loop, meter, sizes)


async def _by_own_client(servers: Servers, load: Load, sizes: Sizes) -> Figures:
    async with AsyncClient(servers.endpoints, timeout=TIMEOUT_S) as client:

        async def lock_and_unlock(_caller: int) -> None:
            async with client.lock("distance"):
                pass

        operations = {**Workloads(client, "bench/").operations, LOCK: lock_and_unlock}
        await operations["put"](0)
        loop = partial(closed_loop, operations[load.workload], load.callers)
        return await figures_of(load.name, loop, Meter(servers.pids, await _leader(servers)), sizes)


def _rows(case: str, found: dict[str, list[Figures]], goal: float | None) -> list[Row]:
    latencies = {name: [each["latency_ms"] for each in found[name]] for name in found}
    rows = [
        Row(
            case if name == OWN else f"{name}: {case}",
            "ms",
            spread(latencies[name]),
            details=medians(found[name]),
        )
        for name in found
    ]
    if ETCD in found:
        ratios = [own / peer for own, peer in zip(latencies[OWN], latencies[ETCD], strict=True)]
        rows.append(
            Row(f"{case} / etcd", "times", spread(ratios), {"median": goal} if goal else {})
        )
    return rows
