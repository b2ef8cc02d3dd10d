"""Replays the store's change log to check that one order of all calls explains every response.

The change log, which is read at the end of a run, gives the order of all writes, so no search is
needed. The check takes O(n log n) time and has three rules:

- An acknowledged write must appear in the log at its revision, its response must match the
  preceding state, and it must have started before any client saw that revision.
- A read must match a revision at least as new as any that a client saw before the read started. The
  read is placed at the earliest such revision, which constrains later calls least.
- Every other change in the log must belong to a call with an unknown outcome.
"""

import operator
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from kvraft_chaos.checkers.store_log import Change, TimedCall, final_log, timed_calls
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Event, HistoryError

# -- The sequential specification of the store
# These pure functions compute the correct result of each call. The checker compares the recorded
# responses with these results, and the tests build an in-memory store from the same functions. The
# module `workloads.perform` describes the format of calls and results.


Version = tuple[str, int]
"""A value and the revision that wrote it."""
Writes = dict[str, str | None]
"""The values that a call writes, by key. None means that the key is deleted."""


class View(Protocol):
    """The store at one revision."""

    def get(self, key: str) -> Version | None:
        """Return the value and revision of a key, or None if the key is absent."""

    def keys(self, prefix: str) -> Sequence[str]:
        """Return the existing keys with this prefix, in sorted order."""


