"""Histories: the requests and responses of clients, as one Jepsen-style JSON event per line.

An `invoke` event is written before a request is sent. A completion event is written after the
response arrives: `ok` (the operation took effect), `fail` (it certainly had no effect) or `info`
(the outcome is unknown). After `info`, the process number is not used again, because the operation
may still take effect later.
"""

import json
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, dataclass
from itertools import chain
from pathlib import Path
from typing import Any, Literal, Self, TextIO, cast

from kvraft.formats.printable import printable
from kvraft.formats.text_file import is_compressed, opened
from kvraft_chaos.history import jepsen

EventType = Literal["invoke", "ok", "fail", "info"]
EVENT_TYPES: tuple[EventType, ...] = ("invoke", "ok", "fail", "info")

TYPES = f"expected one of {', '.join(EVENT_TYPES)}"

MAX_EVENTS = 2_000_000
"""Maximum number of events in a history. Checking more would take too much memory and time."""
SNIFFED_CHARACTERS = 65_536
"""Number of characters read from the start of a file to detect its format."""


class HistoryError(Exception):
    """The history cannot be checked. The one-line message gives the location and the problem."""

    def __init__(self, text: str) -> None:
        super().__init__(printable(text))


@dataclass(frozen=True, slots=True)
class Event:
    """The invocation or the completion of an operation in a history."""

    index: int
    """The position of the event in the history."""
    time_ns: int
    """The time of the event, from a monotonic clock that all processes of the history share."""
    process: int
    """The number of the logical process that made the call."""
    type: EventType
    """`invoke` starts a call. The call took effect (`ok`), had no effect (`fail`), or has an
    unknown outcome (`info`).
    """
    f: str
    """The name of the operation."""
    key: str | None = None
    """The key on which the operation acts."""
    value: Any = None
    """The argument of an `invoke` event, or the result of an `ok` event."""
    error: str | None = None
    """The error of a `fail` or `info` event."""
    node: str | None = None

    @property
    def error_type(self) -> str:
        """The name of the exception type, taken from an error text of the form `TYPE: message`."""
        return (self.error or "").partition(":")[0]


