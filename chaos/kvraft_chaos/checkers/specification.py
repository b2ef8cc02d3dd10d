"""Sequential specifications, which define the results of operations that run one at a time."""

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from operator import eq
from typing import Any

from kvraft_chaos.history.events import Operation

State = Hashable
Step = Callable[[State], State | None]
"""The effect of one operation: a function from a state to the next state. It returns None if the
operation's recorded result is impossible in the given state.
"""


def yes_or_no(fields: Mapping[str, Any], name: str) -> bool | None:
    """Return a boolean field of an argument or result, or None if the field is missing.

    Raises TypeError if the field has another type, such as the string "false".
    """
    value = fields.get(name)
    if not isinstance(value, bool | None):
        raise TypeError(f"{name} must be true or false, not {value!r}")
    return value


def complaint(error: Exception) -> str:
    """Describe a missing or malformed field of an operation for an error message."""
    return f"{error} is missing" if isinstance(error, KeyError) else str(error)


def _all(operations: Sequence[Operation]) -> Sequence[Operation]:
    return operations


def _none(_operation: Operation) -> int | None:
    return None


@dataclass(frozen=True, slots=True)
class Model:
    """A sequential specification, for checking your own data type with `assert_linearizable`.

    The checker treats each key of a history as a separate object with its own state. A state can be
    any hashable value except None.

    The model's callbacks receive recorded operations. Each operation has the attributes `f` (the
    operation's name), `key`, `argument`, `result` and `completed`. If the operation's outcome is
    unknown, `completed` is None.

    Args:
        name: The name of the model in messages.
        initial: The state of an object before its first operation.
        step_of: Converts an operation to a step: a function that takes a state and returns the next
            state, or None if the operation cannot have its recorded result in that state. Use only
            `f`, `argument` and `result`; if the caller's identity matters, record it in the
            argument. If the outcome is unknown, return the step for the case that the operation
            took effect.
        observes: Returns whether a completed operation leaves every state unchanged, as a read
            does.
        placeable: Returns the given operations without the unknown-outcome operations that cannot
            affect the verdict. This optional function speeds up the search.
        rank: Returns a number that never decreases along a valid order, such as the revision in an
            operation's result, or None. This optional function speeds up the search.
        covers: Returns whether every sequence of operations that is possible from the second state
            is also possible from the first. This optional function speeds up the search.
        shown: Formats a state for messages.
    """

    name: str
    initial: State
    step_of: Callable[[Operation], Step]
    observes: Callable[[Operation], bool]
    placeable: Callable[[Sequence[Operation]], Sequence[Operation]] = _all
    rank: Callable[[Operation], int | None] = _none
    covers: Callable[[State, State], bool] = eq
    shown: Callable[[State], str] = str
