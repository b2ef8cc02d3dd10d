"""Measures the linearizability checker with different kinds of histories."""

import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import count

from benchmarks.part import Figure, Part, Trial
from kvraft_chaos.checkers.linearizability import check
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import Event, Recorder

CLIENTS = 10


@dataclass(frozen=True, slots=True)
class Sort:
    """The parameters of a generated test history."""

    name: str
    revisions: bool = True
    values: int = 10**9
    """Number of distinct values written. With fewer values, the checker must try more orders."""
    unknown: float = 0.0
    """Share of the operations with an unknown outcome."""
    stale: bool = False
    """Whether one read returns a stale value, which the checker must detect."""


SORTS = (
    Sort("with revisions"),
    Sort("2 % unknown", unknown=0.02),
    Sort("10 % unknown", unknown=0.1),
    Sort("one stale read", stale=True),
    Sort("no revisions, 5 values", revisions=False, values=5),
    Sort("no revisions, 5 values, 2 % unknown", revisions=False, values=5, unknown=0.02),
    Sort("no revisions, one wrong read", revisions=False, stale=True),
)


def _measure(trial: Trial) -> Iterator[Figure]:
    """Measure the check time for each kind of history, and for one history with many keys."""
    operations = trial.sizes["operations"]
    for sort in SORTS:
        for seed in range(trial.sizes["histories"]):
            given = list(history(sort, operations, seed))
            took = _checked(given, stale=sort.stale, clock=time.process_time)
            yield Figure(f"{operations:,} operations, {sort.name}, CPU s", took)
    keys = [list(history(SORTS[1], operations, seed)) for seed in range(trial.sizes["keys"])]
    took = _checked(_merged(keys), stale=False, clock=time.monotonic)
    yield Figure(f"{len(keys)} keys of {operations:,} operations each, s", took)


def _checked(events: list[Event], *, stale: bool, clock: Callable[[], float]) -> float:
    """Run the checker, verify its verdict, and return the seconds that it took on `clock`."""
    begun = clock()
    verdict = check(events).verdict
    took = clock() - begun
    if verdict is not (Verdict.INVALID if stale else Verdict.VALID):
        raise RuntimeError(f"the checker returned the wrong verdict: {verdict}")
    return took


def history(sort: Sort, operations: int, seed: int) -> Iterator[Event]:
    """Generate the history of a register whose clients always have a call in flight."""
    chance, recorder, words = random.Random(seed), Recorder(), count()
    open_calls: dict[int, tuple[str, dict[str, object] | None]] = {}
    value: str | None = None
    revision = 1
    for _ in range(operations):
        while len(open_calls) < CLIENTS:
            word, f = str(next(words) % sort.values), chance.choice(("get", "put", "cas"))
            expect = {"expect": {"value": value or "0"}} if f == "cas" else {}
            argument = None if f == "get" else {"value": word, **expect}
            process = recorder.process()
            recorder.record(process, "invoke", f, key="k", value=argument)
            open_calls[process] = f, argument
        process = chance.choice(list(open_calls))
        f, argument = open_calls.pop(process)
        wanted = (argument or {}).get("expect")
        swaps = f == "cas" and wanted == {"value": value}
        if argument is not None and (f == "put" or swaps):
            value, revision = str(argument["value"]), revision + 1
        shown = {"mod_revision": revision} if sort.revisions and value is not None else {}
        seen = {"value": value, **shown}
        result = seen if f == "get" else shown
        if f == "cas":
            result = (
                {"succeeded": True, **shown} if swaps else {"succeeded": False, "current": seen}
            )
        lost = chance.random() < sort.unknown
        recorder.record(
            process, "info" if lost else "ok", f, key="k", value=None if lost else result
        )
    return _falsified(recorder.events) if sort.stale else iter(recorder.events)


def _falsified(events: list[Event]) -> Iterator[Event]:
    """Inject a stale read: a read in the middle of the history returns the first read's result."""
    reads = [e for e in events if e.type == "ok" and e.f == "get" and e.value["value"] is not None]
    late = reads[len(reads) // 2]
    return (replace(e, value=reads[0].value) if e is late else e for e in events)


def _merged(keys: list[list[Event]]) -> list[Event]:
    """Merge single-key histories into one history, giving each its own key and process numbers."""
    events: list[Event] = []
    for number, given in enumerate(keys):
        for event in given:
            process = event.process * len(keys) + number
            merged = replace(event, index=len(events), process=process, key=f"k{number}")
            events.append(merged)
    return events


SIZES = {"histories": (20, 1), "operations": (1_000, 100), "keys": (100, 2)}
PART = Part(_measure, SIZES, rounds=1, runs_on_etcd=False, runs_on_releases=False)
