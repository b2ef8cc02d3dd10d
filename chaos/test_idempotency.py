"""Decorated calls while workers and leaders are killed: each has its effect once, or is listed."""

import asyncio
import os
import sys
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from kvraft_client import actions, operations
from kvraft_client.idempotency import AsyncRuns, StillRunning, Unfinished, idempotent, this_run
from tests.support.chaos.leader_faults import until_answered, values

WORKERS = 4
AT_ONCE = 32
PART = 5_000
CALLS = int(os.environ.get("KVRAFT_CALLS", PART))
"""`make soak PART=calls` makes more."""


class Payments:
    """Calls by number, in processes that are killed and started again until all calls are made."""

    def __init__(self, endpoints, folder, name, calls):
        self._endpoints, self._name, self._calls = endpoints, name, calls
        self._folder = folder / name
        self._folder.mkdir()
        self.killed = 0

    async def work(self, _kv, number, _stop):
        random, paid = Random(number), self._folder / f"{number}.paid"
        paid.touch()
        while True:
            process = await self._start(number)
            dies_at = paid.stat().st_size + random.randint(2_500, 5_000)
            try:
                while process.returncode is None and paid.stat().st_size < dies_at:  # noqa: ASYNC110
                    await asyncio.sleep(0.002)
                if process.returncode is not None:
                    assert process.returncode == 0
                    return
            finally:
                if process.returncode is None:
                    process.kill()
                    await process.wait()
            self.killed += 1

    async def _start(self, number):
        given = [str(self._folder), self._name, str(number), str(self._calls)]
        return await asyncio.create_subprocess_exec(
            sys.executable, __file__, *given, env=os.environ | {"KVRAFT_ENDPOINTS": self._endpoints}
        )

    def outside(self):
        """Return how often each call had its effect outside the store."""
        return Counter(
            int(line) for file in self._folder.glob("*.paid") for line in file.read_text().split()
        )

    async def audit(self, kv):
        listed = {int(job.key): job.state async for job in AsyncRuns(kv).list(self._name)}
        inside = {
            int(key): int(value) for key, value in (await values(kv, f"{self._name}/")).items()
        }
        outside = self.outside()
        found = [number for number, state in listed.items() if state != "crashed"]
        for number in range(self._calls):
            wanted = (0,) if number in listed else (1,)
            if inside.get(number, 0) not in wanted or outside[number] not in (*wanted, 1):
                found.append((number, listed.get(number), inside.get(number), outside[number]))
        self.unknown = len(listed)
        return found


@pytest.mark.tier("release")
@pytest.mark.timeout(300 + CALLS // 20)
def test_killed_workers_and_leaders_repeat_nothing(recipes, tmp_path, progress):
    for part in range(CALLS // PART):
        payments = Payments(recipes.nodes.endpoints, tmp_path, f"pay{part}", PART)
        assert recipes.audited(payments.work, payments.audit, workers=WORKERS) == []
        progress(f"{PART} calls, {payments.killed} workers killed, {payments.unknown} unknown")
        assert payments.killed >= WORKERS


async def worker(folder, name, number, calls):
    """Make every call of this worker's share that it has not made before."""
    paid = (folder / f"{number}.paid").open("a", buffering=1)
    made = folder / f"{number}.made"
    before = {int(line) for line in made.read_text().split()} if made.exists() else set()
    left = [each for each in range(number, calls, WORKERS) if each not in before]

    @idempotent(name, key="call", wait=0)
    async def pay(call):
        this_run().write(operations.update(f"{name}/{call}", actions.add(1)))
        paid.write(f"{call}\n")
        await asyncio.sleep(0)
        return call

    async def pay_all():
        while left:
            call = left.pop()
            try:
                assert await until_answered(pay, call) == call
            except (StillRunning, Unfinished) as told:
                # A run in progress is no outcome: if it never began, its process withdraws it.
                if isinstance(told, StillRunning) or told.state == "running":
                    left.insert(0, call)
                    await asyncio.sleep(0.25)
                    continue
            log.write(f"{call}\n")

    with made.open("a", buffering=1) as log:
        await asyncio.gather(*(pay_all() for _ in range(AT_ONCE)))


if __name__ == "__main__":
    asyncio.run(worker(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
