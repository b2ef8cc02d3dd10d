"""Checks that a procedure neither loses nor delays the writes of steady_writer.py."""

import json
import time
from collections.abc import Callable
from contextlib import contextmanager
from itertools import pairwise
from typing import NamedTuple

from tests.harness.waiting import until

WAIT_S = 5.0
"""The longest time between two acknowledged writes while a majority of the nodes runs."""
PARTITION_S = 15.0
"""Longer than the TTL of the writer's lock."""
LIMIT_S = 240.0
STORED_KEYS = """
from kvraft_client import Client
with Client.from_env(timeout=60) as kv:
    print(*(entry.key.decode() for entry in kv.list({prefix!r})))
"""


class Application(NamedTuple):
    """A container that runs steady_writer.py."""

    prefix: str
    log: Callable[[], str]
    python: Callable[[str], str]
    """Runs a program in the container, and returns its output."""


def acknowledged_since(kind, before, events):
    """Return one connection's acknowledged writes, starting with the last of those in `before`."""
    old, every = (
        [it for it in each if it["kind"] == kind and "key" in it] for each in (before, events)
    )
    return every[len(old) - 1 :]


def longest_wait(writes):
    """Return the longest time between two writes, and when it ended."""
    return max((after["at"] - last["at"], after["at"]) for last, after in pairwise(writes))


class Writer:
    """The checks of an application's writes. With `http`, it writes over HTTP too."""

    def __init__(self, application, show, *, http, reconnect=False):
        self.application, self._show = application, show
        self._kinds = {"grpc", "http", "keepalive"} if http else {"grpc"}
        if reconnect:
            self._kinds.add("reconnect")

    def _events(self):
        lines = self.application.log().split("\n")[:-1]
        return [json.loads(line) for line in lines if line.startswith("{")]

    def _await_writes(self):
        """Wait until each connection has had a new write acknowledged; return all events."""
        known = len(self._events())

        def complete_events():
            events = self._events()
            kinds = {each["kind"] for each in events[known:] if "key" in each}
            return kinds == self._kinds and events

        return until(complete_events, LIMIT_S, "an acknowledged write on each connection")

    @contextmanager
    def step(self, name):
        """Check that a step loses no write, and print its figures, which fill the yielded dict."""
        before, began, figures = self._await_writes(), time.monotonic(), {}
        yield figures
        events, application = self._await_writes(), self.application
        stored = application.python(STORED_KEYS.format(prefix=application.prefix)).split()
        acknowledged = {each["key"] for each in events if "key" in each}
        lost = acknowledged.difference(stored)
        writes = acknowledged_since("grpc", before, events)
        errors = [each for each in events[len(before) :] if "error" in each]
        figures["wait_s"], figures["resumed"] = longest_wait(writes)
        figures["kept_lock"] = writes[0]["token"] == writes[-1]["token"]
        figures["errors"] = errors
        figures["http_errors"] = [each for each in errors if each["kind"] != "grpc"]
        figures["http_wait_s"], shown = 0.0, ""
        if "keepalive" in self._kinds:
            http_s, _ = longest_wait(acknowledged_since("keepalive", before, events))
            figures["http_wait_s"] = http_s
            shown = f"; {len(figures['http_errors'])} HTTP errors; longest HTTP wait {http_s:.1f} s"
        self._show(
            f"{name}: took {time.monotonic() - began:.0f} s; lost {len(lost)} of "
            f"{len(acknowledged)} writes; longest wait {figures['wait_s']:.1f} s; lock "
            f"{'kept' if figures['kept_lock'] else 'lost'}{shown}"
        )
        assert not lost

    @contextmanager
    def undisturbed(self, name, *, http=True):
        """Check a step that keeps a majority. With `http`, no HTTP request may fail either."""
        with self.step(name) as figures:
            yield
        assert figures["wait_s"] <= WAIT_S
        assert figures["kept_lock"]
        assert figures["http_wait_s"] < PARTITION_S
        assert not (http and figures["http_errors"]), figures["http_errors"]