COMPARISONS: Mapping[str, Callable[[Any, Any], bool]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
WRITING_STEPS = {"put", "append", "add"}
"""The transaction steps that always write. A delete writes only if its key exists."""


class Refused(Exception):  # noqa: N818  (named like the client's result type)
    """The store rejects the call in this state, and changes nothing."""


class _Overlay:
    """A view of the store at one revision that also shows the current call's own writes."""

    def __init__(self, view: View, revision: int) -> None:
        self._view, self._revision = view, revision
        self.writes: Writes = {}

    def get(self, key: str) -> Version | None:
        if key not in self.writes:
            return self._view.get(key)
        value = self.writes[key]
        return None if value is None else (value, self._revision)

    def entries(self, prefix: str) -> list[list[Any]]:
        written = {key for key in self.writes if key.startswith(prefix)}
        found = ((key, self.get(key)) for key in sorted({*self._view.keys(prefix), *written}))
        return [[key, *version] for key, version in found if version is not None]

    def delete(self, key: str) -> bool:
        if self.get(key) is None:
            return False
        self.writes[key] = None
        return True

    def change(self, key: str, kind: str, operand: Any) -> str:
        """Apply an `append` or `add` action to a key, and return the new value."""
        old = self.get(key)
        if kind == "append":
            value = f"{old[0] if old else ''}{operand}"
        else:
            value = str(_number(old[0] if old else "0") + operand)
        self.writes[key] = value
        return value


def ask(view: View, f: str, key: str, argument: Any, revision: int) -> tuple[Writes, Any]:
    """Evaluate a call against a view of the store, and return its writes and its expected result.

    `revision` is the revision that the call's writes get.
    """
    overlay = _Overlay(view, revision)
    answer = ANSWERS[f](overlay, key, argument or {}, revision)
    return overlay.writes, answer


def entry(version: Version | None) -> dict[str, Any]:
    """Format a key's value and revision as the result of a `get`."""
    if version is None:
        return {"value": None}
    return {"value": version[0], "mod_revision": version[1]}


def _get(store: _Overlay, key: str, _argument: Any, _revision: int) -> Any:
    return entry(store.get(key))


def _list(store: _Overlay, key: str, _argument: Any, revision: int) -> Any:
    return {"entries": store.entries(key), "revision": revision}


def _put(store: _Overlay, key: str, argument: Any, revision: int) -> Any:
    store.writes[key] = argument["value"]
    return {"mod_revision": revision}


def _cas(store: _Overlay, key: str, argument: Any, revision: int) -> Any:
    found = store.get(key)
    if not _expected(found, argument["expect"]):
        return {"succeeded": False, "current": None if found is None else entry(found)}
    store.writes[key] = argument["value"]
    if argument["value"] is None:  # a conditional delete, whose response has no entry
        return {"succeeded": True}
    return {"succeeded": True, "mod_revision": revision}


def _delete(store: _Overlay, key: str, _argument: Any, revision: int) -> Any:
    return {"deleted": store.delete(key), "revision": revision}


def _update(store: _Overlay, key: str, argument: Any, revision: int) -> Any:
    value = ""
    for kind, operand in argument.items():
        value = store.change(key, kind, operand)
    return {"mod_revision": revision, "value": value}


def _txn(store: _Overlay, _key: str, argument: Any, revision: int) -> Any:
    succeeded = all(_holds(store, clause) for clause in argument.get("when", ()))
    steps = argument.get("then" if succeeded else "orelse", ())
    results = [_step(store, step) for step in steps]
    return {"succeeded": succeeded, "revision": revision, "results": results}


ANSWERS: Mapping[str, Callable[[_Overlay, str, Any, int], Any]] = {
    "get": _get,
    "list": _list,
    "put": _put,
    "cas": _cas,
    "delete": _delete,
    "update": _update,
    "txn": _txn,
}


def _expected(found: Version | None, expect: Mapping[str, Any]) -> bool:
    if "absent" in expect and expect["absent"] != (found is None):
        return False
    shown = entry(found)
    return all(shown.get(part) == expect[part] for part in expect if part != "absent")


def _holds(store: _Overlay, clause: Sequence[Any]) -> bool:
    """Evaluate a transaction clause.

    For an absent key, `!=` is true and other comparisons are false.
    """
    kind, key, *rest = clause
    found = store.get(key)
    if kind in {"absent", "exists"}:
        return bool(kind == "absent") is (found is None)
    comparison, operand = rest
    if found is None:
        return str(comparison) == "!="
    left = _number(found[0]) if kind == "number" else entry(found)[kind]
    return bool(COMPARISONS[comparison](left, operand))


def _step(store: _Overlay, step: Sequence[Any]) -> dict[str, Any]:
    match step:
        case ["get", key]:
            return entry(store.get(key))
        case ["list", prefix]:
            return {"entries": store.entries(prefix)}
        case ["put", key, value]:
            store.writes[key] = value
            return {}
        case ["delete", key]:
            return {"deleted": store.delete(key)}
        case [kind, key, operand] if kind in {"append", "add"}:
            return {"value": store.change(key, kind, operand)}
    raise Refused(f"invalid step: {step!r}")


def _number(text: str) -> int:
    try:
        return int(text)
    except ValueError as error:
        raise Refused(f"{text!r} is not a number") from error


# -- All versions of every key, from the store's final log


class Versions:
    """All versions of all keys, indexed for binary search by revision."""

    def __init__(self, changes: Iterable[Change]) -> None:
        self.groups: dict[int, Writes] = defaultdict(dict)
        """The writes of each revision, in revision order."""
        self._revisions: dict[str, list[int]] = defaultdict(list)
        self._values: dict[str, list[str | None]] = defaultdict(list)
        for change in changes:
            self.groups[change.revision][change.key] = change.value
            self._revisions[change.key].append(change.revision)
            self._values[change.key].append(change.value)
        self._keys = sorted(self._revisions)

    def at(self, revision: int) -> RevisionView:
        """Return a view of the store at a revision."""
        return RevisionView(self, revision)

    def version(self, key: str, revision: int) -> Version | None:
        """Return the version of a key at a revision."""
        revisions = self._revisions.get(key)
        if revisions is None:
            return None
        place = bisect_right(revisions, revision) - 1
        if place < 0:
            return None
        value = self._values[key][place]
        return None if value is None else (value, revisions[place])

    def keys(self, prefix: str) -> Sequence[str]:
        """Return all keys that ever existed below a prefix, in order."""
        start = bisect_left(self._keys, prefix)
        end = bisect_left(self._keys, prefix + "\U0010ffff", start)
        return self._keys[start:end]

    def next_change(self, keys: Iterable[str], revision: int) -> int | None:
        """Return the first revision after `revision` at which one of the keys changed, or None."""
        found: int | None = None
        for key in keys:
            revisions = self._revisions.get(key, ())
            place = bisect_right(revisions, revision)
            if place < len(revisions) and (found is None or revisions[place] < found):
                found = revisions[place]
        return found


class RevisionView:
    """A `View` of the store at one revision."""

    def __init__(self, versions: Versions, revision: int) -> None:
        self._versions, self._revision = versions, revision

    def get(self, key: str) -> Version | None:
        return self._versions.version(key, self._revision)

    def keys(self, prefix: str) -> Sequence[str]:
        return [key for key in self._versions.keys(prefix) if self.get(key) is not None]


# -- Comparing recorded results with expected results


def wrote(call: TimedCall) -> bool:
    """Whether the response of a successful call says that the call changed a key."""
    result = call.result
    if call.f == "txn":
        steps = call.argument.get("then" if result["succeeded"] else "orelse", ())
        if any(step[0] in WRITING_STEPS for step in steps):
            return True
        deletes = any(step[0] == "delete" for step in steps)
        return deletes and any(each.get("deleted") for each in result["results"])
    if call.f in {"cas", "delete"}:
        return bool(result["succeeded" if call.f == "cas" else "deleted"])
    return call.f in {"put", "update"}


def revision_of(call: TimedCall) -> int | None:
    """Return the revision at which a call wrote or read, or None if its response has no
    revision.
    """
    if call.f in {"txn", "delete", "list"}:
        return call.result.get("revision")
    return call.result.get("mod_revision") if wrote(call) else None


def shown_revision(call: TimedCall) -> int:
    """Return the highest revision in the result of a read."""
    result = call.result
    shown = [each.get("mod_revision") for each in (result, result.get("current") or {})]
    shown += [row[2] for row in result.get("entries", ())]
    return max((int(revision) for revision in shown if revision is not None), default=0)


def written_keys(call: TimedCall) -> set[str]:
    """Return every key that the call may write."""
    if call.f != "txn":
        return set() if call.f in {"get", "list"} else {call.key}
    steps = [*call.argument.get("then", ()), *call.argument.get("orelse", ())]
    return {step[1] for step in steps if step[0] not in {"get", "list"}}


def agrees(reported: Any, expected: Any) -> bool:
    """Whether a recorded result matches the expected one.

    Fields that were not recorded are ignored.
    """
    if reported == expected:
        return True
    if isinstance(reported, dict) and isinstance(expected, dict):
        return all(part in expected and agrees(reported[part], expected[part]) for part in reported)
    if isinstance(reported, list) and isinstance(expected, list):
        return len(reported) == len(expected) and all(map(agrees, reported, expected, strict=True))
    return False


NAME = "replay"


def check_replay(events: Iterable[Event], prefix: str) -> Finding:
    """Check all calls on keys under `prefix` against the change log that was read at the end."""
    every = timed_calls(events)
    log = final_log(every, prefix)
    if log is None:
        return Finding(NAME, Verdict.UNKNOWN, f"no final change log of {prefix} to replay")
    calls = [call for call in every if call.f in ANSWERS and call.key.startswith(prefix)]
    replay = _Replay(Versions(log))
    try:
        replay.order(calls)
        replay.settle(calls)
    except _Contradiction as found:
        return Finding(
            NAME,
            Verdict.INVALID,
            str(found),
            key=found.calls[0].key if found.calls else None,
            contradiction=sorted(index for call in found.calls for index in call.indexes),
            prefix=replay.explained(),
        )
    settled = f"{replay.settled} unknown outcomes resolved"
    sentence = f"{len(calls)} calls are consistent with {len(log)} logged changes, {settled}"
    return Finding(NAME, Verdict.VALID, sentence)


class _Contradiction(Exception):  # noqa: N818  (a finding)
    def __init__(self, words: str, *calls: TimedCall | None) -> None:
        super().__init__(words)
        self.calls = [call for call in calls if call is not None]


@dataclass(frozen=True, slots=True)
class _Floor:
    """The highest revision in any response so far, and the call that returned it."""

    revision: int = 0
    witness: TimedCall | None = None


class _Replay:
    def __init__(self, versions: Versions) -> None:
        self._versions = versions
        self._floors: dict[int, _Floor] = {}
        """Maps each call's invocation index to the highest revision that any client had seen when
        the call started.
        """
        self._owners: dict[int, TimedCall] = {}
        """Maps each revision to the call that wrote it."""
        self._points: list[tuple[int, bool, int]] = []
        """The linearization point of each call, as (revision, is read-only, invocation index)."""
        self.settled = 0

    def explained(self) -> list[int]:
        """Return the calls that have been linearized so far, in order, as indexes into the
        history.
        """
        return [index for _, _, index in sorted(self._points)]

    def order(self, calls: Sequence[TimedCall]) -> None:
        """Assign a linearization point to each successful call, in the order of the responses."""
        newest = _Floor()
        for call, is_end in _moments(calls):
            if not is_end:
                self._floors[call.invoke.index] = newest
                continue
            try:
                point = self._written(call) if wrote(call) else self._read(call)
            except (KeyError, TypeError, ValueError) as error:
                where = f"event {call.indexes[-1]}"
                raise HistoryError(f"{where}: malformed {call.f}: {error!r}") from error
            if point > newest.revision:
                newest = _Floor(point, call)

    def settle(self, calls: Sequence[TimedCall]) -> None:
        """Check the changes in the store's change log that no acknowledged write accounts for.

        Each such change must come from a call with an unknown outcome.
        """
        unknown = _by_key(call for call in calls if call.is_unknown)
        for revision, group in self._versions.groups.items():
            if revision in self._owners:
                continue
            open_calls = min((unknown[key] for key in group), key=len)
            owner = self._behind(open_calls, revision, group)
            if owner is None:
                self._points = [point for point in self._points if point[0] < revision]
                raise self._unexplained_write(revision, group, calls)
            self._owners[revision] = owner
            self.settled += 1
            for key in written_keys(owner):
                unknown[key].remove(owner)

    def _written(self, call: TimedCall) -> int:
        revision = revision_of(call)
        if revision is None:
            where = f"event {call.indexes[-1]}"
            raise HistoryError(f"{where}: a write without its revision cannot be replayed")
        words = f"event {call.indexes[-1]} acknowledged a write at revision {revision}"
        other = self._owners.get(revision)
        if other is not None:
            also = f"and event {other.indexes[-1]} did too"
            raise _Contradiction(f"{words}, {also}", other, call)
        floor = self._floors[call.invoke.index]
        if revision <= floor.revision and floor.witness is not None:
            shown = f"event {floor.witness.indexes[-1]} had shown {floor.revision} before"
            raise _Contradiction(f"{words}, but {shown} it started", floor.witness, call)
        group = self._versions.groups.get(revision)
        if group is None:
            raise _Contradiction(f"{words}, but the log has no such revision", call)
        writes, answer = self._asked(call, revision - 1, revision)
        if writes != group:
            raise _Contradiction(
                f"{words}: {_shown(writes)}, but the log has {_shown(group)}", call
            )
        if not agrees(call.result, answer):
            mismatch = f"its result was {call.result}, expected {answer}"
            raise _Contradiction(f"{words}: {mismatch}", call)
        self._owners[revision] = call
        self._points.append((revision, False, call.invoke.index))
        return revision

    def _read(self, call: TimedCall) -> int:
        """Check a read-only call, and return the revision at which it is linearized.

        Return 0 if the call explicitly asked for a past revision.
        """
        past = call.argument.get("revision") if call.f == "list" else None
        if past is not None:
            self._explains(call, past)
            return 0
        floor = self._floors[call.invoke.index]
        exact = revision_of(call)
        if exact is not None:
            if exact < floor.revision:
                words = f"event {call.indexes[-1]} read at revision {exact}"
                raise self._stale(words, call, floor)
            self._explains(call, exact)
            point = exact
        else:
            point = self._earliest(call, floor)
        self._points.append((point, True, call.invoke.index))
        return point

    def _earliest(self, call: TimedCall, floor: _Floor) -> int:
        keys = self._versions.keys(call.key) if call.f == "list" else [call.key]
        point: int | None = max(floor.revision, shown_revision(call))
        while point is not None:
            if agrees(call.result, self._asked(call, point, point)[1]):
                return point
            point = self._versions.next_change(keys, point)
        words = f"event {call.indexes[-1]}: {call.f} {call.key} returned {call.result}"
        raise self._stale(words, call, floor)

    def _explains(self, call: TimedCall, revision: int) -> None:
        _, answer = self._asked(call, revision, revision)
        if not agrees(call.result, answer):
            words = f"event {call.indexes[-1]}: {call.f} returned {call.result}"
            raise _Contradiction(f"{words}, expected {answer} at revision {revision}", call)

    def _asked(self, call: TimedCall, before: int, revision: int) -> tuple[Writes, Any]:
        view = self._versions.at(before)
        try:
            return ask(view, call.f, call.key, call.argument, revision)
        except Refused as why:
            return {}, {"refused": str(why)}

    def _behind(self, calls: Iterable[TimedCall], revision: int, group: Writes) -> TimedCall | None:
        for call in calls:
            began = self._floors[call.invoke.index].revision < revision
            if began and self._asked(call, revision - 1, revision)[0] == group:
                return call
        return None

    def _unexplained_write(
        self, revision: int, group: Writes, calls: Sequence[TimedCall]
    ) -> _Contradiction:
        words = f"revision {revision} wrote {_shown(group)}"
        owners = {call.invoke.index: call for call in self._owners.values()}
        others = [c for c in calls if c.invoke.index not in owners and not c.is_unknown]
        # A call whose response names this revision is the most likely writer, so try it first.
        others.sort(key=lambda call: call.result.get("revision") != revision)
        denied = self._behind(others, revision, group)
        if denied is not None:
            reported = f"event {denied.indexes[-1]} reported no write"
            return _Contradiction(f"{words}, but {reported}", denied)
        twice = self._behind(owners.values(), revision, group)
        if twice is not None:
            return _Contradiction(f"{words}: event {twice.indexes[-1]} took effect twice", twice)
        return _Contradiction(f"{words}, which no call explains")

    @staticmethod
    def _stale(words: str, call: TimedCall, floor: _Floor) -> _Contradiction:
        if floor.witness is None:
            return _Contradiction(f"{words}, which no revision explains", call)
        before = f"event {floor.witness.indexes[-1]} had shown {floor.revision} before it started"
        return _Contradiction(f"{words}; {before}", floor.witness, call)


def _by_key(calls: Iterable[TimedCall]) -> dict[str, list[TimedCall]]:
    found: dict[str, list[TimedCall]] = defaultdict(list)
    for call in calls:
        for key in written_keys(call):
            found[key].append(call)
    return found


def _moments(calls: Iterable[TimedCall]) -> Iterator[tuple[TimedCall, bool]]:
    """Return the start of every call and the end of every successful call, in time order.

    Each item is a pair (call, is_end).
    """
    moments = [(call.invoke.index, call, False) for call in calls]
    moments += [(call.end.index, call, True) for call in calls if call.is_ok and call.end]
    moments.sort(key=lambda moment: moment[0])
    return ((call, is_end) for _, call, is_end in moments)


def _shown(writes: Writes) -> str:
    return ", ".join(f"{key}={value!r}" for key, value in sorted(writes.items())) or "nothing"