class JepsenEvent(Event):
    """An event read from a Jepsen history file. Such events are checked by Jepsen's conventions."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Operation:
    """An invocation paired with its completion.

    If `completed` is None, the outcome is unknown and the operation may take effect at any later
    time.
    """

    process: int
    """The number of the logical process that made the call."""
    f: str
    """The name of the operation."""
    key: str | None
    """The key on which the operation acts."""
    argument: Any
    """The value of the `invoke` event."""
    result: Any
    """The value of the `ok` event."""
    invoked: int
    """Index of the `invoke` event."""
    completed: int | None
    """Index of the `ok` event, or None if the outcome is unknown."""
    node: str | None = None


class Recorder:
    """Appends events to memory and to a file, in real-time order. Thread-safe."""

    def __init__(
        self,
        path: Path | None = None,
        *,
        now_ns: Callable[[], int] = time.monotonic_ns,
        max_events: int = MAX_EVENTS,
    ) -> None:
        self.events: list[Event] = []
        self._now_ns = now_ns
        self._max_events = max_events
        self._lock = threading.Lock()
        self._processes = 0
        self._file: TextIO | None = None
        if path is not None:  # line-buffered, so that the history survives if the run is killed
            self._file = path.open("w", buffering=1, encoding="utf-8")

    @property
    def is_nearly_full(self) -> bool:
        """Whether the history has reached 99 % of its size limit.

        The rest is reserved for the reads that verify the data at the end of a run.
        """
        return len(self.events) >= self._max_events - self._max_events // 100

    def process(self) -> int:
        """Return a new process number, which identifies one sequential client in the history."""
        with self._lock:
            self._processes += 1
            return self._processes - 1

    def record(
        self,
        process: int,
        event_type: EventType,
        f: str,
        *,
        key: str | None = None,
        value: Any = None,
        error: str | None = None,
        node: str | None = None,
    ) -> Event:
        with self._lock:
            if len(self.events) >= self._max_events:
                raise HistoryError(f"the history is full: {self._max_events} events")
            index, now_ns = len(self.events), self._now_ns()
            event = Event(index, now_ns, process, event_type, f, key, value, error, node)
            self.events.append(event)
            if self._file is not None:
                self._file.write(encode_event(event) + "\n")
            return event

    def close(self) -> None:
        with self._lock:
            if self._file is not None:
                self._file.close()
                self._file = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exc: object) -> None:
        self.close()


def encode_event(event: Event) -> str:
    return json.dumps(asdict(event), ensure_ascii=False, separators=(",", ":"))


def load(path: Path) -> list[Event]:
    """Read a history from a JSON Lines file, a JSON list, or one of Jepsen's file formats.

    Raises HistoryError, with the line number, if an event is truncated or malformed.
    """
    with opened(path) as lines:
        if is_compressed(lines):
            raise HistoryError(f"{path}: the file is compressed: unpack it first")
        try:
            beginning = lines.readlines(SNIFFED_CHARACTERS)
            decode = _from_jepsen if jepsen.wrote("".join(beginning)) else decode_events
            events = list(decode(chain(beginning, lines), str(path)))
        except UnicodeDecodeError as error:
            raise HistoryError(f"{path}: the file is not UTF-8: convert it to UTF-8") from error
    operations(events)
    return events


def _from_jepsen(lines: Iterable[str], name: str) -> Iterator[Event]:
    try:
        for index, step in enumerate(jepsen.steps("".join(lines))):
            if index >= MAX_EVENTS:
                raise HistoryError(f"{name}: more than {MAX_EVENTS} events")
            process, kind, f, key, value, error = step
            yield JepsenEvent(index, index, process, cast("EventType", kind), f, key, value, error)
    except jepsen.JepsenError as error:
        raise HistoryError(f"{name}: {error}") from error


def decode_events(lines: Iterable[str], name: str = "history") -> Iterator[Event]:
    for index, (where, given) in enumerate(decode_lines(lines, name)):
        if index >= MAX_EVENTS:
            raise HistoryError(f"{where}: more than {MAX_EVENTS} events")
        yield _event(given, where, expected_index=index)


def decode_lines(lines: Iterable[str], name: str) -> Iterator[tuple[str, Any]]:
    """Yield the location and the parsed content of each JSON line.

    Empty lines are skipped, and the last line may lack its newline. A file that consists of one
    JSON list is accepted too. Raises HistoryError if the text is not JSON.
    """
    numbered = ((number, line) for number, line in enumerate(lines, 1) if line.strip())
    first = next(numbered, None)
    if first is None:
        return
    if first[1].lstrip().startswith("["):
        yield from _decode_list(first[1] + "".join(line for _, line in numbered), name)
        return
    for number, line in chain([first], numbered):
        where = f"{name}:{number}"
        try:
            yield where, DECODER.decode(line)
        except (ValueError, RecursionError) as error:
            whole = line.endswith("\n") or _is_comment(error)
            what = "not JSON" if whole else "truncated: the last line is incomplete"
            raise HistoryError(
                f"{where}: {what}: {json_problem(error)} (expected one object per line)"
            ) from error


def _decode_list(text: str, name: str) -> Iterator[tuple[str, Any]]:
    try:
        given = DECODER.decode(text)
    except (ValueError, RecursionError) as error:
        raise HistoryError(f"{name}: not JSON: {json_problem(error)}") from error
    for number, each in enumerate(given):
        yield f"{name}: entry {number} of the list", each


def json_problem(error: Exception) -> str:
    """Describe an error of the JSON parser, which does not recognize comments as such."""
    if _is_comment(error):
        return f"remove the comment, because JSON allows none ({error})"
    return str(error)


def _is_comment(error: Exception) -> bool:
    return isinstance(error, json.JSONDecodeError) and error.doc.startswith(
        ("#", "//", "/*"), error.pos
    )


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError(f"duplicate field in an object with the fields {sorted(found)}")
    return found


DECODER = json.JSONDecoder(object_pairs_hook=_object)
"""A shared decoder. `json.loads` would create a new one for each of up to two million lines."""


NUMBERS = {
    "index": "0, 1, 2... in real-time order",
    "time_ns": "nanoseconds of one monotonic clock",
    "process": "one for each thread or task",
}
"""The integer fields of an event, each with a description for use in error messages."""
JEPSEN_AS_JSON = (
    "; if these are Jepsen's events converted to JSON, give Jepsen's own history.edn or "
    "history.txt instead, because its operations and values differ too"
)


def _resembles_jepsen(given: dict[str, Any]) -> bool:
    has_fields = "time_ns" not in given and {"process", "type", "f"} <= given.keys()
    return has_fields and ("time" in given or given["f"] in ("read", "write"))


def _event(given: Any, where: str, *, expected_index: int) -> Event:
    if not isinstance(given, dict):
        raise HistoryError(f"{where}: an event must be an object, not {type(given).__name__}")
    unknown = given.keys() - Event.__dataclass_fields__.keys()
    hint = JEPSEN_AS_JSON if _resembles_jepsen(given) else ""
    if unknown:
        known = ", ".join(Event.__dataclass_fields__)
        raise HistoryError(f"{where}: unknown fields {sorted(unknown)}: an event has {known}{hint}")
    for field, meaning in NUMBERS.items():
        if not isinstance(given.get(field), int):
            is_not = f"not {given[field]!r}" if field in given else "but is missing"
            raise HistoryError(f"{where}: {field} must be an integer, {is_not} ({meaning}){hint}")
    if given.get("type") not in EVENT_TYPES:
        raise HistoryError(f"{where}: unknown event type {given.get('type')!r}: {TYPES}")
    if not isinstance(given.get("f"), str):
        raise HistoryError(f"{where}: f must be a string, not {given.get('f')!r}")
    for field in ("key", "error", "node"):
        if not isinstance(given.get(field), str | None):
            raise HistoryError(f"{where}: {field} must be a string, not {given.get(field)!r}")
    if given["index"] != expected_index:
        raise HistoryError(
            f"{where}: index is {given['index']}, expected {expected_index}: an event is "
            "missing, repeated or out of order (indexes start at 0)"
        )
    return Event(**cast("dict[str, Any]", given))


def operations(events: Iterable[Event]) -> list[Operation]:
    """Pair each invocation with its completion, omitting operations that certainly failed."""
    pending: dict[int, Event] = {}
    retired: set[int] = set()
    found: list[Operation] = []
    for event in events:
        where = f"event {event.index}: process {event.process}"
        if event.type == "invoke":
            if event.process in pending:
                at = pending[event.process].index
                raise HistoryError(
                    f"{where} invokes {event.f} while its call from event {at} is open: two "
                    "clients share this process number, or a completion is missing"
                )
            if event.process in retired:
                raise HistoryError(f"{where} invokes {event.f} after an unknown outcome")
            pending[event.process] = event
            continue
        invoke = pending.pop(event.process, None)
        if invoke is None or invoke.f != event.f or invoke.key != event.key:
            is_open = f"{_quoted(invoke)} (event {invoke.index})" if invoke else "nothing"
            words = f"completes {_quoted(event)}, but its open call is: {is_open}"
            raise HistoryError(f"{where} {words}")
        if event.type == "ok":
            found.append(_operation(invoke, event.index, event.value, event.node))
        elif event.type == "info":
            retired.add(event.process)
            found.append(_operation(invoke, None, None))
    found.extend(_operation(invoke, None, None) for invoke in pending.values())
    return sorted(found, key=lambda operation: operation.invoked)


def _quoted(event: Event) -> str:
    """Name a call with quotes and escapes, which show spaces and different Unicode forms."""
    return f"{event.f!a}" if event.key is None else f"{event.f!a} of {event.key!a}"


def require_one_clock(events: Iterable[Event]) -> None:
    """Raise HistoryError if timestamps decrease, because the events must be in real-time order."""
    before_ns: int | None = None
    for event in events:
        if before_ns is not None and event.time_ns < before_ns:
            words = f"its time is {before_ns - event.time_ns} ns earlier than the previous event's"
            raise HistoryError(
                f"event {event.index}: {words}: sort events by one monotonic clock, then index them"
            )
        before_ns = event.time_ns


def _operation(
    invoke: Event, completed: int | None, result: Any, node: str | None = None
) -> Operation:
    return Operation(
        invoke.process,
        invoke.f,
        invoke.key,
        invoke.value,
        result,
        invoke.index,
        completed,
        node or invoke.node,
    )
