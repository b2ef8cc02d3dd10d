"""Measures the cost of renewing many leases from one client, and checks that no lease is lost.

Each lease is renewed by its own command every third of its TTL, so 20,000 leases of 30 s need 2,000
commands per second. Leases granted together are renewed together and share log entries. Leases
granted at different times need more entries.
"""

import asyncio
import time
from dataclasses import dataclass, field

from benchmarks import one_loop
from benchmarks.private_cluster import leader, pid_of, private_cluster, start
from benchmarks.processor_time import Used
from benchmarks.report import Progress, Row, Step, spread
from benchmarks.sizes import Sizes
from kvraft.cli.admin.local_cluster import ClusterError, LocalCluster
from kvraft_client import AsyncClient, AsyncLease, LeaseState
from kvraft_client.policy.progress import RENEWALS_PER_TTL

LEADER_SHARE = 20.0
"""Goal for the leader's CPU usage, in percent of one core."""
GRANTERS = 128


@dataclass(slots=True)
class _Found:
    """The measurements of each renewal period."""

    used: list[Used] = field(default_factory=list)
    """CPU usage of each process, as a fraction of one core."""
    entries: list[float] = field(default_factory=list)
    """Log entries per second."""
    alive: int = 0


def run(progress: Progress, sizes: Sizes) -> list[Row]:
    """Measure leases that are granted all at once, and leases that are granted evenly over time."""
    rows: list[Row] = []
    for way, over_s in (("at once", 0.0), ("evenly", sizes.leases_ttl_s / RENEWALS_PER_TTL)):
        step = progress(f"{sizes.leases} leases, granted {way}", 2 + sizes.leases_periods)
        with private_cluster() as cluster:
            start(cluster)
            found = one_loop.run(_measure(cluster, sizes, over_s, step))
        rows += _rows(found, sizes, way)
    return rows


def _rows(found: _Found, sizes: Sizes, way: str) -> list[Row]:
    count, ttl_s, last = sizes.leases, sizes.leases_ttl_s, found.used[-1]
    note = (
        f"{count * RENEWALS_PER_TTL / ttl_s:.0f} renewals/s in {found.entries[-1]:.0f} entries/s; "
        f"% of a core: the leader's loop {last.loop * 100:.1f}, a follower "
        f"{last.follower * 100:.1f}, the client {last.client * 100:.1f}"
    )
    shares = spread([each.leader * 100 for each in found.used])
    name = f"leader, {count} leases of {ttl_s:g} s, granted {way}"
    alive = spread([found.alive])
    return [
        Row(name, "% of a core", shares, {"median": LEADER_SHARE}, note),
        Row(f"leases kept of {count}, granted {way}", "leases", alive, least={"low": count}),
    ]


async def _measure(cluster: LocalCluster, sizes: Sizes, over_s: float, step: Step) -> _Found:
    """Grant the leases, wait for one renewal period, then measure the following periods."""
    found, period_s = _Found(), sizes.leases_ttl_s / RENEWALS_PER_TTL
    node, _ = await asyncio.to_thread(leader, cluster)
    pids = [pid_of(each) for each in cluster.nodes if each is not node]
    async with (
        AsyncClient(cluster.endpoints, timeout=30.0) as client,
        AsyncClient(node.endpoint, timeout=30.0) as observer,
    ):
        leases = await _granted(client, sizes, over_s)
        step()
        await asyncio.sleep(period_s)
        step()
        for _ in range(sizes.leases_periods):
            index, begun = await _leading(observer), time.monotonic()
            before = Used.until_now(pid_of(node), pids)
            await asyncio.sleep(period_s)
            used, elapsed = Used.until_now(pid_of(node), pids) - before, time.monotonic() - begun
            found.used.append(used.share_of(elapsed))
            found.entries.append((await _leading(observer) - index) / elapsed)
            step()
        held = sum(lease.state is not LeaseState.LOST for lease in leases)
        listed = {each.lease_id async for each in client.leases.list()}
        found.alive = min(held, len(listed & {lease.id for lease in leases}))
        await asyncio.gather(*(lease.abandon() for lease in leases))
    return found


async def _granted(client: AsyncClient, sizes: Sizes, over_s: float) -> list[AsyncLease]:
    """Grant the leases evenly over `over_s` seconds, which spreads out their renewals too."""
    leases = [client.lease(ttl=sizes.leases_ttl_s) for _ in range(sizes.leases)]
    pending, begun = iter(enumerate(leases)), time.monotonic()

    async def grant() -> None:
        for number, lease in pending:
            await asyncio.sleep(begun + over_s * number / len(leases) - time.monotonic())
            # Without `async with`, because thousands of leases are held at once.
            await lease.__aenter__()

    async with asyncio.TaskGroup() as group:
        for _ in range(GRANTERS):
            group.create_task(grant())
    return leases


async def _leading(observer: AsyncClient) -> int:
    """Return the node's commit index. Raises ClusterError if the node is no longer the leader."""
    [status] = await observer.status(timeout=30.0)
    if status.role != "leader":
        raise ClusterError(f"{status.endpoint} lost leadership: {status.error or status.role}")
    return status.commit_index
