"""The counterpart of the Go program in failover/ for the Python client of any release.

It has the same options, protocol and report, and keeps its keys and its lock under `KEY_PREFIX`. It
fails if a call fails, because this client retries a call safely on another node.
"""

import itertools
import json
import os
import sys
import time
from argparse import ArgumentParser
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event

import kvraft_client
from kvraft_chaos.machine import wait_until
from kvraft_client import Client, Entry

ROOT = os.environ["KEY_PREFIX"]
PREFIX = f"{ROOT}watched/"
COUNTER_KEY, BLIND_KEY, END_KEY = (PREFIX + name for name in ("counter", "blind", "end"))
LEASED_KEY, HELD_LOCK = f"{ROOT}held/key", f"{ROOT}held/lock"
WRITERS = 3
PAUSE_S = 0.1
BURST_WRITES = 150
CALL_TIMEOUT_S = 30.0


class Writers:
    """Loops that record their acknowledged writes."""

    def __init__(self, kv: Client) -> None:
        self._kv, self._ids, self._burst_end = kv, itertools.count(1), 0
        self.calls: list[dict] = []
        self.is_over = Event()

    def repeat(self, write: Callable[[], Entry]) -> None:
        while not self.is_over.wait(0 if len(self.calls) < self._burst_end else PAUSE_S):
            start, entry = time.time(), write()
            self.calls.append(described(entry) | {"start": start, "end": time.time(), "error": ""})

    def put(self) -> Entry:
        """Write without a condition, so that a second application would show in the history."""
        return self._kv.put(BLIND_KEY, str(next(self._ids)))

    def increment(self) -> Entry:
        """Raise the counter. It has only one writer, so a conflict is a failure."""
        old = self._kv.get(COUNTER_KEY)
        value = f"{int(old.value.split()[0]) + 1 if old else 1} {next(self._ids)}"
        return self._kv.cas(COUNTER_KEY, value, expect=old)

    def burst(self) -> None:
        """Start a burst, and return after its first quarter."""
        known = len(self.calls)
        self._burst_end = known + BURST_WRITES
        wait_until(lambda: len(self.calls) >= known + BURST_WRITES // 4, CALL_TIMEOUT_S, "writes")


def described(entry: Entry) -> dict:
    texts = {"key": entry.key.decode(), "value": entry.value.decode()}
    return texts | {"revision": entry.mod_revision, "version": entry.version}


def collect(watch) -> list[dict]:
    """Return the events up to the write of `END_KEY`. The client resumes the watch by itself."""
    events = itertools.takewhile(lambda event: event.key != END_KEY.encode(), watch)
    return [described(event.entry) for event in events]


def hold(holder: Client, contender: Client, ttl_s: int, threads: ThreadPoolExecutor):
    """Attach a key to a lease, take a lock, and return once the contender waits for that lock.

    The returned function releases the lock, and returns the result of each check.
    """
    lease = holder.lease(ttl=ttl_s).__enter__()
    holder.put(LEASED_KEY, "", lease=lease)
    lock, waiting = (each.lock(HELD_LOCK, ttl=ttl_s) for each in (holder, contender))
    lock.acquire()
    token, acquired = lock.token, threads.submit(waiting.acquire)
    wait_until(lambda: holder.describe_lock(HELD_LOCK).waiter_count == 1, CALL_TIMEOUT_S, "waiter")

    def release() -> dict[str, bool]:
        key = holder.get(LEASED_KEY)
        held = {
            "lease kept": not lease.lost.is_set() and key is not None and key.lease_id == lease.id,
            "lock kept": lock.held and holder.check_fence(HELD_LOCK, token),
            "contender waited": not acquired.done(),
        }
        lock.release()
        acquired.result()
        return held | {"contender acquired": waiting.held}

    return release


def main() -> None:
    parser = ArgumentParser()
    for name in ("--ca", "--cert", "--key", "endpoints"):
        parser.add_argument(name)
    parser.add_argument("--hold", type=int)
    options = vars(parser.parse_args())
    ttl_s = options.pop("hold")
    connect = partial(Client, **options, timeout=CALL_TIMEOUT_S)
    with (
        ThreadPoolExecutor(WRITERS + 3) as threads,
        connect() as kv,
        connect() as contender,
        kv.watch(prefix=PREFIX) as watch,
    ):
        events, writers = threads.submit(collect, watch), Writers(kv)
        release = hold(kv, contender, ttl_s, threads)
        writes = (writers.increment, *[writers.put] * WRITERS)
        loops = [threads.submit(writers.repeat, write) for write in writes]
        print("started", flush=True)
        for _line in sys.stdin:
            writers.burst()
            print("bursting", flush=True)
        writers.is_over.set()
        for loop in loops:
            loop.result()
        report = {"client": kvraft_client.__file__, "calls": writers.calls, "held": release()}
        report["stored"] = [described(entry) for entry in kv.list(PREFIX)]
        kv.put(END_KEY, "")
        json.dump(report | {"watches": [events.result()]}, sys.stdout)


if __name__ == "__main__":
    main()
