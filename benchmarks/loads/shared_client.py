"""Many callers of one client that change one key: `shared_client ENDPOINT`.

The program reads lines with the fields of a `Load`, and answers each with a line of JSON.
"""

import asyncio
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple
from uuid import uuid4

from kvraft_client import AsyncClient, Client, KvraftError

WARM_TIMEOUTS = 3
"""The callers start during the first timeout, and the queue settles during the next two."""


class Load(NamedTuple):
    client: str
    has_lock: bool
    callers: int
    work_s: float
    timeout_s: float
    seconds: float


class Run:
    def __init__(self, load: Load) -> None:
        self._load, self._key = load, uuid4().hex
        self._options = {"timeout": load.timeout_s, "lock": self._key if load.has_lock else None}
        self._from = time.monotonic() + WARM_TIMEOUTS * load.timeout_s
        self._until = self._from + load.seconds
        self._committed_at: list[float] = []

    def commits(self, endpoint: str) -> int:
        """Run the callers, and return the number of commits within the measuring time."""
        load = self._load
        delays = [load.timeout_s * number / load.callers for number in range(load.callers)]
        if load.client == "Client":
            with Client(endpoint) as kv, ThreadPoolExecutor(load.callers) as pool:
                list(pool.map(lambda delay_s: self._thread(kv, delay_s), delays))
        else:
            asyncio.run(self._tasks(endpoint, delays))
        return sum(self._from <= each < self._until for each in self._committed_at)

    def _increment(self, value: bytes | None) -> bytes:
        time.sleep(self._load.work_s)
        return b"%d" % (int(value or 0) + 1)

    def _thread(self, kv: Client, delay_s: float) -> None:
        time.sleep(delay_s)
        while time.monotonic() < self._until:
            with suppress(KvraftError):
                kv.modify(self._key, self._increment, **self._options)
                self._committed_at.append(time.monotonic())

    async def _task(self, kv: AsyncClient, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        while time.monotonic() < self._until:
            with suppress(KvraftError):
                await kv.modify(self._key, self._increment, **self._options)
                self._committed_at.append(time.monotonic())

    async def _tasks(self, endpoint: str, delays: list[float]) -> None:
        async with AsyncClient(endpoint) as kv:
            await asyncio.gather(*(self._task(kv, each) for each in delays))


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(Run(Load(*json.loads(line))).commits(sys.argv[1])), flush=True)
