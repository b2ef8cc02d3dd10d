"""Confines a run's keys and lock names to one prefix, so that it can share a store with others.

The prefix is added to requests and removed from responses, so workloads and checkers never see it.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from kvraft_chaos.workloads.script import Answer, Call


class Performs(Protocol):
    """The interface for executing a workload's operations on a cluster."""

    async def perform(self, call: Call) -> Answer:
        """Perform a call, and return its outcome."""

    async def drop(self) -> None:
        """Release locks and watches."""


@dataclass(frozen=True, slots=True)
class Scope:
    """The key prefix and starting revision that separate one run from other users of the store."""

    prefix: str
    """The prefix of all keys and lock names of the run."""
    since: int
    """The revision at which the run started. Earlier changes are not read."""


class Scoped:
    """Adds a run's key prefix to the keys in requests, and removes it from the keys in
    responses.
    """

    def __init__(self, performer: Performs, scope: Scope) -> None:
        self._performer, self._scope, self._prefix = performer, scope, scope.prefix

    async def drop(self) -> None:
        await self._performer.drop()

    async def perform(self, call: Call) -> Answer:
        key = None if call.key is None else self._prefix + call.key
        answer = await self._performer.perform(Call(call.f, key, self._sent(call)))
        return replace(answer, result=self._got(call.f, answer.result)) if answer.ok else answer

    def _sent(self, call: Call) -> Any:
        argument = call.argument
        if call.f == "txn":  # each clause or step has the form [kind, key, ...]
            return {part: [self._step(step) for step in steps] for part, steps in argument.items()}
        if call.f == "log":
            return {"within": self._prefix, "since": self._scope.since}
        if isinstance(argument, dict) and "lock" in argument:
            return {**argument, "lock": self._prefix + argument["lock"]}
        return argument

    def _step(self, step: Sequence[Any]) -> list[Any]:
        word, key, *rest = step
        return [word, self._prefix + key, *rest]

    def _got(self, f: str, result: Any) -> Any:
        if f == "log":
            return [self._row(row) for row in result]
        if f == "watch":
            return {**result, "events": [self._row(row) for row in result["events"]]}
        if f == "txn" and "results" in result:
            return {**result, "results": [self._entries(each) for each in result["results"]]}
        return self._entries(result)

    def _entries(self, result: Any) -> Any:
        """Remove the prefix from the keys in the result of a `list`."""
        if not isinstance(result, dict) or "entries" not in result:
            return result
        short = [[self._short(key), *rest] for key, *rest in result["entries"]]
        return {**result, "entries": short}

    def _row(self, row: Sequence[Any]) -> list[Any]:
        """Remove the prefix from the key in a [revision, key, value] row."""
        revision, key, value = row
        return [revision, self._short(key), value]

    def _short(self, key: str) -> str:
        return key.removeprefix(self._prefix)
