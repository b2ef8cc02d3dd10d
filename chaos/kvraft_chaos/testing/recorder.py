"""Records the calls of a user's program in a history."""

import asyncio
import functools
import inspect
import json
import os
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Literal, Self, cast

from kvraft_chaos.history.events import Event, HistoryError, Recorder
from kvraft_client import Outcome


class Call:
    """A context manager that records one operation. `History.call` creates it.

    Entering the `with` block records the invocation, and leaving it records the outcome:

    - `ok`, with `result`, if the block raises no exception;
    - `fail`, if the block raises an error whose `outcome` is NOT_APPLIED;
    - `info` (unknown), if the block raises any other exception.

    If the `with` block sends several requests, set the outcome yourself by calling `ok`, `fail` or
    `unknown`. The automatic outcome could be wrong in that case, because an error says nothing
    about the block's earlier requests.
    """

    def __init__(self, history: History, f: str, key: str | None, argument: Any) -> None:
        self._history, self._f, self._key, self._argument = history, f, key, argument
        self._said: Literal["ok", "fail", "info"] | None = None
        self._process = -1
        self.result: Any = None
        """The result to record: any value that JSON can represent. Bytes are recorded as text."""

    def ok(self, result: Any = None) -> None:
        """Record the operation as successful.

        Args:
            result: The result of the operation. It replaces the attribute `result`.
        """
        self._said, self.result = "ok", result

    def fail(self) -> None:
        """Record that the operation certainly had no effect."""
        self._said = "fail"

    def unknown(self) -> None:
        """Record that the operation may have taken effect, or may take effect later."""
        self._said = "info"

    def __enter__(self) -> Self:
        self._process = self._history.begin(self._f, self._key, self._argument)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        said = self._said
        if said is None and error is None:
            said = "ok"
        elif said is None:
            certain = getattr(error, "outcome", None) == Outcome.NOT_APPLIED
            said = "fail" if certain else "info"
        words = None if error is None else _words(error)
        self._history.end(self._process, said, self._f, self._key, result=self.result, error=words)


