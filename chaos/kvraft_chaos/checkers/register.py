"""The specification of one key: a register whose every write has a revision (etcd's mod_revision).

The arguments and results have the following JSON formats. A missing field is not checked, so
histories without revisions can be checked too.

    get                                       -> {"value": v | null, "mod_revision": r}
    put    {"value": v}                       -> {"mod_revision": r}, optionally with "value"
    cas    {"value": v, "expect": {...}}      -> {"succeeded": true, "mod_revision": r}
                                              or {"succeeded": false, "current": result of a get}
    delete                                    -> {"deleted": true | false, "revision": r}

`expect` has one or more of "absent", "value" and "mod_revision". A null "value" or "current" means
that the key is absent. The result of a cas must have "succeeded", and the result of a get must be
an object.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any, NamedTuple, cast

from kvraft_chaos.checkers import specification
from kvraft_chaos.history.events import HistoryError, Operation

ABSENT = None
SHOWN = {"value", "mod_revision"}
EXPECTATIONS = {"absent", *SHOWN}


class Register(NamedTuple):
    """The state of one key during the linearizability check.

    After a write with an unknown outcome, the key's revision is unknown until a later response
    shows it.
    """

    value: str | None = ABSENT
    revision: int | None = 0
    """The revision of the key's last change: 0 if the key is absent, or None if it is not known."""
    floor: int = 0
    """A lower bound on the current revision.
    Every later change of the key has a higher revision.
    """
    ruled_out: frozenset[int] = frozenset()
    """Revisions that the key is known not to have, because a compare-and-set that expected them
    failed. Used only while the key's revision is unknown.
    """

    def __str__(self) -> str:
        if self.value is ABSENT:
            return "nothing"
        return repr(self.value) + (f" at revision {self.revision}" if self.revision else "")


INITIAL = Register()


def holding(value: Any) -> Register:
    """Return the initial state of a key that already has `value`. None means an absent key."""
    return INITIAL if value is ABSENT else Register(value, revision=None)


Step = Callable[[Register], Register | None]
"""The effect of one operation: a function from a state to the next state. It returns None if the
operation's recorded result is impossible in the given state.
"""


def bound(state: Register, revision: int | None) -> Register | None:
    """Return the register's state, updated with the revision that a client has observed.

    Returns None if the register cannot have that revision.
    """
    if revision is None or revision == state.revision:
        return state
    if state.revision is not None or revision < state.floor or revision in state.ruled_out:
        return None
    return Register(state.value, revision, revision)


def observed(state: Register, shown: dict[str, Any]) -> Register | None:
    """Update the register's state with the value and revision that a read returned.

    Returns None if the read contradicts the state.
    """
    revision = shown.get("mod_revision")
    if "value" not in shown and state.value is ABSENT:
        return None if revision else state
    if shown.get("value", state.value) != state.value:
        return None
    return state if state.value is ABSENT else bound(state, revision)


def written(state: Register, value: str | None, revision: int | None) -> Register | None:
    """Return the register's state after a write, or None if the write's revision is too low.

    Pass None as `revision` if the write's revision is unknown.
    """
    if revision is not None and revision <= state.floor:
        return None
    floor = state.floor + 1 if revision is None else revision
    return Register(value, 0 if value is ABSENT else revision, floor)


def matched(state: Register, expect: dict[str, Any]) -> Register | None:
    """Return the register's state given that a compare-and-set's condition was true.

    Returns None if the condition cannot be true in this state.
    """
    if "absent" in expect and expect["absent"] != (state.value is ABSENT):
        return None
    if "value" in expect and state.value != expect["value"]:
        return None
    if "mod_revision" in expect:
        return None if state.value is ABSENT else bound(state, expect["mod_revision"])
    return state


