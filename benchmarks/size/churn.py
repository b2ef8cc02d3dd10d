"""Churns connections, logins, watches, leases and locks, and checks that the nodes do not grow.

The cluster has three nodes, with TLS and access control. The run fails if a node's memory or open
files grow after the first quarter, or after an election, a lost lease, a missed event or a failed
call.
"""

import asyncio
import itertools
import math
import secrets
import sys
import time
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import trustme

from benchmarks import one_loop, process
from benchmarks.loads.churn_clients import (
    GRANTS,
    TIMEOUT_S,
    USER,
    VISITS,
    WITNESSES,
    Target,
    Witness,
)
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import process_s
from kvraft.core.format.limits import CHANGEABLE
from kvraft_chaos.cluster.local import HOST
from kvraft_client import AsyncClient
from tests.harness.cluster import Cluster
from tests.harness.waiting import eventually

MEMORY_SLACK_MIB = 2.0
"""Allowed growth from the second quarter to the last: 1.2 KB a visit, by default."""
FILES_SLACK = 1
"""Allowed growth of open files, because the number of the log's files varies."""
HISTORY_BYTES, _ = CHANGEABLE["history_bytes"]
BALLAST = bytes(192 << 10)
"""Overwriting this value once per visit cycles the history, the log and the snapshots every 90 s.
Each quarter of an hour therefore covers many cycles, and their phase does not look like growth.
"""
CYCLE_MIB = 16
"""The size of the log between two snapshots, by which a node's memory rises and falls."""
FILL_ROUNDS, FILL_PUTS = 24, 16
"""The run begins with 72 MiB of puts, so that the history and the log are full from the start."""
LOGIN_TTL_S = 60
"""With a lifetime, every login is stored, and the table of logins stops growing after this time."""
SAMPLES = 720
REPORTS = 24


class Usage(NamedTuple):
    """What a node uses at one moment, or typically during a period."""

    memory_mib: float
    files: int

    def __str__(self) -> str:
        return f"{self.memory_mib:.1f} MiB, {self.files} files"


def usage_of(pid: int) -> Usage:
    """Mapped files do not count, because the kernel can drop their pages and so hide a leak."""
    files = len(list(Path(f"/proc/{pid}/fd").iterdir()))
    return Usage(process.memory_mib(pid, "RssAnon"), files)


