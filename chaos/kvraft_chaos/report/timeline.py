"""Builds timeline.html, a self-contained page that shows the operations and faults of a run."""

import html
import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from importlib.resources import files
from pathlib import Path
from typing import Any

from kvraft_chaos.checkers.probes import PREFIX, STATE_HASH, SWEEP_PREFIX
from kvraft_chaos.history.events import Event
from kvraft_chaos.history.run_directory import RunDirectory
from kvraft_chaos.report.evidence import FAMILIES, Evidence, read

# -- The page's data, in columns, because 50,000 objects would be large and slow to parse
# In the page's data, times are microseconds since the start of the run, and event indexes are
# positions in history.jsonl.


OPERATIONS_MAX = 200_000
"""Maximum number of operations on the timeline page. A page of that size is about 30 MB, which a
browser still draws smoothly.
"""
VALUE_CHARS_MAX = 600
"""Maximum length of an argument or result on the page. Longer values are truncated."""
TYPES = ("ok", "fail", "info")
NOT_THERE = -1


@dataclass(slots=True)
class Table:
    """A string table that replaces repeated strings with indexes."""

    texts: dict[str, int] = field(default_factory=dict)

    def number(self, text: str | None) -> int:
        return NOT_THERE if text is None else self.texts.setdefault(text, len(self.texts))


@dataclass(frozen=True, slots=True)
class Pair:
    """An invocation with its completion, if there is one."""

    invoke: Event
    completion: Event | None

    @property
    def type(self) -> str:
        return "info" if self.completion is None else self.completion.type


def document(evidence: Evidence) -> dict[str, Any]:
    """Return the page's data, ready for JSON."""
    zero = evidence.start_ns
    pairs = paired(evidence.events)
    shown = stretch(pairs, _named(evidence))
    return {
        "run": {key: value for key, value in evidence.verdict.items() if key != "findings"},
        "findings": list(evidence.verdict.get("findings", ())),
        "end": _micros(evidence.end_ns - zero),
        "probePrefix": PREFIX,
        "sweepPrefix": SWEEP_PREFIX,
        "stateHash": STATE_HASH,
        "total": len(pairs),
        "operations": _columns(shown, zero),
        "faults": [
            {
                "name": fault.name,
                "family": fault.family,
                "start": _micros(fault.start_ns - zero),
                "end": None if fault.end_ns is None else _micros(fault.end_ns - zero),
                "detail": fault.detail,
                "nodes": fault.nodes,
            }
            for fault in evidence.fault_periods()
        ],
        "cuts": [
            {"start": _micros(start - zero), "end": _micros(end - zero)}
            for start, end in evidence.cut_periods()
        ],
        "leaders": [
            {
                "node": leader.node,
                "term": leader.term,
                "start": _micros(leader.start_ns - zero),
                "end": _micros(leader.end_ns - zero),
            }
            for leader in evidence.leaderships()
        ],
        "phases": [
            {"name": mark.name, "at": _micros(mark.time_ns - zero)}
            for mark in evidence.marks
            if mark.type == "phase"
        ],
        "families": [[name, *colours] for name, colours in FAMILIES.items()],
    }


def paired(events: Iterable[Event]) -> list[Pair]:
    """Return every operation, including failed ones, in order of invocation."""
    open_calls: dict[int, Event] = {}
    pairs: list[Pair] = []
    for event in events:
        if event.type == "invoke":
            open_calls[event.process] = event
        else:
            pairs.append(Pair(open_calls.pop(event.process), event))
    pairs.extend(Pair(invoke, None) for invoke in open_calls.values())
    return sorted(pairs, key=lambda pair: pair.invoke.index)


