"""The choices that make up one order of calls, and their text form for replays."""

import re
from collections import deque
from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

from kvraft_client.testing.races.errors import SearchError

NOT_REPEATABLE = (
    "Create all state inside the scenario, and do not let random numbers, the time of day or other "
    "threads decide which calls a function makes"
)


class Choice(NamedTuple):
    """A point at which a run can continue in several ways."""

    situation: str
    """A description, which must be the same whenever the same choices lead to this point."""
    options: dict[str, int]
    """The number of switches that each option costs, by its word in a replay. The empty word is an
    option that a replay need not mention.
    """
    taken: str


class Order:
    """Repeats the first choices of an earlier run, and then takes the cheapest options."""

    def __init__(self, prefix: Sequence[Choice] = ()) -> None:
        self.prefix = prefix
        self.choices: list[Choice] = []

    def __str__(self) -> str:
        words = groupby(each.taken for each in self.choices if each.taken)
        repeats = [(word, len(list(same))) for word, same in words]
        return " ".join(f"{word}*{n}" if n > 2 else " ".join([word] * n) for word, n in repeats)

    def choose(self, situation: str, options: dict[str, int]) -> str:
        """Return one of the options. Raises SearchError if the run departs from the order."""
        taken = self._next(situation, options)
        self.choices.append(Choice(situation, options, taken))
        return taken

    def end(self) -> None:
        """Raise SearchError if the run has ended before the order."""
        self.choose("the scenario ends", {"": 0})

    def _next(self, situation: str, options: dict[str, int]) -> str:
        if len(self.choices) >= len(self.prefix):
            return min(options, key=options.__getitem__)
        before = self.prefix[len(self.choices)]
        if (situation, options.keys()) != (before.situation, before.options.keys()):
            raise SearchError(
                "the scenario behaves differently when the same order is repeated. In one run "
                f"{before.situation}, and in another run {situation}. {NOT_REPEATABLE}"
            )
        return before.taken


class Replay(Order):
    """Follows the text form of an order."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self._words = deque(
            re.sub(r"(\S+)\*(\d+)", lambda it: f"{it[1]} " * int(it[2]), text).split()
        )

    def end(self) -> None:
        if self._words:
            self._next("the scenario ends", {})

    def _next(self, situation: str, options: dict[str, int]) -> str:
        if self._words and self._words[0] in options:
            return self._words.popleft()
        if "" in options:
            return ""
        wanted = f"continues with {self._words[0]!r}" if self._words else "has ended"
        raise SearchError(
            f"the replay does not fit the scenario: the replay {wanted}, but {situation}. If the "
            "code has changed, remove replay= to search again"
        )
