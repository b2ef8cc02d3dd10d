"""The clients of the part `outage`: `outage_clients async|sync COUNT ENDPOINTS`.

Each client holds a lock and watches a key. After a line of input, it writes that key until it
succeeds. The program prints the time when a client holds its lock, and again when it is served.
"""

import asyncio
import os
import sys
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from kvraft_client import AsyncClient, Client, KvraftError

TTL_S = 120.0
AT_ONCE = 5
"""Number of clients of a process that connect at the same time before the outage."""
RETRY_S = 0.1
"""Pause of the application after a failed write."""


def _print_time() -> None:
    os.write(sys.stdout.fileno(), f"{time.monotonic()}\n".encode())


async def _run_async(keys: Sequence[str], endpoints: str) -> None:
    starting, outage = asyncio.Semaphore(AT_ONCE), asyncio.Event()

    async def run(key: str) -> None:
        await starting.acquire()
        kv = AsyncClient(endpoints)
        async with kv.watch(key) as watch, kv.lock(key, ttl=TTL_S) as lock:
            change = asyncio.ensure_future(anext(watch))
            starting.release()
            _print_time()
            await outage.wait()
            while True:
                with suppress(KvraftError):
                    await kv.put(key, "back", fence=lock)
                    break
                await asyncio.sleep(RETRY_S)
            await change
            _print_time()
            await asyncio.Event().wait()

    async with asyncio.TaskGroup() as group:
        for key in keys:
            group.create_task(run(key))
        await asyncio.to_thread(sys.stdin.readline)
        outage.set()


def _run_sync(keys: Sequence[str], endpoints: str) -> None:
    starting, outage = threading.Semaphore(AT_ONCE), threading.Event()

    def run(key: str) -> None:
        starting.acquire()
        kv = Client(endpoints)
        with kv.watch(key) as watch, kv.lock(key, ttl=TTL_S) as lock, ThreadPoolExecutor() as pool:
            change = pool.submit(next, watch)
            starting.release()
            _print_time()
            outage.wait()
            while True:
                with suppress(KvraftError):
                    kv.put(key, "back", fence=lock)
                    break
                time.sleep(RETRY_S)
            change.result()
            _print_time()
            threading.Event().wait()

    for key in keys:
        threading.Thread(target=run, args=(key,)).start()
    sys.stdin.readline()
    outage.set()
    threading.Event().wait()


if __name__ == "__main__":
    _keys = [f"{os.getpid()}/{number}" for number in range(int(sys.argv[2]))]
    if sys.argv[1] == "sync":
        _run_sync(_keys, sys.argv[3])
    else:
        asyncio.run(_run_async(_keys, sys.argv[3]))
