"""The base types of workloads, which describe client calls as data.

A client script is a generator that yields a `Call` and receives its `Answer`. It uses no
connection, clock or thread, so the same script runs on a real cluster and in the simulator.
"""

from abc import ABC, abstractmethod
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, ClassVar, Literal

from kvraft_chaos.checkers.verdict import Finding
from kvraft_chaos.history.events import Event


@dataclass(frozen=True, slots=True)
class Call:
    """One operation, as the history records it. `argument` must be JSON-compatible."""

    f: str
    key: str | None = None
    argument: Any = None


@dataclass(frozen=True, slots=True)
class Answer:
    """The outcome of a call: `ok` with a result, `fail` (no effect) or `info` (unknown)."""

    type: Literal["ok", "fail", "info"]
    result: Any = None
    error: str | None = None

    @property
    def ok(self) -> bool:
        return self.type == "ok"


Script = Generator[Call, Answer]


class Workload(ABC):
    """The base class of workloads. Each instance is used for one run.

    A workload may use earlier responses to choose its next calls. Its checks must depend only on
    the recorded history.
    """

    name: ClassVar[str]
    sentence: ClassVar[str]
    """The description of the workload and its invariant, for `kvraft chaos run --list`."""
    clients: ClassVar[int] = 6

    def setup(self) -> Script:
        """Yield the calls that one client makes before the others begin, and before any fault."""
        yield from ()

    @abstractmethod
    def script(self, number: int, rng: Random) -> Script:
        """Yield the calls of the client with this number, until the run stops the generator."""

    def finals(self) -> Script:
        """Yield the calls that one client makes after all faults are healed
        and all clients stopped.
        """
        yield from ()

    @abstractmethod
    def check(self, events: Sequence[Event]) -> list[Finding]:
        """Check a recorded history. The check must use only the events, so that it works on saved
        files.
        """
