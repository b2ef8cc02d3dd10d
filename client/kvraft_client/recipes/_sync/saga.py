# Generated from _async/saga.py by scripts/generate_sync_client.py: do not edit.
"""A saga: a sequence of steps that either all complete, or are undone by their compensations."""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from kvraft_client import Client, Entry, TxnResult, UpdateResult, actions, operations
from kvraft_client.conditions import create_revision, exists
from kvraft_client.conditions import json as json_place
from kvraft_client.errors import InvalidRequest
from kvraft_client.recipes.effects import Abort, Effect, operations_in
from kvraft_client.recipes.toolkit import checked_client, claim_key

Do = Callable[[str], object]
"""The function of a saga step or of its compensation. It can run more than once, so it receives an
idempotency key to pass to external systems. It may return an Effect or operations; any other return
value is ignored.
"""


@dataclass(frozen=True, slots=True)
class Step:
    """One step of a saga, with its compensation.

    The `do` and `undo` functions can run more than once, so each receives an idempotency key, such
    as `KEY/2/do`. To write to the store, a function returns an `Effect` or store operations. Any
    other return value is ignored.

    Attributes:
        do: The function that performs the step. It raises `Abort` to undo the earlier steps.
        undo: The function that compensates for the step if a later step aborts.
    """

    do: Do
    undo: Do


@dataclass(frozen=True, slots=True)
class _Position:
    """The progress that a runner has read, and the revision at which the saga was created."""

    created: int
    number: int
    undoing: bool


class Saga:
    """A sequence of steps whose progress is stored in one key.

    Any process can run or resume the saga, even concurrently with other processes. The writes of
    each step are committed exactly once.

    The saga's key holds its progress as a JSON object:

    - `next`: the number of the next step.
    - `undoing`: whether the saga was aborted.
    - `over`: whether the saga has finished.
    - `steps`: the number of steps. Records of earlier releases lack this field.

    To find unfinished sagas, give all saga keys a common prefix, list that prefix, and select the
    keys in which `over` is false.

    Args:
        kv: The client.
        key: The key that identifies this saga and stores its progress.
        steps: The steps, which must be the same every time the saga runs.
    """

    def __init__(self, kv: Client, key: str, steps: Sequence[Step]) -> None:
        self._kv = checked_client(kv, Client, "Saga")
        self._key, self._steps = key, steps
        self._key_claim = claim_key(kv, "Saga", key)

    def run(self) -> bool:
        """Run the saga, or resume it from its stored progress.

        If a step raises an exception other than `Abort`, that exception propagates and the saga
        stays unfinished. Call `run` again to resume.

        Returns:
            True if all steps completed, or False if the saga aborted and its completed steps were
                undone.

        Raises:
            InvalidRequest: The saga is unfinished, and was started with another number of steps.
            LookupError: The saga's key was deleted during the run.
        """
        opening = {"next": 0, "undoing": False, "over": False, "steps": len(self._steps)}
        entry = (self._kv.update(self._key, actions.set_if_absent(json.dumps(opening)))).entry
        created = None if entry is None else entry.create_revision
        while True:
            if entry is None or entry.value_omitted:
                entry = self._kv.get(self._key)
            if entry is None or created not in (None, entry.create_revision):
                raise LookupError(f"saga {self._key} was deleted while it ran")
            created, state = entry.create_revision, json.loads(entry.value)
            if state["over"]:
                return not state["undoing"]
            self._check_steps(state.get("steps"), state["next"])
            here = _Position(created, state["next"], state["undoing"])
            entry = (self._undo if here.undoing else self._do)(here)

    def _check_steps(self, stored: int | None, completed: int) -> None:
        given = len(self._steps)
        if stored not in (None, given) or completed > given:
            started = f"at least {completed}" if stored is None else stored
            raise InvalidRequest(
                f"cannot resume saga {self._key} with {given} steps, because it was started with "
                f"{started}: finish it with its original steps"
            )

    def _do(self, here: _Position) -> Entry | None:
        number = here.number
        if number == len(self._steps):
            return self._advance(here, "/over", True, None)
        try:
            effect = _call(self._steps[number].do, f"{self._key}/{number}/do")
        except Abort:
            return self._advance(here, "/undoing", True, None)
        return self._advance(here, "/next", number + 1, effect)

    def _undo(self, here: _Position) -> Entry | None:
        number = here.number
        if number == 0:
            return self._advance(here, "/over", True, None)
        effect = _call(self._steps[number - 1].undo, f"{self._key}/{number - 1}/undo")
        return self._advance(here, "/next", number - 1, effect)

    def _advance(
        self, here: _Position, place: str, new: object, effect: Effect | None
    ) -> Entry | None:
        """Commit a step's writes and the saga's progress in one transaction. Do nothing if another
        process has already committed the step, or if the key now belongs to another saga.

        Return the saga's new entry, or None if the response does not contain it.
        """
        effect = effect or Effect()
        is_here = (
            (create_revision(self._key) == here.created)
            & (json_place(self._key, "/next") == here.number)
            & (json_place(self._key, "/undoing") == here.undoing)
        )
        progress = operations.update(self._key, actions.json_set(place, new))
        refused = operations.update(self._key, actions.json_set("/undoing", True))
        step = operations.txn(
            when=effect.when if effect.when is not None else exists(self._key),
            then=[*effect.operations, progress],
            orelse=[progress if here.undoing else refused],
        )
        return _last_update(self._kv.txn(when=is_here, then=[step]))


def _last_update(result: object) -> Entry | None:
    """Return the entry of the update with which a transaction or its nested transaction ends."""
    while isinstance(result, TxnResult) and not result.results_omitted and result.results:
        result = result.results[-1]
    return result.entry if isinstance(result, UpdateResult) else None


def _call(do: Do, key: str) -> Effect:
    """Run a step or a compensation, and return its changes in the store."""
    result = do(key)
    return result if isinstance(result, Effect) else Effect(operations_in(do, result))
