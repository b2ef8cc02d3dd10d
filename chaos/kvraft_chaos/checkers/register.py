"""The specification of one key: a register whose every write has a revision (etcd's mod_revision).

Arguments and results of operations, as JSON (every part may be missing; a missing part constrains
nothing, so that histories of registers without revisions are judged too):

    get                                       -> {"value": v | null, "mod_revision": r}
    put    {"value": v}                       -> {"mod_revision": r}, and its value again
    cas    {"value": v, "expect": {...}}      -> {"succeeded": true, "mod_revision": r}
                                              or {"succeeded": false, "current": as of a get}
    delete                                    -> {"deleted": true | false, "revision": r}

`expect` holds one or more of "absent", "value" (null: absent), "mod_revision". `current` null:
absent. What a cas did has to be said, and a get has to answer with an object.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any, NamedTuple, cast

from kvraft_chaos.checkers import model
from kvraft_chaos.history import HistoryError, Operation

ABSENT = None
SHOWN = {"value", "mod_revision"}
EXPECTATIONS = {"absent", *SHOWN}


class Register(NamedTuple):
    """The state of one key. After an unknown write its revision is open until an answer shows
    it.
    """

    value: str | None = ABSENT
    revision: int | None = 0
    """mod_revision of the value, 0 while absent; None: unknown, but at least `floor`."""
    floor: int = 0
    """Every later change of this key has a higher revision."""
    ruled_out: frozenset[int] = frozenset()
    """Revisions that an open revision cannot be, because an expectation of them was refused."""

    def __str__(self) -> str:
        if self.value is ABSENT:
            return "nothing"
        return repr(self.value) + (f" at revision {self.revision}" if self.revision else "")


INITIAL = Register()


def holding(value: Any) -> Register:
    """Return the state of a key that got `value` before the history began; None means absent."""
    return INITIAL if value is ABSENT else Register(value, revision=None)


Step = Callable[[Register], Register | None]
"""Returns the state after the operation, or None if it cannot have taken effect in that state."""


def bound(state: Register, revision: int | None) -> Register | None:
    """Return the state if its revision was seen (None: it was not)."""
    if revision is None or revision == state.revision:
        return state
    if state.revision is not None or revision < state.floor or revision in state.ruled_out:
        return None
    return Register(state.value, revision, revision)


def observed(state: Register, shown: dict[str, Any]) -> Register | None:
    """Return the state, given an answer with its value, its revision, or both."""
    revision = shown.get("mod_revision")
    if "value" not in shown and state.value is ABSENT:
        return None if revision else state
    if shown.get("value", state.value) != state.value:
        return None
    return state if state.value is ABSENT else bound(state, revision)


def written(state: Register, value: str | None, revision: int | None) -> Register | None:
    """Return the state after a write at this revision (None: unknown, but higher)."""
    if revision is not None and revision <= state.floor:
        return None
    floor = state.floor + 1 if revision is None else revision
    return Register(value, 0 if value is ABSENT else revision, floor)


def matched(state: Register, expect: dict[str, Any]) -> Register | None:
    """Return the state if the expectation holds in it; None: it cannot hold."""
    if "absent" in expect and expect["absent"] != (state.value is ABSENT):
        return None
    if "value" in expect and state.value != expect["value"]:
        return None
    if "mod_revision" in expect:
        return None if state.value is ABSENT else bound(state, expect["mod_revision"])
    return state


def refusing(state: Register, expect: dict[str, Any]) -> Register | None:
    """Return the state if the expectation fails in it; None: it cannot fail."""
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
    """Return the step of the operation.

    For an unknown operation this is the step if it changed something; if it changed nothing, it
    need not be placed in the order at all.
    """
    make = STEPS.get(operation.f)
    if make is None:
        raise HistoryError(
            f"event {operation.invoked}: a register knows no operation {operation.f!r}"
        )
    if operation.f == "get" and operation.result is None and operation.completed is not None:
        null = '{"value": null} where nothing stood, and {} where it is of no interest'
        raise HistoryError(f"event {operation.completed}: a get answered null: say {null}")
    try:
        return make(operation.argument or {}, operation.result or {}, operation.completed is None)
    except (KeyError, TypeError) as error:
        raise HistoryError(
            f"event {operation.invoked}: malformed {operation.f}: {model.complaint(error)}"
        ) from error


def _revision(said: dict[str, Any], name: str = "mod_revision") -> int | None:
    """Return the revision in an entry. TypeError: the revision or the value cannot be compared."""
    revision, value = said.get(name), said.get("value")
    if not isinstance(revision, int | None):
        raise TypeError(f"{name} is a whole number, not {revision!r}")
    if isinstance(value, dict | list) or value != value:  # noqa: PLR0124 - NaN equals nothing
        raise TypeError(f"a value is text, a number or null, not {value!r}: record it as text")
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
    revision, deleted = _revision(result, "revision"), model.yes_or_no(result, "deleted")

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
        raise TypeError(f"expect has {sorted(EXPECTATIONS)}, not {sorted(expect)}")
    for said in (argument, expect, result.get("current") or {}):
        _revision(said)
    model.yes_or_no(expect, "absent")
    succeeded = model.yes_or_no(result, "succeeded")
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
    """True for a get and for refused operations. A read that determines an open revision changes
    the state, which the search notices by comparing.
    """
    result = operation.result or {}
    return operation.f == "get" or False in (result.get("succeeded"), result.get("deleted"))


def covers(state: Register, other: Register) -> bool:
    """Whether the values are equal, and the first state's future revisions are bound no more
    closely.
    """
    bound_less = state.floor <= other.floor and not state.ruled_out
    return state == other or (state[:2] == other[:2] and bound_less)


def rank(operation: Operation) -> int | None:
    """Return the key's revision in the answer, below which `floor` cannot be from then on."""
    result = operation.result or {}
    if operation.f == "delete":
        revision = result.get("revision") if result.get("deleted") else None
    elif result.get("succeeded") is False:
        revision = (result.get("current") or {}).get("mod_revision")
    else:
        revision = result.get("mod_revision")
    return revision or None  # 0: absent, at an unknown revision


STEPS: dict[str, Callable[[dict[str, Any], dict[str, Any], bool], Step]] = {
    "get": _get,
    "put": _put,
    "delete": _delete,
    "cas": _cas,
}


def placeable(operations: Iterable[Operation]) -> list[Operation]:
    """Remove unknown operations that no order needs, which reduces the search.

    An unknown read constrains nothing. An unknown write can be left out if no answer and no
    expectation shows its value: it was overwritten unseen. It may be needed only if somebody
    noticed a write without its value: a delete that found something, a refusal without a reason, an
    unknown expected revision, or an expectation that the key exists.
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
    """Return every value that was seen or expected, and whether a write may be noticed without its
    value.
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


MODEL = model.Model(
    "register",
    INITIAL,
    cast("Callable[[Operation], model.Step]", step_of),  # only called with its own states
    observes,
    placeable,
    rank,
    cast("Callable[[model.State, model.State], bool]", covers),
)


def model_from(initial: Register) -> model.Model:
    """Return the model of a register that starts in this state."""
    return replace(MODEL, initial=initial)