def refusing(state: Register, expect: dict[str, Any]) -> Register | None:
    """Return the register's state given that a compare-and-set's condition was false.

    Returns None if the condition cannot be false in this state.
    """
    held = matched(state, expect)
    if held is None:
        return state
    if held == state:
        return None
    ruled_out, floor = state.ruled_out | {expect["mod_revision"]}, state.floor
    while floor in ruled_out:
        floor += 1
    return state._replace(floor=floor, ruled_out=frozenset(r for r in ruled_out if r > floor))


def step_of(operation: Operation) -> Step:
    """Return a function that applies the operation to a register's state.

    If the operation's outcome is unknown, the function assumes that it changed the key. The search
    covers the other case by leaving the operation out of the order.
    """
    make = STEPS.get(operation.f)
    if make is None:
        raise HistoryError(f"event {operation.invoked}: unknown register operation {operation.f!r}")
    if operation.f == "get" and operation.result is None and operation.completed is not None:
        null = '{"value": null} for an absent key, or {} to skip the check'
        raise HistoryError(f"event {operation.completed}: a get has a null result: use {null}")
    try:
        return make(operation.argument or {}, operation.result or {}, operation.completed is None)
    except (KeyError, TypeError) as error:
        raise HistoryError(
            f"event {operation.invoked}: malformed {operation.f}: {specification.complaint(error)}"
        ) from error


def _revision(fields: dict[str, Any], name: str = "mod_revision") -> int | None:
    """Return the revision field of an argument or result.

    Raises TypeError if its revision or its value has the wrong type.
    """
    revision, value = fields.get(name), fields.get("value")
    if not isinstance(revision, int | None):
        raise TypeError(f"{name} must be an integer, not {revision!r}")
    if isinstance(value, dict | list) or value != value:  # noqa: PLR0124 - NaN equals nothing
        raise TypeError(f"a value must be text, a number or null, not {value!r}: record it as text")
    return revision


def _get(_argument: dict[str, Any], result: dict[str, Any], _unknown: bool) -> Step:  # noqa: FBT001
    if result and not result.keys() & SHOWN:
        raise KeyError("value")
    _revision(result)
    return lambda state: observed(state, result)


def _put(argument: dict[str, Any], result: dict[str, Any], _unknown: bool) -> Step:  # noqa: FBT001
    _revision(argument)
    value, revision = argument["value"], _revision(result)
    repeated = result.get("value", value) == value
    return lambda state: written(state, value, revision) if repeated else None


def _delete(_argument: dict[str, Any], result: dict[str, Any], unknown: bool) -> Step:  # noqa: FBT001
    revision, deleted = _revision(result, "revision"), specification.yes_or_no(result, "deleted")

    def deletes(state: Register) -> Register | None:
        return None if state.value is ABSENT else written(state, ABSENT, revision)

    def deletes_nothing(state: Register) -> Register | None:
        return state if state.value is ABSENT else None

    if deleted is None and not unknown:
        return lambda state: state if state.value is ABSENT else deletes(state)
    return deletes if unknown or deleted else deletes_nothing


def _cas(argument: dict[str, Any], result: dict[str, Any], unknown: bool) -> Step:  # noqa: FBT001
    value, expect, revision = argument["value"], argument["expect"], _revision(result)
    if expect.keys() - EXPECTATIONS:
        raise TypeError(f"expect may have {sorted(EXPECTATIONS)}, not {sorted(expect)}")
    for fields in (argument, expect, result.get("current") or {}):
        _revision(fields)
    specification.yes_or_no(expect, "absent")
    succeeded = specification.yes_or_no(result, "succeeded")
    if succeeded is None and not unknown:
        raise KeyError("succeeded")

    def swaps(state: Register) -> Register | None:
        held = matched(state, expect) if result.get("value", value) == value else None
        return None if held is None else written(held, value, revision)

    def refused(state: Register) -> Register | None:
        seen: Register | None = state
        if "current" in result:
            current = result["current"]
            seen = observed(state, {"value": ABSENT} if current is None else current)
        return None if seen is None else refusing(seen, expect)

    return swaps if unknown or succeeded else refused


