"""Compares the memory of a kvraft node and an etcd node that hold 100,000 keys of 256 bytes."""

from collections.abc import Awaitable, Sequence
from statistics import median
from typing import NamedTuple

from benchmarks import one_loop
from benchmarks.peers.etcd import EtcdClient, etcd_servers, find_etcd, version
from benchmarks.private_cluster import pid_of, private_cluster, start
from benchmarks.process import memory_mib
from benchmarks.report import Progress, Row, Step, spread
from benchmarks.sizes import Sizes
from benchmarks.writers import STEP, VALUE, key, write_all, write_keys

MOST_TIMES = 1.35
"""Goal: the maximum ratio of kvraft's memory to etcd's memory."""


class Resident(NamedTuple):
    """The median resident memory of a store's nodes, in MiB."""

    whole: float
    mapped: float
    """Resident memory that is backed by mapped files, which the kernel can evict."""


def run(progress: Progress, sizes: Sizes) -> list[Row]:
    """Fill fresh servers of both stores in each round; ratios are taken within a round."""
    keys, binary = sizes.keys, find_etcd()
    step = progress(f"writing {keys} keys", sizes.rounds * (2 if binary else 1) * keys // STEP)
    what = f"a node with {keys} keys of {len(VALUE)} B"
    ours, theirs = [], []
    for _ in range(sizes.rounds):
        ours.append(_own(keys, step))
        if binary is not None:
            theirs.append(_etcd(binary, keys, step))
    if binary is None:
        return [_row(what, ours, "; etcd is not installed")]
    name = version(binary)
    ratios = spread([own.whole / peer.whole for own, peer in zip(ours, theirs, strict=True)])
    return [
        _row(what, ours),
        _row(f"{name}: {what}", theirs),
        Row(f"{what} / {name}", "times", ratios, {"median": MOST_TIMES}),
    ]


def _row(name: str, rounds: Sequence[Resident], more: str = "") -> Row:
    mapped = median(each.mapped for each in rounds)
    note = f"{mapped:.0f} MiB of this memory is mapped files{more}"
    return Row(name, "MiB", spread([each.whole for each in rounds]), note=note)


def _own(keys: int, step: Step) -> Resident:
    with private_cluster() as cluster:
        start(cluster)
        one_loop.run(write_keys(cluster.endpoints, range(keys), keys, step))
        return _resident([pid_of(node) for node in cluster.nodes])


def _etcd(binary: str, keys: int, step: Step) -> Resident:
    with etcd_servers(binary) as servers:
        one_loop.run(_fill(servers.endpoints, keys, step))
        return _resident(servers.pids)


def _resident(pids: Sequence[int]) -> Resident:
    return Resident(
        whole=median(memory_mib(pid, "VmRSS") for pid in pids),
        mapped=median(memory_mib(pid, "RssFile") for pid in pids),
    )


async def _fill(endpoints: list[str], keys: int, step: Step) -> None:
    async with EtcdClient(endpoints) as client:
        leader = await client.leader()

        def put(number: int) -> Awaitable[None]:
            return client.put(key(number).encode(), VALUE, leader)

        await write_all(put, range(keys), step)
