"""The result types of the history checkers: a verdict, and a finding that explains it."""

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
    """The check was skipped because its input was missing. This does not affect the run's
    verdict.
    """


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
    """A one-line explanation of the verdict. For a failed check, it describes the first
    violation.
    """
    key: str | None = None
    contradiction: Sequence[int] = ()
    """The positions in the history of the events that show the violation."""
    prefix: Sequence[int] = ()
    """The longest valid sequence of operations before the violation, as positions in the
    history.
    """
    calls: Sequence[str] = ()
    """The conflicting calls, each as a line of text with its time and its node."""

    def __post_init__(self) -> None:
        """Escape control characters, so that a key with a newline cannot add
        lines to the output.
        """
        object.__setattr__(self, "sentence", printable(self.sentence))
        object.__setattr__(self, "calls", tuple(map(printable, self.calls)))

    def in_doubt(self, reason: str) -> "Finding":
        """Return a copy of this finding with the verdict UNKNOWN, and with `reason` in its
        message.
        """
        sentence = f"not certain, because {reason}: {self.sentence}"
        return replace(self, verdict=Verdict.UNKNOWN, sentence=sentence)

    def as_json(self) -> dict[str, Any]:
        return {**asdict(self), "verdict": self.verdict.value}