def observes(operation: Operation) -> bool:
    """Whether the operation is read-only: a `get`, a failed `cas`, or a `delete` of an absent key.

    Such an operation can still change the model's state, by revealing a revision that was unknown.
    The linearizability search detects that case by comparing the states before and after.
    """
    result = operation.result or {}
    return operation.f == "get" or False in (result.get("succeeded"), result.get("deleted"))


def covers(state: Register, other: Register) -> bool:
    """Whether `state` is at least as general as `other`.

    That is the case if both have the same value, and `state` allows every revision that `other`
    does.
    """
    bound_less = state.floor <= other.floor and not state.ruled_out
    return state == other or (state[:2] == other[:2] and bound_less)


def rank(operation: Operation) -> int | None:
    """Return the key's revision from the operation's result, or None if the result has none.

    In a valid linearization, these revisions never decrease.
    """
    result = operation.result or {}
    if operation.f == "delete":
        revision = result.get("revision") if result.get("deleted") else None
    elif result.get("succeeded") is False:
        revision = (result.get("current") or {}).get("mod_revision")
    else:
        revision = result.get("mod_revision")
    return revision or None  # an absent key has revision 0, which says nothing about order


STEPS: dict[str, Callable[[dict[str, Any], dict[str, Any], bool], Step]] = {
    "get": _get,
    "put": _put,
    "delete": _delete,
    "cas": _cas,
}


def placeable(operations: Iterable[Operation]) -> list[Operation]:
    """Speed up the check by removing operations that cannot affect the verdict.

    Only operations with an unknown outcome are removed. Among those, every read is removed, and a
    `put` or `cas` is removed if its value appears in no result and in no `cas` condition.

    No writes are removed if a client could have noticed a write without seeing its value. That is
    possible if the history contains, for example:

    - a delete
    - a failed `cas` whose result lacks the current entry
    - a `cas` that expects a revision that no result shows
    - a `cas` that only requires the key to exist
    """
    given = list(operations)
    if all(operation.completed is not None for operation in given):
        return given
    shown, blind = _shown_values(given)
    return [
        operation
        for operation in given
        if operation.completed is not None
        or (
            operation.f != "get"
            and (blind or operation.f == "delete" or operation.argument["value"] in shown)
        )
    ]


def _shown_values(operations: Iterable[Operation]) -> tuple[set[str | None], bool]:
    """Collect all values that clients have read, or have expected in a compare-and-set.

    Returns these values and a flag. The flag is true if a client could have noticed a write without
    seeing the written value, for example through a failed compare-and-set.
    """
    values: set[str | None] = set()
    known_revisions: set[int | None] = {None}
    expected_revisions: set[int | None] = set()
    blind = False
    for operation in operations:
        result = operation.result or {}
        expect = (operation.argument or {}).get("expect") or {}
        current = result.get("current") or {}
        values.update((result.get("value"), current.get("value"), expect.get("value")))
        known_revisions.update((result.get("mod_revision"), current.get("mod_revision")))
        expected_revisions.add(expect.get("mod_revision"))
        refused_blindly = result.get("succeeded") is False and result.get("current", {}) == {}
        unseen = any(each and "value" not in each for each in (current, _got(operation)))
        there = expect.get("absent") is False
        blind |= operation.f == "delete" or refused_blindly or unseen or there
    return values, blind or not expected_revisions <= known_revisions


def _got(operation: Operation) -> dict[str, Any]:
    return (operation.result or {}) if operation.f == "get" else {}


MODEL = specification.Model(
    "register",
    INITIAL,
    # the cast is safe, because this model's states are always `Register` objects
    cast("Callable[[Operation], specification.Step]", step_of),
    observes,
    placeable,
    rank,
    cast("Callable[[specification.State, specification.State], bool]", covers),
)


def model_from(initial: Register) -> specification.Model:
    """Return the model of a register that starts in this state."""
    return replace(MODEL, initial=initial)
