"""Return values and exceptions of queue handlers and saga steps."""

from collections.abc import AsyncGenerator, Awaitable, Coroutine, Generator, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain

from kvraft_client import operations
from kvraft_client.conditions import Condition
from kvraft_client.operations import Operation
from kvraft_client.recipes.toolkit import check_has_run

_LAZY = (Generator, map, filter, chain)
"""Iterator types that run code lazily. If a handler returns one of them, an exception raised during
iteration is treated as a failure of the handler.
"""


StopOn = type[BaseException] | tuple[type[BaseException], ...]
"""An exception class or a tuple of exception classes, as in an `except` clause."""


class Abort(Exception):  # noqa: N818 - a signal, not an error
    """Raised by a saga step that has failed permanently, to make the saga undo the earlier
    steps.
    """


@dataclass(frozen=True, slots=True)
class Effect:
    """The writes of a saga step. They are committed exactly once, with the saga's progress.

    Attributes:
        operations: The operations to apply. Transactions are not allowed.
        when: A condition for the operations. If the condition of a step is false, the saga aborts.
            If the condition of a compensation is false, its operations are skipped. A false
            condition in the result of a queue's handler fails the attempt.
    """

    operations: Sequence[Operation] = ()
    when: Condition | None = None


def stop_classes(stop_on: StopOn) -> tuple[type[BaseException], ...]:
    """Return the classes of a `stop_on` argument.

    Raises:
        TypeError: The argument is no exception class or tuple of them. An `except` clause would
            report that only when a handler fails.
    """
    classes = stop_on if isinstance(stop_on, tuple) else (stop_on,)
    if not all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
        raise TypeError(
            f"stop_on must be an exception class or a tuple of exception classes, not {stop_on!r}"
        )
    return classes


def operations_in(handler: object, result: object, stop_on: StopOn = ()) -> list[Operation]:
    """Extract the store operations from a handler's return value, and ignore everything else.

    Other values are not treated as errors, because an error would cause a retry of work that the
    handler has already done. An exception of the classes `stop_on` is not ignored, if such a class
    is specific enough to tell a request to stop from a value that cannot be iterated.

    Raises:
        TypeError: The handler returned a coroutine that was never awaited.
    """
    if isinstance(result, Coroutine | AsyncGenerator):
        check_has_run(handler, result)
    if isinstance(result, Awaitable) or not isinstance(result, Iterable):
        return _flatten([result])
    try:
        values = list(result)
    except Exception as error:
        specific = tuple(each for each in stop_classes(stop_on) if not issubclass(Exception, each))
        if isinstance(result, _LAZY) or isinstance(error, specific):
            raise
        # The handler returned an object that cannot be iterated, such as a closed file. Treat it as
        # containing no operations.
        return []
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
