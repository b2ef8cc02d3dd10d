"""The result types of the history checkers: a verdict, and a finding that explains it."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from enum import Enum
from typing import Any, NamedTuple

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


SAFETY, AVAILABILITY = "safety", "availability"


class MissedLimit(NamedTuple):
    """The period of a wait that took too long."""

    begun_ns: int
    ended_ns: int
    allowed_ms: int = 0
    """The allowed length of the period, or 0 if the awaited event never came."""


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
    missed: MissedLimit | None = None
    """The missed time limit, if the finding reports only that something was late."""

    def __post_init__(self) -> None:
        """Escape control characters, so that a key with a newline cannot add
        lines to the output.
        """
        object.__setattr__(self, "sentence", printable(self.sentence))
        object.__setattr__(self, "calls", tuple(map(printable, self.calls)))

    @property
    def concerns(self) -> str | None:
        """What an INVALID finding concerns: AVAILABILITY for a missed time limit, else SAFETY."""
        if self.verdict is not Verdict.INVALID:
            return None
        return SAFETY if self.missed is None else AVAILABILITY

    def in_doubt(self, reason: str) -> Finding:
        """Return a copy of this finding with the verdict UNKNOWN, and with `reason` in its
        message.
        """
        sentence = f"not certain, because {reason}: {self.sentence}"
        return replace(self, verdict=Verdict.UNKNOWN, sentence=sentence)

    def as_json(self) -> dict[str, Any]:
        fields = {name: value for name, value in asdict(self).items() if name != "missed"}
        return {**fields, "verdict": self.verdict.value, "concerns": self.concerns}


def gravest(findings: Iterable[Finding]) -> Finding | None:
    """Return the first violation of safety, or else the first missed time limit.

    A starved machine can excuse a missed limit, which must therefore never hide a violation.
    """
    late = None
    for finding in findings:
        if finding.missed is None:
            return finding
        late = late or finding
    return late