class History:
    """Records operations in real-time order, for `assert_linearizable` and `kvraft verify`.

    A history is thread-safe, but only the operating system process that created the history can add
    events to it. A history holds at most 2,000,000 events.

    As in Jepsen, each event has a `process` number that identifies a logical client. Each thread or
    asyncio task has its own number, and gets a new number after an operation with an unknown
    outcome.

    Args:
        path: A file that receives each event immediately, as one line of JSON, so that the history
            survives a crash. An existing file is overwritten. By default, events are kept only in
            memory.
    """

    def __init__(self, path: Path | str | None = None) -> None:
        self.path = None if path is None else Path(path)
        self._recorder = Recorder(self.path)
        self._lock = threading.Lock()
        self._processes: dict[object, int] = {}
        self._busy: set[int] = set()
        self._pid = os.getpid()

    @property
    def events(self) -> Sequence[Event]:
        """The events recorded so far."""
        return self._recorder.events

    def call(self, f: str, key: str | bytes | None = None, argument: Any = None) -> Call:
        """Return a context manager that records one operation.

        Use it as `with history.call("get", "seat") as call:`, and set `call.result` in the block.

        Args:
            f: The name of the operation, such as `get`, `put` or `cas`. `assert_linearizable` lists
                the operations of each model.
            key: The key or lock name that the operation uses. Each key is checked separately.
            argument: The argument of the operation: any value that JSON can represent.

        Returns:
            A `Call`. Nothing is recorded until its `with` block is entered.
        """
        if isinstance(key, bytes | bytearray):
            key = _text(key)
        return Call(self, f, None if key is None else str(key), argument)

    def recorded[**Arguments, Result](
        self,
        f: str,
        *,
        key: Callable[..., str | bytes] | str | bytes | None = None,
        argument: Callable[..., Any] | None = None,
        result: Callable[[Any], Any] = lambda value: value,
    ) -> Callable[[Callable[Arguments, Result]], Callable[Arguments, Result]]:
        """Return a decorator that records every call of a synchronous or asynchronous function.

        Args:
            f: The name of the operation, as for `call`.
            key: The key, or a function that computes the key from the arguments of each call.
            argument: A function that computes the recorded argument from the arguments of each
                call. By default, no argument is recorded.
            result: A function that computes the recorded result from the return value. By default,
                the return value itself is recorded.

        Returns:
            The decorator. The decorated function returns and raises the same as the original.
        """

        def begun(*given: Any, **named: Any) -> Call:
            said = argument(*given, **named) if argument else None
            return self.call(f, key(*given, **named) if callable(key) else key, said)

        def decorate(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
            if inspect.iscoroutinefunction(function):

                @functools.wraps(function)
                async def awaited(*given: Any, **named: Any) -> Any:
                    with begun(*given, **named) as call:
                        value = await function(*given, **named)
                        call.result = result(value)
                    return value

                return cast("Callable[Arguments, Result]", awaited)

            @functools.wraps(function)
            def called(*given: Arguments.args, **named: Arguments.kwargs) -> Result:
                with begun(*given, **named) as call:
                    value = function(*given, **named)
                    call.result = result(value)
                return value

            return called

        return decorate

    def close(self) -> None:
        """Close the history file, if there is one. The events remain available in memory."""
        self._recorder.close()

    def begin(self, f: str, key: str | None, argument: Any) -> int:
        """Record an invocation. Most programs use `call` instead of `begin` and `end`.

        Args:
            f: The name of the operation.
            key: The key that the operation uses, or None.
            argument: The argument of the operation: any value that JSON can represent.

        Returns:
            The process number to pass to `end`.

        Raises:
            HistoryError: The history is full, or was created by another operating system process.
            TypeError: JSON cannot represent the type of the argument.
        """
        # Reject a forked child process, whose events would go only to its own copy of the history.
        if os.getpid() != self._pid:
            raise HistoryError("a forked process cannot add to its parent's history: use threads")
        caller, value = _caller(), _json(argument)
        with self._lock:
            process = self._processes.get(caller, -1)
            # A call nested in another call gets its own process number, because a process in a
            # history can have only one open call.
            if process < 0 or process in self._busy:
                process = self._recorder.process()
                self._processes.setdefault(caller, process)
            self._busy.add(process)
        self._recorder.record(process, "invoke", f, key=key, value=value)
        return process

    def end(
        self,
        process: int,
        said: Literal["ok", "fail", "info"],
        f: str,
        key: str | None,
        *,
        result: Any,
        error: str | None,
    ) -> None:
        """Record the completion of an operation that `begin` recorded.

        Args:
            process: The process number that `begin` returned.
            said: The outcome: `ok` (succeeded), `fail` (certainly had no effect) or `info`
                (unknown).
            f: The operation name that was passed to `begin`.
            key: The key that was passed to `begin`.
            result: The result of the operation. It is recorded only if the outcome is `ok`.
            error: The text of the error, or None.

        Raises:
            TypeError: JSON cannot represent the type of the result. The outcome is recorded as
                unknown.
        """
        try:
            value = _json(result) if said == "ok" else None
        except TypeError, ValueError:
            self.end(process, "info", f, key, result=None, error="its result is not JSON")
            raise
        self._recorder.record(process, said, f, key=key, value=value, error=error)
        with self._lock:
            if said != "info":
                self._busy.discard(process)
                return
            for caller in [each for each, number in self._processes.items() if number == process]:
                del self._processes[caller]


def _json(value: Any) -> Any:
    """Return the value after a round trip through JSON, with bytes converted to text.

    Raises TypeError or ValueError if JSON cannot represent the value.
    """
    return json.loads(json.dumps(value, default=_text, allow_nan=False))


def _words(error: BaseException) -> str:
    """Format an error for the history, including the reason code that the checkers search for."""
    reason = getattr(error, "reason", None)
    return f"{type(error).__name__}{f' ({reason})' if reason else ''}: {error}"


def _text(value: Any) -> str:
    if isinstance(value, bytes | bytearray):
        return bytes(value).decode("utf-8", "backslashreplace")
    raise TypeError(f"a history holds only JSON values, not {type(value).__name__}: {value!r}")


def _caller() -> object:
    """Return the current asyncio task, or the thread ID if no task is running."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    return threading.get_ident() if task is None else task
