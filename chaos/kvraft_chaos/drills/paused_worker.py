"""Drill: a worker is suspended until its lock expires, and then writes as if it held the lock.

The store can reject the late write only if the write carries a fencing token. If the key's prefix
is guarded by the lock, the store also rejects writes that carry no token.
"""

import json
import signal
import sys
import time
from typing import Any

from kvraft import platforms
from kvraft_chaos.drills.environment import Environment
from kvraft_chaos.drills.output import Drill, Output
from kvraft_client import Client, FenceRequired, Lock

QUESTION = (
    "A worker takes a lock and is paused. The lock expires, and another worker takes it. "
    "The first worker resumes and writes. Which write wins?"
)
LOCK = "jobs/report"
TTL_S = 1.0
"""TTL of the first worker's lock: the minimum that the store allows."""
WAIT_S = 8.0
FIRST_TOKEN = 41
"""The fencing token of the first worker. The second worker gets 42."""
NAMES = 40
"""Maximum number of locks to acquire in one call. The drill acquires these locks only to advance
the fencing token counter, which grows by one for each lock.
"""


def run(out: Output, environment: Environment) -> None:
    """Suspend worker 1 until worker 2 has the lock, then let worker 1 write
    with and without a token.
    """
    with environment.client() as kv:
        worker = _Worker(environment)
        out.act("a worker takes the lock, and is paused")
        _run_tokens_to(kv, FIRST_TOKEN)
        first = worker.take_lock()
        out.say("worker 1", f"has the lock {LOCK!r}, token {first}")
        worker.pause()
        out.say("the machine", "pauses worker 1 (SIGSTOP), so it cannot renew its lock")
        begun = time.monotonic()
        with kv.lock(LOCK, ttl=10.0, wait=WAIT_S) as second:
            waited = time.monotonic() - begun
            out.say("worker 2", f"waited {waited:.2f} s, has the lock, token {second.token}")
            for key in ("naive/report", "store/report", "guarded/report"):
                kv.put(key, "by worker 2", fence=second)
            out.say("worker 2", "writes the report")
            worker.resume()
            out.say("the machine", "resumes worker 1, which believes that it still has the lock")
            _late_writes(out, kv, worker, second, first)


def _late_writes(out: Output, kv: Client, worker: _Worker, second: Lock, first: int) -> None:
    out.act("the naive program: worker 1 writes without a fencing token")
    naive_error = late_write(out, worker, "naive/report", fenced=False)
    naive = _report(out, kv, "naive/report")
    out.act("with kvraft: worker 1 writes with the fencing token of its lock")
    store_error = late_write(out, worker, "store/report", fenced=True)
    store = _report(out, kv, "store/report")
    out.act("a guarded prefix: the store refuses writes that omit the token")
    kv.guard("guarded/", lock=LOCK)
    guard_error = late_write(out, worker, "guarded/report", fenced=False)
    guarded = _report(out, kv, "guarded/report")
    kv.put("guarded/report", "by worker 2, again", fence=second)
    out.say("worker 2", "writes under the prefix with its token: done")

    out.figure("token of worker 1, of worker 2", store=f"{first}, {second.token}")
    out.figure("whose report stands", naive=naive, store=store)
    out.figure("the late write was told", naive=naive_error or "OK", store=store_error or "OK")
    out.figure("... without a token, guarded", store=guard_error or "OK")
    out.check_naive(naive == "by worker 1", "the late write replaces the report, and succeeds")
    out.check_store(second.token > first, "a later holder has a larger token")
    out.check_store(store_error == "StaleFence", "the late write is refused by the store")
    out.check_store(store == "by worker 2", "the current holder's report is kept")
    out.check_store(guard_error == FenceRequired.__name__, "a guarded prefix requires a token")
    out.check_store(guarded == "by worker 2", "the guarded report is unchanged")
    out.close(
        "A lock can expire without its holder noticing: pass its fencing token to every write.",
        "with kv.lock(name) as lock: kv.put(key, value, fence=lock); once: kv.guard(prefix, lock=)",
    )


def late_write(out: Output, worker: _Worker, key: str, *, fenced: bool) -> str | None:
    """Make worker 1 write a key. Return the name of the error, or None if the write succeeded."""
    reply = worker.write(key, "by worker 1", fenced=fenced)
    how = "with its token" if fenced else "without a token"
    met = "done" if reply["error"] is None else f"{reply['error']}: {reply['message']}"
    out.say("worker 1", f"writes {how}: {met}")
    error: str | None = reply["error"]
    return error


def _report(out: Output, kv: Client, key: str) -> str:
    entry = kv.get(key)
    stands = "nothing" if entry is None else entry.value.decode()
    out.say("the report", f"is {stands}")
    return stands


def _run_tokens_to(kv: Client, wanted: int) -> None:
    """Acquire and release locks until the next fencing token is at least `wanted`."""
    with kv.lock("tokens/0") as lock:
        left = wanted - 1 - lock.token
    while left > 0:
        several = min(left, NAMES)
        with kv.lock([f"tokens/{number}" for number in range(several)]):
            left -= several


class _Worker:
    """Controls the child process that acts as worker 1."""

    def __init__(self, environment: Environment) -> None:
        endpoints = environment.cluster.endpoints
        command = [sys.executable, "-P", "-m", "kvraft_chaos.drills.worker", endpoints]
        self._process = environment.start(command)

    def take_lock(self) -> int:
        return int(self._request({"lock": LOCK, "ttl": TTL_S})["token"])

    def write(self, key: str, value: str, *, fenced: bool) -> dict[str, Any]:
        return self._request({"key": key, "value": value, "fenced": fenced})

    def pause(self) -> None:
        platforms.require_unix()
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        platforms.require_unix()
        self._process.send_signal(signal.SIGCONT)

    def _request(self, command: dict[str, Any]) -> dict[str, Any]:
        to, answers = self._process.stdin, self._process.stdout
        if to is None or answers is None:
            raise AssertionError("it was started with pipes")
        to.write(json.dumps(command) + "\n")
        to.flush()
        answer = answers.readline()
        if not answer:
            raise RuntimeError("worker 1 exited unexpectedly")
        reply: dict[str, Any] = json.loads(answer)
        return reply


DRILL = Drill("paused-worker", QUESTION, run)
