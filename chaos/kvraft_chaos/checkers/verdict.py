"""Verdicts of checkers, and findings that explain them."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from enum import Enum
from typing import Any

from kvraft.formats.printable import printable

# -- Verdicts. A checker that runs out of time says so; it never guesses


class Verdict(Enum):
    VALID = "valid"
    INVALID = "invalid"
    UNKNOWN = "unknown"
    NOT_LOOKED_AT = "not looked at"
    """There was nothing to read; it changes no verdict."""


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """Combine verdicts: INVALID if any is, else UNKNOWN if any is."""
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
    """One line for people; names the first contradiction, if any."""
    key: str | None = None
    contradiction: Sequence[int] = ()
    """Indexes of the events that no legal order explains."""
    prefix: Sequence[int] = ()
    """Indexes of the invocations of the longest legal order before them, in that order."""

    def __post_init__(self) -> None:
        """Keep keys with a line end from making lines of their own."""
        object.__setattr__(self, "sentence", printable(self.sentence))

    def in_doubt(self, reason: str) -> "Finding":
        """Return this contradiction as UNKNOWN, because `reason` may explain it."""
        sentence = f"not certain, because {reason}: {self.sentence}"
        return replace(self, verdict=Verdict.UNKNOWN, sentence=sentence)

    def as_json(self) -> dict[str, Any]:
        return {**asdict(self), "verdict": self.verdict.value}
