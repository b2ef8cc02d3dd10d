"""Runs a client program during faults, and checks its report."""

import json
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from tests.compat.programs import LIMIT_S, environment

COUNTER = "watched/counter"


class Workload:
    """A running program that speaks the protocol of failover/main.go."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        assert process.stdout.readline() == "started\n"

    def burst(self) -> None:
        """Return while a burst of writes is in flight."""
        print(file=self._process.stdin, flush=True)
        assert self._process.stdout.readline() == "bursting\n"

    def finish(self) -> dict:
        """End the program, and return its report."""
        output, _ = self._process.communicate(timeout=LIMIT_S)
        assert self._process.returncode == 0
        return json.loads(output)


@contextmanager
def running(*command: object, **variables: str) -> Iterator[Workload]:
    """Start a workload with additional environment variables, and kill it after the block."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=environment(**variables), **pipes) as process:
        try:
            yield Workload(process)
        finally:
            process.kill()


def check_watches(report: dict) -> list[dict]:
    """Check that every watch got every event once and in order, and return the events."""
    history, *others = report["watches"]
    assert all(events == history for events in others)
    revisions = [event["revision"] for event in history]
    assert revisions == sorted(set(revisions))
    assert len(report["stored"]) == 2
    for stored in report["stored"]:
        events = [event for event in history if event["key"] == stored["key"]]
        assert [event["version"] for event in events] == list(range(1, stored["version"] + 1))
        assert events[-1] == stored
    return history


def check_writes(calls: list[dict], history: list[dict]) -> None:
    """Check that no write was lost or doubled. A call that failed may have been applied once."""
    applied = Counter(event["value"] for event in history)
    assert [value for value, times in applied.items() if times > 1] == []
    revisions = {event["value"]: event["revision"] for event in history}
    answered = [call for call in calls if call["value"] and not call["error"]]
    assert [call for call in answered if revisions.get(call["value"], 0) != call["revision"]] == []
    counts = [int(it["value"].split()[0]) for it in history if it["key"].endswith(COUNTER)]
    assert counts == list(range(1, len(counts) + 1))
