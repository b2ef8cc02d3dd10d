"""Measures how much more CPU time the nodes need for a put while access control is on.

The rounds alternate between the two modes on one cluster. While access control is off, the client
has no credential, so that its writes are not attributed to a user either.
"""

from statistics import median

from benchmarks import one_loop
from benchmarks.private_cluster import leader, pid_of, private_cluster, start
from benchmarks.processor_time import process_s
from benchmarks.report import Progress, Row, spread
from benchmarks.sizes import Sizes
from kvraft.cli.testing.closed_loop import closed_loop
from kvraft_client import AsyncClient, Client

CALLERS = 64
VALUE = bytes(256)
WARM_SHARE = 0.2


def run(progress: Progress, sizes: Sizes) -> list[Row]:
    """Return the ratio of the CPU time per put in the two modes, summed over all nodes."""
    step, costs = progress("access control", 2 * sizes.access_rounds), {"off": [], "on": []}
    with private_cluster() as cluster:
        start(cluster)
        endpoint, pids = leader(cluster)[0].endpoint, [pid_of(node) for node in cluster.nodes]
        with Client(endpoint, timeout=30.0) as client:
            client.access.set_role("app", ["read app/", "write app/", "lock app/"])
            for name in ("admin", "app"):
                client.access.add_user(name, roles=[name])
            admin, app = (client.access.create_token(name).secret for name in ("admin", "app"))
        modes = [("off", ""), ("on", app)]
        with Client(endpoint, token=admin, timeout=30.0) as client:
            for _ in range(sizes.access_rounds):
                for mode, token in modes:
                    client.access.set_mode(mode)
                    costs[mode].append(one_loop.run(_cost(endpoint, token, pids, sizes.access_s)))
                    step()
                modes.reverse()
    ratios = [100 * on / off for on, off in zip(costs["on"], costs["off"], strict=True)]
    note = ", ".join(f"{mode}: {median(each) * 1e6:.0f} µs" for mode, each in costs.items())
    name = f"CPU time of a put with access control on, {CALLERS} callers"
    return [Row(name, "%", spread(ratios), goals={"median": 108}, note=note)]


async def _cost(endpoint: str, token: str, pids: list[int], seconds: float) -> float:
    """Return the nodes' CPU seconds per put."""
    used: list[float] = []
    async with AsyncClient(endpoint, token=token, timeout=30.0) as client:

        async def put(caller: int) -> None:
            await client.put(f"app/{caller}", VALUE)

        await put(0)
        measured = await closed_loop(
            put,
            CALLERS,
            seconds,
            warm_s=seconds * WARM_SHARE,
            at_edge=lambda: used.append(sum(map(process_s, pids))),
        )
    assert not measured.first_error, measured.first_error
    return (used[1] - used[0]) / max(len(measured.took_ms), 1)
