"""Runs linearizability checks in worker processes, one key at a time.

If a worker dies, the key that it was checking gets the verdict UNKNOWN.

The workers are ordinary subprocesses that communicate over pipes. They are not forked, because gRPC
and threads do not survive a fork. They do not import the caller's main module either, because a
script without a `__main__` guard would run again.
"""

import contextlib
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from threading import Event, Lock
from typing import BinaryIO, cast

COMMAND = (sys.executable, "-P", "-m", "kvraft_chaos.checkers.parallel")


def serve(requests: BinaryIO, replies: BinaryIO) -> None:
    """Read (function, task) pairs until end of input, and write the result of each call.

    Exceptions are sent back for the parent to raise. MemoryError makes the worker exit instead.
    """
    while True:
        try:
            function, task = pickle.load(requests)  # noqa: S301  (from our own parent)
        except EOFError:
            return
        try:
            result = function(task)
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - the parent process raises it
            result = error
        pickle.dump(result, replies)
        replies.flush()


class _Worker[Task, Result]:
    """A worker process that is started on first use, and restarted if it dies."""

    def __init__(self, function: Callable[[Task], Result], command: Sequence[str]) -> None:
        self._function = function
        self._command = command
        self._process: subprocess.Popen[bytes] | None = None

    def ask(self, task: Task) -> Result | None:
        """Run a task in the worker. Return None if the worker died, usually for lack of memory."""
        if self._process is None:
            self._process = subprocess.Popen(  # noqa: S603  (our own command)
                self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE
            )
        requests, replies = self._process.stdin, self._process.stdout
        assert requests is not None
        assert replies is not None
        try:
            pickle.dump((self._function, task), requests)
            requests.flush()
            result = pickle.load(replies)  # noqa: S301  (from our own child)
        except EOFError, BrokenPipeError, pickle.UnpicklingError:
            self.end()
            return None
        if isinstance(result, Exception):
            raise result
        return cast("Result", result)

    def end(self) -> None:
        if self._process is None:
            return
        self._process.kill()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            with contextlib.suppress(OSError):  # the worker's end of the pipe is closed
                pipe.close()
        self._process.wait()
        self._process = None


def spread[Task, Result](
    function: Callable[[Task], Result],
    tasks: Iterator[Task],
    jobs: int,
    *,
    command: Sequence[str] = COMMAND,
) -> list[tuple[Task, Result | None]]:
    """Run all tasks in `jobs` worker processes, and return (task, result) pairs in any order.

    A task is taken from the iterator only when a worker is free. The first exception stops all
    workers and is raised.
    """
    done: list[tuple[Task, Result | None]] = []
    taking = Lock()
    failed = Event()

    def work() -> None:
        worker = _Worker(function, command)
        try:
            while True:
                with taking:
                    task = next(tasks, None)
                if task is None or failed.is_set():
                    return
                done.append((task, worker.ask(task)))
        except Exception:
            failed.set()
            raise
        finally:
            worker.end()

    with ThreadPoolExecutor(jobs) as pool:
        for each in [pool.submit(work) for _ in range(jobs)]:
            each.result()
    return done


if __name__ == "__main__":
    serve(sys.stdin.buffer, sys.stdout.buffer)
