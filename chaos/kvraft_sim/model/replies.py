"""The reference model of how the store shortens responses that exceed a size limit."""

from collections.abc import Callable, Collection
from dataclasses import replace
from itertools import count
from typing import Any

from kvraft.core.format.results import (
    KeyValue,
    LimitsResult,
    PutResult,
    Refused,
    Result,
    TxnResult,
    Unmet,
    UpdateResult,
    encode_result,
)

MISMATCHES = 256
"""Maximum number of clauses in a condition, and thus of the type mismatches that it can report."""


def trimmed[T](result: T, size: int) -> T:
    """Limit the total size of the values in a result to `size` bytes.

    Values are considered in order, and each value that no longer fits is omitted.
    """
    left = size

    def trim(entry: KeyValue) -> KeyValue:
        nonlocal left
        if len(entry.value) > left:
            return entry._replace(value=b"", value_omitted=True)
        left -= len(entry.value)
        return entry

    fitting: T = changed(result, trim)
    return fitting


def outlined(result: Result, limit: int) -> Result:
    """Omit values from a result until its encoded size is at most `limit` bytes."""
    if size_of(result) <= limit:
        return result
    values = len(entries_of(result))
    if size_of(without_values(result, range(values))) > limit:
        return shortest(result, limit)
    gone = set(range(values))
    for position in range(values):
        if size_of(without_values(result, gone - {position})) <= limit:
            gone.remove(position)
    return without_values(result, gone)


def with_both_keys(result: Result) -> Result:
    """Restore the key of the previous key-value pair in a write's result.

    A write returns both the new and the previous pair. To save space, the key may have been omitted
    from the previous pair, because both keys are the same.
    """
    if isinstance(result, PutResult | UpdateResult) and result.entry and result.previous:
        previous = result.previous._replace(key=result.entry.key)
        return replace(result, previous=previous)
    return result


def shortest(result: Result, limit: int) -> Result:
    """Shorten a result that is still too large after all its values were omitted."""
    match without_values(result, range(len(entries_of(result)))):
        case PutResult(entry, previous) | UpdateResult(entry, previous) as both if (
            entry and previous
        ):
            return replace(both, previous=previous._replace(key=b""))
        case Unmet(clause, mismatched, _):
            cuts = [Unmet(clause, mismatched[:size], ()) for size in range(MISMATCHES + 1)]
            return [cut for cut in cuts if size_of(cut) <= limit][-1]
        case TxnResult(None, _):
            return TxnResult(None, ())
        case TxnResult(Unmet() as unmet, _):
            others = size_of(TxnResult(unmet, ())) - size_of(unmet)
            kept = outlined(unmet, limit - others)
            assert isinstance(kept, Unmet)
            return TxnResult(kept, ())
        case Refused(reason, message):
            sizes = range(len(message), -1, -1)
            shorter = (Refused(reason, message[:size]) for size in sizes)
            return next(cut for cut in shorter if size_of(cut) <= limit)
        case bare:
            return bare


def size_of(result: Result) -> int:
    """Return the size of the encoded result in bytes."""
    return len(encode_result(result))


def entries_of(result: Result) -> list[KeyValue]:
    """Return all key-value entries in a result, in the order in which they appear."""
    found: list[KeyValue] = []

    def note(entry: KeyValue) -> KeyValue:
        found.append(entry)
        return entry

    changed(result, note)
    return found


def without_values(result: Result, positions: Collection[int]) -> Result:
    """Return a copy of the result in which the entries at the given positions have no value."""
    numbers = count()

    def cut(entry: KeyValue) -> KeyValue:
        if next(numbers) in positions and entry.value:
            return entry._replace(value=b"", value_omitted=True)
        return entry

    rest: Result = changed(result, cut)
    return rest


def changed(node: Any, change: Callable[[KeyValue], KeyValue]) -> Any:
    """Return a copy of a result in which the function `change` has transformed each entry."""
    if isinstance(node, KeyValue):
        return change(node)
    if isinstance(node, tuple):
        return tuple([changed(each, change) for each in node])
    names = getattr(node, "__match_args__", None)  # the fields of a dataclass
    if names is None or isinstance(node, LimitsResult):
        return node
    return type(node)(*[changed(getattr(node, name), change) for name in names])
