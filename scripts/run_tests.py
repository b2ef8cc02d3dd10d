"""Run `make lint` and several pytest processes in parallel, and report them as one run.

Each argument names a part and its arguments for pytest, as in `core="tests/core -x"`.
"""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

LOGS = Path("build/test")
POLL_S = 0.25
LOG_INTERVAL_S = 15
"""Interval between progress lines if the output is not a terminal."""
CLEANUP_S = 20
"""Time in which an interrupted part can stop its clusters, before it is killed."""
PLUGINS = "asyncio timeout hypothesispytest kvraft.pytest_plugin tests.harness.outcomes"
"""The plugins that each part loads. With autoloading, pytest rewrites the assertions of a plugin's
whole package, so in a new clone every part would rewrite Hypothesis and the server.
"""


class Part:
    """A process group whose output goes to a log."""

    def __init__(self, name: str, command: Sequence[str]) -> None:
        self.name = name
        self.log = LOGS / f"{name}.log"
        self.states: dict[str, str] = {}
        """The state of each test, as `tests/harness/outcomes.py` reports it."""
        self.is_running, self.is_interrupted = True, False
        self._outcomes = outcomes_of(name).open("w+")
        self._partial_line = ""
        # Linux shares the processors between sessions, so a session for each part would starve
        # the nodes of the README's partition test.
        with self.log.open("w") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )

    def send(self, number: int) -> None:
        if self.is_running:
            with suppress(ProcessLookupError, PermissionError):  # macOS refuses for zombies
                os.killpg(self._process.pid, number)

    def poll(self) -> None:
        if self._process.poll() is not None:
            self.send(signal.SIGKILL)  # a crashed part leaves its children behind
            self.is_running = False
        *lines, self._partial_line = (self._partial_line + self._outcomes.read()).split("\n")
        for test, state in map(json.loads, lines):
            if self.states.get(test) != "failed":
                self.states[test] = state

    def tests(self, *states: str) -> list[str]:
        return [test for test, state in self.states.items() if state in states]

    def failures(self) -> list[str]:
        """Return the failed tests, and the part itself unless these tests explain how it ended."""
        failed, status = self.tests("failed"), self._process.returncode
        unfinished = self.tests("running", "waiting")
        if not unfinished and status == (1 if failed else 0):
            return failed
        cause = f"signal {-status}" if status < 0 else f"status {status}"
        ending = "interrupted" if self.is_interrupted else f"ended with {cause}"
        where = "".join(f" in {test}" for test in self.tests("running"))
        rest = f" (unfinished tests: {len(unfinished)})" if unfinished else ""
        return [*failed, f"{self.name}: {ending}{where}{rest}"]


def outcomes_of(name: str) -> Path:
    return LOGS / f"{name}.jsonl"


def start_pytest(argument: str) -> Part:
    name, _, words = argument.partition("=")
    pytest = [
        str(Path(sys.executable).with_name("pytest")),
        "-qq",
        "--continue-on-collection-errors",
        "--disable-plugin-autoload",
        *(f"-p{plugin}" for plugin in PLUGINS.split()),
        f"--outcomes={outcomes_of(name)}",
        f"--junitxml={LOGS / name}.xml",
    ]
    return Part(name, [*pytest, *shlex.split(words)])


def count(parts: Sequence[Part]) -> Counter[str]:
    return Counter(state for part in parts for state in part.states.values())


def progress(parts: Sequence[Part]) -> str:
    states = count(parts)
    done = states.total() - states["waiting"] - states["running"]
    tests = f"{done}/{states.total()} tests" if states else "collecting tests"
    failures = f", failures: {states['failed']}" if states["failed"] else ""
    return f"{tests}{failures}; running: {' '.join(it.name for it in parts if it.is_running)}"


def watch(parts: Sequence[Part], signals: Sequence[int]) -> None:
    """Show the progress until all parts have ended or a signal arrives."""
    start, next_line_s = time.monotonic(), 0.0
    while not signals and any(part.is_running for part in parts):
        seconds = time.monotonic() - start
        line = f"{seconds:3.0f} s  {progress(parts)}"
        if sys.stdout.isatty():
            print(f"\r{line[: shutil.get_terminal_size().columns - 1]}\033[K", end="", flush=True)
        elif seconds >= next_line_s:
            print(line, flush=True)
            next_line_s = seconds + LOG_INTERVAL_S
        time.sleep(POLL_S)
        for part in parts:
            part.poll()
    erase = "\r\033[K" if sys.stdout.isatty() else ""
    ending = "Interrupted" if signals else "Finished"
    print(
        f"{erase}{ending} after {time.monotonic() - start:.0f} s. The logs are in {LOGS}/.",
        flush=True,
    )


def stop(parts: Sequence[Part]) -> None:
    deadline = time.monotonic() + CLEANUP_S
    for part in parts:
        part.is_interrupted = part.is_running
        part.send(signal.SIGINT)
    while any(part.is_running for part in parts):
        time.sleep(POLL_S)
        for part in parts:
            if time.monotonic() > deadline:
                part.send(signal.SIGKILL)
            part.poll()


def report(parts: Sequence[Part]) -> bool:
    """Print the failures and the total, and return whether all parts have passed."""
    for part in parts:
        if part.tests("failed") or (part.failures() and not part.is_interrupted):
            print(f"\n==== {part.log}\n{part.log.read_text(errors='replace').rstrip()}\n")
    failures = [each for part in parts for each in part.failures()]
    for each in failures:
        print(f"FAILED {each}")
    states = count(parts)
    print(f"{states['passed']} passed, {len(failures)} failed, {states['skipped']} skipped")
    return not failures


def main() -> int:
    signals: list[int] = []
    for each in signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP:
        if (each, signal.getsignal(each)) != (signal.SIGHUP, signal.SIG_IGN):  # as under nohup
            signal.signal(each, lambda number, _frame: signals.append(number))
    shutil.rmtree(LOGS, ignore_errors=True)
    LOGS.mkdir(parents=True)
    parts = [Part("lint", ["make", "--no-print-directory", "lint"])]
    try:
        parts.extend(map(start_pytest, sys.argv[1:]))
        watch(parts, signals)
    finally:
        stop(parts)
    return 0 if report(parts) and not signals else 1


if __name__ == "__main__":
    sys.exit(main())
