# Generated from _async/saga.py by scripts/generate_sync_client.py: do not edit.
"""A saga: steps in order, each with its compensation; in the end all are done, or none."""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from kvraft_client import actions, operations
from kvraft_client._sync.client import Client
from kvraft_client.conditions import exists
from kvraft_client.conditions import json as json_place
from kvraft_client.recipes.effects import Abort, Effect, operations_in

Do = Callable[[str], object]
"""A step or its compensation. Outside the store it runs at least once: use its argument, a unique
key, so that the other system can recognise repeats. It may return an Effect or operations; any
other return value is ignored.
"""


@dataclass(frozen=True, slots=True)
class Step:
    """A step, and what undoes it."""

    do: Do
    undo: Do


class Saga:
    """A saga, known by the key with its progress: {"next": step, "undoing": bool, "over": bool}.

    Anybody who knows the steps may `run` it, repeatedly and concurrently: each step counts once.
    """

    def __init__(self, kv: Client, key: str, steps: Sequence[Step]) -> None:
        """Name the saga and its steps, which must be the same each time it runs."""
        self._kv, self._key, self._steps = kv, key, steps

    def run(self) -> bool:
        """Continue the saga to its end; True: all steps are done, False: all are undone.

        An error other than a step's Abort interrupts it: run it again.
        """
        opening = json.dumps({"next": 0, "undoing": False, "over": False})
        self._kv.update(self._key, actions.set_if_absent(opening))
        while True:
            entry = self._kv.get(self._key)
            if entry is None:
                raise LookupError(f"saga {self._key} was deleted while it ran")
            state = json.loads(entry.value)
            if state["over"]:
                return not state["undoing"]
            if state["undoing"]:
                self._undo(state["next"])
            else:
                self._do(state["next"])

    def _do(self, number: int) -> None:
        if number == len(self._steps):
            self._advance(number, "/over", True, None)
            return
        try:
            effect = _call(self._steps[number].do, f"{self._key}/{number}/do")
        except Abort:
            self._advance(number, "/undoing", True, None)
        else:
            self._advance(number, "/next", number + 1, effect)

    def _undo(self, number: int) -> None:
        if number == 0:
            self._advance(number, "/over", True, None, undoing=True)
            return
        effect = _call(self._steps[number - 1].undo, f"{self._key}/{number - 1}/undo")
        self._advance(number, "/next", number - 1, effect, undoing=True)

    def _advance(
        self, number: int, place: str, new: object, effect: Effect | None, *, undoing: bool = False
    ) -> None:
        """Commit an effect and the progress, unless another runner did."""
        effect = effect or Effect()
        here = (json_place(self._key, "/next") == number) & (
            json_place(self._key, "/undoing") == undoing
        )
        progress = operations.update(self._key, actions.json_set(place, new))
        refused = operations.update(self._key, actions.json_set("/undoing", True))
        step = operations.txn(
            when=effect.when if effect.when is not None else exists(self._key),
            then=[*effect.operations, progress],
            orelse=[progress if undoing else refused],
        )
        self._kv.txn(when=here, then=[step])


def _call(do: Do, key: str) -> Effect:
    """Run a step or a compensation, and return its changes in the store."""
    result = do(key)
    return result if isinstance(result, Effect) else Effect(operations_in(do, result))
