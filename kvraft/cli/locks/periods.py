"""The periods of `kvraft once --per`, and their time zones."""

import os
from datetime import UTC, datetime, timedelta, tzinfo
from enum import StrEnum
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

import click


class Period(StrEnum):
    minute = "minute"
    hour = "hour"
    day = "day"
    week = "week"
    month = "month"


_FORMS = {
    Period.minute: "%Y-%m-%dT%H:%M",
    Period.hour: "%Y-%m-%dT%H",
    Period.day: "%Y-%m-%d",
    Period.week: "%G-W%V",
    Period.month: "%Y-%m",
}


def period_key(per: Period, now: datetime, timezone: str | None) -> str:
    """Return the name of the current period, such as `2026-03-01` for a day in the time zone.

    Minutes and hours are named after their start in UTC, because their local names occur twice when
    daylight saving time ends.
    """
    if timezone is None and _differs_from_utc(per, now):
        raise click.BadParameter(
            f"--per {per} needs --timezone, because this machine's time zone is not UTC. Give all "
            f"machines the same choice: --timezone {_own_zone()} follows this machine's clock, and "
            "--timezone UTC continues a job that has run without the option"
        )
    named = now.astimezone(_zone(timezone))
    if per is Period.hour:  # some time zones are offset from UTC by half an hour
        named = now.astimezone(UTC) - timedelta(minutes=named.minute)
    elif per is Period.minute:
        named = now.astimezone(UTC)
    return named.strftime(_FORMS[per])


def _differs_from_utc(per: Period, now: datetime) -> bool:
    """Return whether this machine's periods differ from UTC's in some week of the next year."""
    offsets = [(now + timedelta(weeks=n)).astimezone().utcoffset() for n in range(53)]
    if per is Period.hour:
        return any(each and each % timedelta(hours=1) for each in offsets)
    return per is not Period.minute and any(offsets)


def _own_zone() -> str:
    path = os.environ.get("TZ", "").removeprefix(":") or "/etc/localtime"
    name = (os.path.realpath(path) if path.startswith("/") else path).rpartition("zoneinfo/")[2]
    return name if name in available_timezones() else "REGION/CITY"


def _zone(name: str | None) -> tzinfo:
    try:
        return UTC if name is None or name == "UTC" else ZoneInfo(name)  # UTC needs no tzdata
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise click.BadParameter(
            f"unknown time zone {name!r}: give an IANA name such as Europe/Berlin. If the name is "
            "right, install the package tzdata"
        ) from error
