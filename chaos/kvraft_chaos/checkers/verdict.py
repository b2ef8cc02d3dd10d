"""Verdicts of checkers, and findings that explain them."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from enum import Enum
from typing import Any

from kvraft.formats.printable import printable

# -- Verdicts. A checker that runs out of time returns UNKNOWN instead of guessing


class Verdict(Enum):
    VALID = "valid"
    INVALID = "invalid"
    UNKNOWN = "unknown"
    NOT_LOOKED_AT = "not looked at"
    """The checker's input was not available. This value does not affect the overall verdict."""


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """Return INVALID if any verdict is invalid, else UNKNOWN if any is unknown, else VALID."""
    given = set(verdicts)
    for verdict in (Verdict.INVALID, Verdict.UNKNOWN):
        if verdict in given:
            return verdict
    return Verdict.VALID


@dataclass(frozen=True, slots=True)
class Finding:
    """A verdict with its explanation."""

    checker: str
    verdict: Verdict
    sentence: str
    """A one-line explanation that describes the first contradiction, if there is one."""
    key: str | None = None
    contradiction: Sequence[int] = ()
    """Indexes of the events that no valid order explains."""
    prefix: Sequence[int] = ()
    """Invocation indexes of the longest valid order that precedes the contradiction."""

    def __post_init__(self) -> None:
        """Escape control characters, so that a key with a newline cannot add
        lines to the output.
        """
        object.__setattr__(self, "sentence", printable(self.sentence))

    def in_doubt(self, reason: str) -> "Finding":
        """Return this contradiction as UNKNOWN, because `reason` may explain it."""
        sentence = f"not certain, because {reason}: {self.sentence}"
        return replace(self, verdict=Verdict.UNKNOWN, sentence=sentence)

    def as_json(self) -> dict[str, Any]:
        return {**asdict(self), "verdict": self.verdict.value}
