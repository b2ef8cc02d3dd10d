"""Moments: the points in a store's past, given as a time, an age or a revision."""

import re
from datetime import UTC, datetime, timedelta
lazy from decimal import Decimal

from kvraft_client._arguments.conversions import INT64_MAX, plain_number, shown
from kvraft_client.errors import InvalidRequest
lazy from kvraft.formats.duration import milliseconds_in

type Moment = datetime | int
"""A time in UTC, in whole milliseconds as the store records it, or a revision."""

FORMS = (
    "a time with an offset (2027-01-09T14:02+01:00), a Unix time (@1799499720), an age (20m) or a "
    "revision (rev:1234)"
)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
_NUMBER = r"[0-9]{1,20}(\.[0-9]{1,20})?"
_REVISION = r"rev:([0-9]{1,19})"
_TIME_OF_DAY = r"([0-9]{1,2})(:[0-9]{2}(?::[0-9]{2})?)"


def as_moment(given: object) -> Moment:
    """Convert a text, a datetime with a time zone, or an age as a timedelta.

    An age counts back from this machine's clock. Raises `InvalidRequest` for anything that has
    several readings, such as a bare number.
    """
    try:
        if isinstance(given, str):
            return _parsed(given.strip())
        if isinstance(given, datetime):
            return _time(given)
        if isinstance(given, timedelta):
            return _ago(given)
    except OverflowError:
        raise InvalidRequest(
            f"{given!r} is outside the years 1 to 9999; a Unix time is given in seconds"
        ) from None
    if (number := plain_number(given)) is not None:
        raise _bare_number(shown(number))
    raise TypeError(
        f"a moment must be a datetime, a timedelta or a str, not {type(given).__name__}"
    )


def moment_text(moment: Moment) -> str:
    """Format a moment so that `as_moment` reads it back."""
    return f"rev:{moment}" if isinstance(moment, int) else moment.isoformat("T", "milliseconds")


def unix_ms_of(time: datetime) -> int:
    return (time - _EPOCH) // _MILLISECOND


def _parsed(text: str) -> Moment:
    if (revision := re.fullmatch(_REVISION, text)) and 1 <= int(revision[1]) <= INT64_MAX:
        return int(revision[1])
    if re.fullmatch(_NUMBER, text):
        raise _bare_number(text)
    if text.startswith("@") and re.fullmatch(_NUMBER, text[1:]):
        return _EPOCH + int(Decimal(text[1:]) * 1_000) * _MILLISECOND
    if (age_ms := milliseconds_in(text)) is not None:
        return _ago(int(age_ms) * _MILLISECOND)
    clock = re.fullmatch(_TIME_OF_DAY, text)
    today = datetime.now(UTC).astimezone().date()
    try:
        time = datetime.fromisoformat(
            f"{today}T{clock[1]:0>2}{clock[2]}" if clock else text.upper()
        )
    except ValueError:
        raise InvalidRequest(f"{text!r} is not {FORMS}") from None
    return _time(time)


def _time(time: datetime) -> datetime:
    if time.utcoffset() is not None:
        return _EPOCH + unix_ms_of(time) * _MILLISECOND
    try:
        local = f", or {time.astimezone().isoformat()} for this machine's time zone"
    except ValueError, OSError:  # the system knows no time zone for that year
        local = ""
    raise InvalidRequest(
        f"the time has no offset, so its time zone is unknown: write {time.isoformat()}Z for UTC"
        + local
    )


def _ago(age: timedelta) -> datetime:
    if age < timedelta():
        raise InvalidRequest("an age counts back from now, so it cannot be negative")
    return _time(datetime.now(UTC) - age)


def _bare_number(number: str) -> InvalidRequest:
    revision = f"rev:{number} for a revision, " if number.isdecimal() else ""
    return InvalidRequest(
        f"{number} has several readings: write {revision}@{number} for a Unix time, or an age with "
        f"its unit, such as {number}s or {number}m"
    )
