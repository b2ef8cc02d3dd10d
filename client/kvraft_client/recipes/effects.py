"""What queue handlers and saga steps return or raise."""

from collections.abc import AsyncGenerator, Awaitable, Coroutine, Generator, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain

from kvraft_client import operations
from kvraft_client.arguments import check_has_run
from kvraft_client.conditions import Condition
from kvraft_client.operations import Operation

_LAZY = (Generator, map, filter, chain)
"""Iterators that run the rest of the handler's own code, so their errors are the handler's."""


class Abort(Exception):  # noqa: N818 - what a step says, and no failure
    """Raised by a step that cannot be done, so that the earlier steps are undone."""


@dataclass(frozen=True, slots=True)
class Effect:
    """A step's changes in the store, committed together with the saga's progress, so exactly once.

    If `when` is false, a step aborts the saga, and a compensation has nothing to undo. Any
    operations except a transaction are allowed.
    """

    operations: Sequence[Operation] = ()
    when: Condition | None = None


def operations_in(handler: object, result: object) -> list[Operation]:
    """Return the operations in a handler's result, and ignore every other value.

    A handler that has returned has done its work. Refusing its result would repeat that work.

    Raises:
        TypeError: The result is a coroutine that nobody awaited, so the work was not done.

    """
    if isinstance(result, Coroutine | AsyncGenerator):
        check_has_run(handler, result)
    if isinstance(result, Awaitable) or not isinstance(result, Iterable):
        return _flatten([result])
    try:
        values = list(result)
    except Exception:
        if isinstance(result, _LAZY):
            raise
        return []  # for example a closed file, or the cursor of an INSERT
    return _flatten(values)


def _flatten(values: Iterable[object]) -> list[Operation]:
    found: list[Operation] = []
    for value in values:
        if isinstance(value, Operation):
            found.append(value)
        elif isinstance(value, Effect):
            found.append(operations.txn(when=value.when, then=value.operations))
        elif isinstance(value, list | tuple):
            found += _flatten(value)
    return found