def quarters(samples: Sequence[Usage]) -> list[Usage]:
    """Return the mean memory and the fewest open files of each quarter of a node's samples."""
    edges = [len(samples) * number // 4 for number in range(5)]
    parts = [samples[start:end] for start, end in itertools.pairwise(edges)]
    return [
        Usage(fmean(each.memory_mib for each in part), min(each.files for each in part))
        for part in parts
    ]


def memory_slack_mib(visits: float) -> float:
    """Return the allowed growth. A short run needs more, because a quarter has few cycles."""
    cycles = visits / 4 * len(BALLAST) / (CYCLE_MIB << 20)
    return max(MEMORY_SLACK_MIB, CYCLE_MIB / max(cycles, 1))


def growth(name: str, samples: Sequence[Usage], slack_mib: float) -> list[str]:
    """Return a problem for each resource of a node that grew after the first quarter."""
    _, early, _, late = quarters(samples)
    problems = []
    if late.memory_mib > early.memory_mib + slack_mib:
        problems.append(
            f"{name}: memory grew from {early.memory_mib:.1f} to {late.memory_mib:.1f} MiB"
        )
    if late.files > early.files + FILES_SLACK:
        problems.append(f"{name}: open files grew from {early.files} to {late.files}")
    return problems


class Churn:
    """One run on a cluster that `start_closed` has started."""

    def __init__(self, cluster: Cluster, targets: Sequence[Target], token: str) -> None:
        self._targets, self._token = targets, token
        self._pids = {node.name: node.pid for node in cluster.nodes}
        self._samples: dict[str, list[Usage]] = {name: [] for name in self._pids}
        self._written: list[int] = []
        self._problems: list[str] = []

    async def run(self, seconds: float, rate: float) -> list[Figure]:
        """Start `rate` visits per second, print each problem, and return the figures."""
        async with self._targets[0].client(token=self._token) as admin:
            for _ in range(FILL_ROUNDS):
                await asyncio.gather(*(admin.put("ballast", BALLAST) for _ in range(FILL_PUTS)))
            terms, used_s = await self._terms(), self._processor_s()
            witnesses = [await self._witness(*each) for each in enumerate(WITNESSES, 1)]
            await asyncio.gather(self._sample(seconds), self._visit_all(admin, seconds, rate))
            for task, seen in witnesses:
                await self._dismiss(task, seen)
        if (later := await self._terms()) != terms:
            self._fail(f"there was an election: the nodes' terms went from {terms} to {later}")
        cores = (self._processor_s() - used_s) / seconds
        figures = [Figure("visits", len(self._written)), Figure("cores in use", cores)]
        for name, samples in self._samples.items():
            for number, usage in enumerate(quarters(samples), 1):
                figures.append(
                    Figure(f"a node's memory in quarter {number}, MiB", usage.memory_mib)
                )
                figures.append(Figure(f"a node's open files in quarter {number}", usage.files))
            for problem in growth(name, samples, memory_slack_mib(seconds * rate)):
                self._fail(problem)
        return [*figures, Figure("problems", len(self._problems), is_fault=True)]

    async def _visit_all(self, admin: AsyncClient, seconds: float, rate: float) -> None:
        """Start one visit of every kind at a time. They share log entries, which saves time."""
        kinds = list(itertools.product((True, False), self._targets, VISITS))

        async def visit(number: int) -> None:
            is_tidy, target, kind = kinds[number % len(kinds)]
            async with asyncio.timeout(TIMEOUT_S):
                self._written.append(await kind(target, number, is_tidy=is_tidy))
                await admin.put("ballast", BALLAST)

        began = time.monotonic()
        async with asyncio.TaskGroup() as visits:
            for first in range(0, math.ceil(seconds * rate), len(kinds)):
                await asyncio.sleep(began + first / rate - time.monotonic())
                for number in range(first, first + len(kinds)):
                    visits.create_task(self._checked(f"visit {number}", visit(number)))

    async def _sample(self, seconds: float) -> None:
        began = time.monotonic()
        for number in range(1, SAMPLES + 1):
            await asyncio.sleep(began + seconds * number / SAMPLES - time.monotonic())
            for name, pid in self._pids.items():
                self._samples[name].append(usage_of(pid))
            if number % (SAMPLES // REPORTS) == 0:
                now = "; ".join(f"{name}: {each[-1]}" for name, each in self._samples.items())
                print(f"{time.monotonic() - began:5.0f} s  {now}", file=sys.stderr)

    async def _witness(self, node: int, kind: Witness) -> tuple[asyncio.Task[None], list[int]]:
        """Start a witness. Return its task, and the list of the revisions that it sees."""
        seen: list[int] = []
        ready = asyncio.Event()
        witness = kind(self._targets[node], self._token, seen, ready)
        task = asyncio.create_task(self._checked(kind.__name__, witness), name=kind.__name__)
        await asyncio.wait_for(ready.wait(), TIMEOUT_S)
        return task, seen

    async def _dismiss(self, task: asyncio.Task[None], seen: list[int]) -> None:
        """Stop a witness, and check that it saw every put, once and in order."""
        last = max(self._written, default=0)
        with suppress(AssertionError):  # missed events are reported below
            await eventually(lambda: max(seen, default=0) >= last, TIMEOUT_S)
        task.cancel()
        await asyncio.wait([task])
        if missed := set(self._written).difference(seen):
            self._fail(f"{task.get_name()} missed {len(missed)} events, first {min(missed)}")
        if seen != sorted(set(seen)):
            self._fail(f"{task.get_name()} received events twice or out of order")

    async def _checked(self, name: str, work: Awaitable[None]) -> None:
        try:
            await work
        except Exception as error:  # noqa: BLE001 - the run goes on, and fails at its end
            self._fail(f"{name} failed: {error!r}")

    def _fail(self, problem: str) -> None:
        print(problem, file=sys.stderr)
        self._problems.append(problem)

    async def _terms(self) -> list[int]:
        terms = []
        for target in self._targets:
            async with target.client(token=self._token) as client:
                terms += [each.term for each in await client.status(timeout=TIMEOUT_S)]
        return terms

    def _processor_s(self) -> float:
        return time.process_time() + sum(map(process_s, self._pids.values()))


async def start_closed(cluster: Cluster) -> tuple[list[Target], str]:
    """Start the nodes with TLS and access control. Return them and an administrator's token."""
    options = [f"--login-ttl-s={LOGIN_TTL_S}"]
    for port in ("peer", "client"):
        ca, identity = cluster.folder / f"{port}-ca.pem", cluster.folder / f"{port}.pem"
        authority = trustme.CA()
        authority.cert_pem.write_to_path(ca)
        authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(identity)
        files = {"ca": ca, "cert": identity, "key": identity}
        options += [f"--{port}-tls-{name}={file}" for name, file in files.items()]
    cluster.start(*options)
    password = secrets.token_hex()
    targets = [Target(node.endpoint, ca, identity, password) for node in cluster.nodes]
    async with targets[0].client() as client:
        await client.set_limits({"history_bytes": HISTORY_BYTES})
        await client.access.set_role(USER, GRANTS)
        for name in ("admin", USER):
            await client.access.add_user(name, roles=name)
        await client.access.set_password(USER, password)
        token = (await client.access.create_token("admin")).secret
    async with targets[0].client(token=token) as client:
        await client.access.set_mode("on")
    return targets, token


def _measure(trial: Trial) -> Iterator[Figure]:
    with trial.store.cluster(http=True, metrics=True) as cluster:
        churn = Churn(cluster, *one_loop.run(start_closed(cluster)))
        *figures, problems = one_loop.run(churn.run(trial.sizes["seconds"], trial.sizes["rate"]))
        yield from (*figures, problems)
        if problems.value:
            print(cluster.log_tails(), file=sys.stderr)


PART = Part(_measure, {"seconds": (3600.0, 20.0), "rate": (1.0, 0.5)}, rounds=1, runs_on_etcd=False)