def stretch(pairs: list[Pair], named: set[int]) -> list[Pair]:
    """Return as many operations as the timeline page can show, centred on the first violation."""
    if len(pairs) <= OPERATIONS_MAX:
        return pairs
    last = next((at for at, pair in enumerate(pairs) if _is_named(pair, named)), 0)
    begin = max(0, min(last - OPERATIONS_MAX // 2, len(pairs) - OPERATIONS_MAX))
    return pairs[begin : begin + OPERATIONS_MAX]


def _named(evidence: Evidence) -> set[int]:
    findings = evidence.verdict.get("findings", ())
    return {index for finding in findings for index in finding.get("contradiction", ())}


def _is_named(pair: Pair, named: set[int]) -> bool:
    completion = pair.completion
    return pair.invoke.index in named or (completion is not None and completion.index in named)


def _columns(pairs: Sequence[Pair], zero: int) -> dict[str, Any]:
    tables = {name: Table() for name in ("f", "key", "node", "error")}
    columns: dict[str, list[Any]] = {
        name: []
        for name in (
            *("invoked", "completed", "process", "type", "start", "length"),
            *("f", "key", "node", "error", "argument", "result"),
        )
    }
    before = 0
    for pair in pairs:
        start = _micros(pair.invoke.time_ns - zero)
        for name, value in _row(pair, tables, zero).items():
            columns[name].append(value)
        columns["start"].append(start - before)
        before = start
    return {**columns, "tables": {name: list(table.texts) for name, table in tables.items()}}


def _row(pair: Pair, tables: dict[str, Table], zero: int) -> dict[str, Any]:
    invoke, completion = pair.invoke, pair.completion
    length = NOT_THERE
    if completion is not None:
        length = _micros(completion.time_ns - zero) - _micros(invoke.time_ns - zero)
    node = invoke.node if completion is None or completion.node is None else completion.node
    return {
        "invoked": invoke.index,
        "completed": NOT_THERE if completion is None else completion.index,
        "process": invoke.process,
        "type": TYPES.index(pair.type),
        "length": length,
        "f": tables["f"].number(invoke.f),
        "key": tables["key"].number(invoke.key),
        "node": tables["node"].number(node),
        "error": tables["error"].number(None if completion is None else completion.error),
        "argument": _bounded(invoke.value),
        "result": None if completion is None else _bounded(completion.value),
    }


def _bounded(value: Any) -> Any:
    """Prepare a value for the timeline page.

    A value that is too long is replaced by its truncated JSON text. A value that contains NaN or
    Infinity is replaced by its JSON text too, because browsers cannot parse those as JSON.
    """
    text = json.dumps(value, ensure_ascii=False)
    if len(text) <= VALUE_CHARS_MAX:
        return text if "NaN" in text or "Infinity" in text else value
    return f"{text[:VALUE_CHARS_MAX]}… ({len(text):,} characters in history.jsonl)"


def _micros(ns: int) -> int:
    return ns // 1_000


SCRIPTS = (
    *("run", "lanes", "order", "words", "view", "paint", "marks", "overview"),
    *("panel", "tip", "gestures", "head", "main"),
)
"""The scripts in `page/`, in order of inclusion. They share one JavaScript scope."""
PAGE = files("kvraft_chaos.report").joinpath("page")


def write_timeline(directory: RunDirectory) -> Path:
    """Write timeline.html. Raise HistoryError if a file of the run is malformed."""
    directory.timeline.write_text(timeline(read(directory)), encoding="utf-8")
    return directory.timeline


def timeline(evidence: Evidence) -> str:
    """Return the HTML of the timeline page."""
    parts = {
        "title": html.escape(title(evidence)),
        "style": _text("timeline.css"),
        "data": embedded(document(evidence)),
        "script": "\n".join(_text(f"{name}.js") for name in SCRIPTS),
    }
    template = _text("timeline.html")
    return re.sub(r"\{\{(\w+)\}\}", lambda found: parts[found[1]], template)


def title(evidence: Evidence) -> str:
    """Return the title for the browser's tab, beginning with the verdict."""
    run = evidence.verdict
    words = [str(run.get("verdict", "not judged")), str(run.get("workload", "history"))]
    if run.get("negative"):
        words.append(f"negative control {run['negative']}")
    if run.get("seed") is not None:
        words.append(f"seed {run['seed']}")
    return ", ".join(words).encode("utf-8", "replace").decode()


def embedded(value: Any) -> str:
    """Serialize a value as JSON that is safe inside an HTML script element.

    The characters `<`, `>` and `&` can occur only within JSON strings, so they can all be escaped.
    """
    text = json.dumps(value, separators=(",", ":"))
    return text.replace("<", r"\u003c").replace(">", r"\u003e").replace("&", r"\u0026")


def _text(name: str) -> str:
    return PAGE.joinpath(name).read_text(encoding="utf-8")
