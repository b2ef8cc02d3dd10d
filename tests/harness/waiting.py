"""Waiting for a condition, and allowing for a busy machine.

A busy machine can stop a process for seconds, which says nothing about our code. A test therefore
gives each wait the generous `LIMIT_S`, and measures each limit that it asserts with `own_time`.
`use_own_time` and `be_patient` apply this rule to the timeouts inside the code under test.
"""

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable
from functools import cache
from time import monotonic, sleep  # by name, because some tests replace the module's functions
from typing import TYPE_CHECKING, Literal, cast

from kvraft_chaos.machine import wait_until
from kvraft_client import Client
from kvraft_client._policy.retry import Attempts, RetrySettings

if TYPE_CHECKING:
    import pytest


LIMIT_S = 60.0
"""The limit of a wait that should succeed. Only a failing test waits this long."""
POLL_S = 0.005
TICK_S = 0.005


def until[T](
    condition: Callable[[], T | Literal[False] | None], limit_s: float = LIMIT_S, what: str = ""
) -> T:
    """Return the first true result of `condition`; raise AssertionError after `limit_s`.

    A slow poll, such as a whole command, is followed by an equally long pause.
    """
    result: object = None
    took_s: float | None = None

    def holds() -> bool:
        nonlocal result, took_s
        began, took_s = monotonic(), None
        result = condition()
        took_s = monotonic() - began
        return bool(result)

    def pause(_default_s: float) -> None:
        sleep(max(POLL_S, took_s or 0.0))

    try:
        wait_until(holds, limit_s, what or repr(condition), now=monotonic, sleep=pause)
    except TimeoutError as error:
        if took_s is None:  # raised by the condition
            raise
        raise AssertionError(str(error)) from None  # tests may expect a TimeoutError of the product
    return cast("T", result)


async def eventually[T](
    condition: Callable[[], Awaitable[T | Literal[False] | None] | T | Literal[False] | None],
    limit_s: float = LIMIT_S,
    what: str = "",
) -> T:
    """Like `until`, on the running loop and its clock. `condition` may return a coroutine."""
    now = asyncio.get_running_loop().time
    deadline = now() + limit_s
    while True:
        began, result = now(), condition()
        if inspect.iscoroutine(result):
            result = await result
        if result:
            return cast("T", result)
        assert now() < deadline, f"timed out after {limit_s:g} s waiting for: {what or condition}"
        await asyncio.sleep(max(POLL_S, now() - began))


class _OwnClock:
    """A clock that a thread advances. A late tick means that the process was stopped."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._ticked = self._time = monotonic()
        threading.Thread(target=self._tick, name="own time", daemon=True).start()

    def read(self) -> float:
        with self._lock:
            before, self._ticked = self._ticked, monotonic()
            self._time += min(self._ticked - before, 2 * TICK_S)
            return self._time

    def _tick(self) -> None:
        while True:
            sleep(TICK_S)
            self.read()


_clock = cache(_OwnClock)


def own_time() -> float:
    """Return the seconds of a clock that stops while this process does. Use it for upper limits."""
    return _clock().read()


def use_own_time() -> None:
    """Let the running loop's timeouts follow `own_time`. A client takes `clock=loop.time`."""
    loop = asyncio.get_running_loop()
    offset = loop.time() - own_time()
    loop.time = lambda: own_time() + offset  # type: ignore[method-assign]


def be_patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each attempt, probe and login of a client its call's whole time, and a status `LIMIT_S`.

    gRPC measures these limits of 1 to 3 s in real time, so a stopped process would cause a retry.
    """

    def left_s(attempts: Attempts, now: float, *_args: object, **_options: object) -> float:
        return max(0.0, attempts.deadline - now)

    monkeypatch.setattr(RetrySettings, "attempt_limit", lambda _self, _effect, left_s: left_s)
    monkeypatch.setattr(Attempts, "probe_limit", left_s)
    monkeypatch.setattr(Attempts, "request_limit", left_s)
    for kind in ("_sync", "_async"):  # A late response would cause status requests.
        monkeypatch.setattr(f"kvraft_client.{kind}.liveness.Liveness.check", lambda *_: None)
    assert Client.status.__kwdefaults__ is not None
    monkeypatch.setitem(Client.status.__kwdefaults__, "timeout", LIMIT_S)
