"""The parser of moments."""

from datetime import UTC, datetime, timedelta, timezone

import pytest

from kvraft_client import InvalidRequest
from kvraft_client._text.moments import as_moment, moment_text

NOON = datetime(2027, 1, 9, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("given", "moment"),
    [
        ("2027-01-09T12:00Z", NOON),
        ("2027-01-09t12:00z", NOON),
        (" 2027-01-09 13:00:00+01:00\r\n", NOON),
        ("2027-01-09T07:00:00,250999-0500", NOON + timedelta(milliseconds=250)),
        ("@1799496000", NOON),
        ("@1799496000.123456789", NOON + timedelta(milliseconds=123)),
        (NOON.astimezone(timezone(timedelta(hours=9))), NOON),
        ("rev:17", 17),
    ],
)
def test_a_moment_is_a_time_or_a_revision(given, moment):
    assert as_moment(given) == moment == as_moment(moment_text(moment))


@pytest.mark.parametrize("given", ["1h30m", "5400s", timedelta(minutes=90)])
def test_an_age_counts_back_from_now(given):
    before = datetime.now(UTC) - timedelta(milliseconds=1)
    assert before <= as_moment(given) + timedelta(minutes=90) <= datetime.now(UTC)


@pytest.mark.parametrize(
    ("given", "readings"),
    [
        ("20", ["rev:20", "@20", "20s", "20m"]),
        (20, ["rev:20", "@20", "20s"]),
        ("20270109", ["rev:20270109", "@20270109"]),
        (1799496000.5, ["@1799496000.5"]),
        ("2027-01-09T12:00", ["2027-01-09T12:00:00Z", "time zone"]),
        ("2027-01-09", ["2027-01-09T00:00:00Z"]),
        ("9:05", ["T09:05:00Z"]),
        (NOON.replace(tzinfo=None), ["2027-01-09T12:00:00Z"]),
    ],
)
def test_an_ambiguous_moment_is_refused_with_its_readings(given, readings):
    with pytest.raises(InvalidRequest) as refused:
        as_moment(given)
    assert [each for each in readings if each not in str(refused.value)] == []


@pytest.mark.parametrize(
    "given",
    [
        *(
            "",
            "now",
            "-20m",
            "1M",
            "rev:",
            "rev:0",
            "rev:-1",
            "rev:1.5",
            f"rev:{2**63}",
            "@",
            "@nan",
        ),
        *("@1799496000000", "99999999999d", "25:00", "0001-01-01", "0001-01-01T00:00+14:00"),
        timedelta(seconds=-1),
    ],
)
def test_a_malformed_moment_is_refused(given):
    with pytest.raises(InvalidRequest):
        as_moment(given)
