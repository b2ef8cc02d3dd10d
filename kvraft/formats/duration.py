"""Durations with units, such as `500ms` or `1h30m`, as Go programs and their users write them."""

import re
lazy from decimal import Decimal

UNITS_MS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1_000, "ms": 1}
EXAMPLES = "500ms, 30s, 5m, 1h30m or 7d"
_PART = r"([0-9]{1,20}(?:\.[0-9]{1,20})?|\.[0-9]{1,20}) ?(ms|s|m|h|d) ?"
_DURATION = f"(?:{_PART}){{1,100}}"


def milliseconds_in(text: str) -> Decimal | None:
    """Return the exact length of a duration with units, or None for any other text.

    A bare number gives None too, because its unit depends on the option.
    """
    if not re.fullmatch(_DURATION, text := text.strip()):
        return None
    return sum(
        (Decimal(number) * UNITS_MS[unit] for number, unit in re.findall(_PART, text)), Decimal()
    )


def duration_text(milliseconds: int) -> str:
    """Format a duration exactly, in the largest unit that divides it, or else in seconds."""
    for unit in "dhm":
        if milliseconds and milliseconds % UNITS_MS[unit] == 0:
            return f"{milliseconds // UNITS_MS[unit]}{unit}"
    return f"{Decimal(milliseconds) / UNITS_MS['s']:f}s"
