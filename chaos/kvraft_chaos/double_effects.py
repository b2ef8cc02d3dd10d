"""Tests exactly-once execution through proxies that drop responses and duplicate requests.

Usage: `python -m kvraft_chaos.double_effects [--operations N] [--without-identities]`.

Each operation adds 1 to its own key. Afterwards, a value of 2 shows that an operation was applied
twice, and a missing key shows that it was never applied. `--without-identities` sends no request
IDs. That run is a negative control: it must find duplicates, which proves that the proxies work.
"""

import argparse
import asyncio
import contextlib
import json
import sys
import tempfile
from dataclasses import asdict, dataclass
from pathlib import Path

from rich.console import Console
from rich.progress import Progress

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.readiness import wait_until_ready
from kvraft.config.table import PORT_STEP
from kvraft_chaos.machine import free_base_port
from kvraft_chaos.proxy.call_proxy import CallFaults, CallProxy
from kvraft_client import AsyncClient, KvraftError, NeverApplied, OutcomeUnknown, actions

FAULTS = CallFaults(lost_replies=0.05, repeated_requests=0.05)
CALLERS = 32
TIMEOUT_S = 20.0
READY_S = 60.0
PREFIX = "op/"
PAGE = 5_000


@dataclass(slots=True)
class Audit:
    """The counts of operations, injected faults and violations in one run."""

    operations: int
    identities: bool
    acknowledged: int = 0
    unknown: int = 0
    """Number of calls that raised OutcomeUnknown."""
    refused: int = 0
    lost_replies: int = 0
    repeated_requests: int = 0
    double_effects: int = 0
    lost_effects: int = 0
    """Number of operations that the store reported as applied, but whose key is missing."""
    wrong_outcomes: int = 0
    """Number of operations that the store reported as never applied, but whose key exists."""


class _Run:
    def __init__(self, client: AsyncClient, audit: Audit, bar: Progress) -> None:
        self._client = client
        self._audit = audit
        self._bar = bar
        self._task = bar.add_task("operations", total=audit.operations)
        self._numbers = iter(range(audit.operations))
        self._applied: set[int] = set()
        self._never: set[int] = set()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for _ in range(CALLERS):
                group.create_task(self._caller())
        await self._judge()

    async def _caller(self) -> None:
        for number in self._numbers:
            await self._operate(number)
            self._bar.advance(self._task)

    async def _operate(self, number: int) -> None:
        """Add 1 to a key.

        Without request IDs, retry after an unknown outcome, as a naive program would.
        """
        while True:
            try:
                await self._client.update(_key(number), actions.add(1))
            except OutcomeUnknown as unknown:
                self._audit.unknown += 1
                if not self._audit.identities:
                    continue
                if await self._resolved(unknown):
                    self._applied.add(number)
                else:
                    self._never.add(number)
                return
            except KvraftError:
                self._audit.refused += 1
                return
            self._audit.acknowledged += 1
            self._applied.add(number)
            return

    async def _resolved(self, unknown: OutcomeUnknown) -> bool:
        assert unknown.identity is not None
        while True:
            with contextlib.suppress(OutcomeUnknown):
                return not isinstance(await self._client.outcome(unknown.identity), NeverApplied)

    async def _judge(self) -> None:
        found: dict[int, int] = {}
        async for entry in self._client.list(PREFIX, page_size=PAGE):
            found[int(entry.key[len(PREFIX) :])] = int(entry.value)
        audit = self._audit
        audit.double_effects = sum(value - 1 for value in found.values())
        audit.lost_effects = len(self._applied - found.keys())
        audit.wrong_outcomes = len(self._never & found.keys())


def _key(number: int) -> str:
    return f"{PREFIX}{number:08d}"


async def audit_endpoints(
    endpoints: list[str], operations: int, *, identities: bool, seed: int, bar: Progress
) -> Audit:
    """Run the operations through fault-injecting proxies, and count duplicate and lost writes."""
    audit = Audit(operations, identities)
    async with contextlib.AsyncExitStack() as stack:
        proxies = [
            await stack.enter_async_context(CallProxy(each, FAULTS, seed + number))
            for number, each in enumerate(endpoints)
        ]
        through = ",".join(proxy.endpoint for proxy in proxies)
        client = AsyncClient(through, timeout=TIMEOUT_S, exactly_once=identities, token="")
        async with client:
            await _Run(client, audit, bar).run()
        audit.lost_replies = sum(proxy.lost for proxy in proxies)
        audit.repeated_requests = sum(proxy.repeated for proxy in proxies)
    return audit


def run(operations: int, *, identities: bool, seed: int) -> Audit:
    """Run the exactly-once test on a temporary three-node cluster."""
    with tempfile.TemporaryDirectory(prefix="kvraft-effects-") as name:
        cluster = local_cluster.describe(Path(name), 3, free_base_port(3, PORT_STEP))
        try:
            started = local_cluster.start(cluster)
            wait_until_ready(cluster, started, READY_S)
            endpoints = [node.endpoint for node in cluster.nodes]
            with Progress(
                console=Console(stderr=True, markup=False, emoji=False), transient=True
            ) as bar:
                return asyncio.run(
                    audit_endpoints(
                        endpoints, operations, identities=identities, seed=seed, bar=bar
                    )
                )
        finally:
            local_cluster.stop(list(cluster.nodes))


def main(arguments: list[str] | None = None) -> int:
    """Return 0 if every operation had at most one effect, and none was lost."""
    parser = argparse.ArgumentParser(prog="python -m kvraft_chaos.double_effects")
    parser.add_argument("--operations", type=int, default=200_000)
    parser.add_argument(
        "--without-identities",
        action="store_true",
        help="send no request IDs, as a negative control",
    )
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args(arguments)
    audit = run(options.operations, identities=not options.without_identities, seed=options.seed)
    sys.stdout.write(json.dumps(asdict(audit), indent=1) + "\n")
    return 1 if audit.double_effects or audit.lost_effects or audit.wrong_outcomes else 0


if __name__ == "__main__":
    sys.exit(main())
