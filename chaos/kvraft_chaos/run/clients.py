"""One client of a run: it performs its script, and records its calls in the history."""

import asyncio
import contextlib
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any

from kvraft_chaos.history.events import Recorder
from kvraft_chaos.history.run_directory import RunError
from kvraft_chaos.workloads.scope import Performs
from kvraft_chaos.workloads.script import Answer, Call, Script
from kvraft_client import KvraftError

PAUSE_SECONDS = 0.005
"""Pause between a client's calls, which leaves CPU time for the nodes and proxies."""
END_SECONDS = 6.0
"""Time that a client gets at the end of a run to finish its current call and learn its outcome."""
DROP_SECONDS = 5.0
"""Time that a client gets to release its locks and close its watches."""


class Process:
    """Records the calls of one client in the history, under a Jepsen-style process number.

    After a call with an unknown outcome, the client gets a new number, because that call may still
    take effect concurrently with later ones.
    """

    def __init__(
        self, performer: Performs, recorder: Recorder, node: Callable[[], str | None] = lambda: None
    ) -> None:
        """`node` returns the node that has responded since `node` was last called, if known."""
        self._performer, self._recorder, self._node = performer, recorder, node
        self._number = recorder.process()

    async def call(self, call: Call) -> Answer:
        """Perform one operation, and record its invocation and completion."""
        self._recorder.record(self._number, "invoke", call.f, key=call.key, value=call.argument)
        answer = Answer("info", error="the call was cancelled before it returned")
        self._node()  # forget the responses that arrived between calls
        try:
            answer = await self._performer.perform(call)
        finally:  # a call that is cancelled at the end of the run is recorded as unknown
            self._recorder.record(
                self._number,
                answer.type,
                call.f,
                key=call.key,
                value=answer.result,
                error=answer.error,
                node=self._node(),
            )
            if answer.type == "info":
                self._number = self._recorder.process()
        return answer

    async def follow(
        self,
        script: Script,
        ended: Callable[[], bool],
        pause_s: Callable[[], float] = lambda: PAUSE_SECONDS,
    ) -> None:
        """Perform a workload's calls until there are no more, or the callback `ended` returns
        true.
        """
        answer: Answer | None = None
        while not ended():
            try:
                call = next(script) if answer is None else script.send(answer)
            except StopIteration:
                return
            answer = await self.call(call)
            await asyncio.sleep(pause_s())


class Client:
    """A workload's client or a probe, which runs on an event loop with its own connection."""

    def __init__(
        self,
        name: str,
        script: Script,
        recorder: Recorder,
        connect: Callable[[], AbstractAsyncContextManager[Any]],
        performer: Callable[[Any], Performs],
        *,
        node: Callable[[], str | None] = lambda: None,
        pause_s: Callable[[], float] = lambda: PAUSE_SECONDS,
    ) -> None:
        self.name, self._node, self._pause_s = name, node, pause_s
        self._script, self._recorder = script, recorder
        self._connect, self._performer = connect, performer
        self._ended = threading.Event()
        self._work: Future[None] | None = None

    def begin(self, loop: asyncio.AbstractEventLoop) -> None:
        self._work = asyncio.run_coroutine_threadsafe(self._live(), loop)

    @property
    def failed(self) -> bool:
        """Whether the client stopped with an error. `join` raises that error."""
        work = self._work
        return work is not None and work.done() and work.exception() is not None

    def end(self) -> None:
        """Ask the client to stop after its current call. This method does not wait for it to
        stop.
        """
        self._ended.set()

    def join(self, within_s: float) -> bool:
        """Wait for the client to stop. After `within_s`, cancel its call and return False.

        Raises RunError if the client failed, because the history is then incomplete.
        """
        assert self._work is not None, "the client has not begun"
        done, _ = wait([self._work], within_s)
        if not done:
            self._work.cancel()
            return False
        if self.failed:
            error = self._work.exception()
            raise RunError(f"client {self.name} failed: {error!r}") from error
        return True

    async def _live(self) -> None:
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(self._connect())
            performer = self._performer(client)
            stack.push_async_callback(self._drop, performer)
            process = Process(performer, self._recorder, self._node)
            await process.follow(self._script, self._ended.is_set, self._pause_s)

    @staticmethod
    async def _drop(performer: Performs) -> None:
        # Locks that cannot be released here expire with their leases.
        with contextlib.suppress(KvraftError, TimeoutError):
            async with asyncio.timeout(DROP_SECONDS):
                await performer.drop()
