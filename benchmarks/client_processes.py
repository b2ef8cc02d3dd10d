"""Benchmark callers that each have their own process and connection, like web application workers.

Each process runs `python -m benchmarks.client_processes`. It reads lines with a warm-up time and a
measuring time in seconds, and responds to each with its results as one line of JSON.
"""

import asyncio
import json
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import asdict
from typing import Any

from benchmarks.contenders import CAS, contenders
from benchmarks.peers.servers import Servers
from benchmarks.releases import ROOT
from kvraft.cli.testing.closed_loop import Measured, closed_loop

FIRST_CALLER = 1_000_000
"""First caller number of the child processes, so that their keys differ from the parent's keys."""


class ClientProcesses:
    """Child processes that run a workload on their own keys on request."""

    def __init__(self, processes: Sequence["subprocess.Popen[str]"]) -> None:
        """Wait until every child process has connected and written its key."""
        self._processes = processes
        self.pids = [each.pid for each in processes]
        self._answers()

    async def closed_loop(
        self, seconds: float, *, warm_s: float, at_edge: Callable[[], object]
    ) -> Measured:
        """Run the load in all child processes at once, and return their combined results."""
        for each in self._processes:
            print(warm_s, seconds, file=each.stdin, flush=True)
        for pause_s in (warm_s, seconds):
            await asyncio.sleep(pause_s)
            at_edge()
        return added([Measured(**each) for each in self._answers()])

    def _answers(self) -> list[Any]:
        lines = [each.stdout.readline() if each.stdout else "" for each in self._processes]
        if not all(lines):
            raise RuntimeError("a client process exited early; see its error above")
        return [json.loads(line) for line in lines]


def added(parts: Sequence[Measured]) -> Measured:
    """Combine measurements that were taken concurrently into one measurement."""
    return Measured(
        seconds=sum(each.seconds for each in parts) / len(parts),
        took_ms=sorted(ms for each in parts for ms in each.took_ms),
        unknown=sum(each.unknown for each in parts),
        failed=sum(each.failed for each in parts),
        first_error=next((each.first_error for each in parts if each.first_error), ""),
    )


def client_processes(
    kind: str, servers: Servers, count: int
) -> AbstractContextManager[ClientProcesses]:
    """Start `count` Python client processes for one kind of store, and kill them on exit."""
    callers = range(FIRST_CALLER, FIRST_CALLER + count)
    command = sys.executable, "-m", __name__, kind
    return started([[*command, str(caller), *servers.endpoints] for caller in callers])


@contextmanager
def started(commands: Sequence[Sequence[str]]) -> Iterator[ClientProcesses]:
    """Start a client process for each command, and kill the processes on exit."""
    with ExitStack() as stack:
        processes = []
        for command in commands:
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT
            )
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        yield ClientProcesses(processes)


async def _call(kind: str, caller: int, endpoints: list[str]) -> None:
    (contender,) = (each for each in contenders() if each.kind == kind)
    async with contender.client(Servers(endpoints, [])) as store:
        await store.prepare(range(caller, caller + 1))
        swap = store.operations[CAS]
        print(json.dumps("ready"), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            warm_s, seconds = map(float, line.split())
            measured = await closed_loop(lambda _: swap(caller), 1, seconds, warm_s=warm_s)
            print(json.dumps(asdict(measured)), flush=True)


if __name__ == "__main__":
    asyncio.run(_call(sys.argv[1], int(sys.argv[2]), sys.argv[3:]))
