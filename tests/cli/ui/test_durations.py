"""Durations on the command line, and the remaining TTL of a key."""

import json
import shlex
from contextlib import suppress

import click
import pytest

from kvraft.cli.app import app
from kvraft.cli.ui.durations import TIME, at_least, period_s
from kvraft_client._sync.leases import Leases

pytestmark = pytest.mark.tier("slow")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30", 30),
        ("0.5", 0.5),
        ("1e2", 100),
        ("30s", 30),
        ("30 s", 30),
        ("1100ms", 1.1),
        (".5m", 30),
        ("1h30m", 5_400),
        ("1m500ms", 60.5),
        ("7d", 604_800),
    ],
)
def test_a_duration_has_units_or_is_in_seconds(text, seconds):
    assert period_s(text) == seconds


@pytest.mark.parametrize("text", ["", "s", "1M", "1y", "1h30", "1,5s", "-1s", "-1", "nan", "1:30"])
def test_an_ambiguous_or_negative_duration_is_refused(text):
    with pytest.raises(click.BadParameter):
        at_least(0)(text)


def test_a_wait_may_be_zero_or_unlimited():
    assert [at_least(0)(each) for each in ("0", "0s", "inf")] == [0, 0, float("inf")]


def parameters(command):
    yield from command.params
    context = click.Context(command)
    for name in command.list_commands(context) if hasattr(command, "list_commands") else ():
        yield from parameters(command.get_command(context, name))


def parsed(parameter, text):
    with suppress(click.BadParameter):
        return parameter.process_value(click.Context(app), text)
    return None


def test_every_duration_option_takes_units():
    every = [each for each in parameters(app) if each.name != "sent_at"]  # a Unix time
    times = [each for each in every if each.metavar == TIME]

    assert {each.metavar for each in every if parsed(each, "0.5") == 0.5} == {"SHARE", TIME}
    assert {each.name for each in times} >= {"timeout", "ttl", "wait", "max_age", "duration"}
    for each in times:
        assert [parsed(each, it) for it in ("2m", "120")] == [120, 120]


def shown(kvraft):
    return json.loads(kvraft("get", "k", "--show-ttl", "-o", "json").stdout)


@pytest.mark.parametrize(
    "words",
    [
        "put k v --ttl 50m",
        "put k v --ttl 3000s --timeout 50m",
        "cas k v --expect-absent --ttl 50m",
        "txn --then 'put k v --ttl 50m'",
    ],
)
def test_a_time_with_a_unit_is_not_suspected_of_being_milliseconds(kvraft, words):
    told = kvraft(*shlex.split(words))

    assert (told.exit_code, told.stderr) == (0, "")
    assert shown(kvraft)["ttl_ms"] == 3_000_000


def test_get_shows_the_remaining_ttl_on_request(kvraft, node):
    kvraft("put", "k", "v", "--ttl", "30s")
    node.store.advance(12)
    plain = json.loads(kvraft("get", "k", "-o", "json").stdout)

    assert shown(kvraft) == plain | {"ttl_ms": 30_000, "remaining_ms": 18_000}
    assert "remaining_ms" not in plain
    assert "18 of 30 s" in kvraft("get", "k", "--show-ttl").stdout


def test_a_permanent_key_has_no_ttl_and_an_absent_key_has_status_2(kvraft):
    assert (shown(kvraft), kvraft("get", "k", "--show-ttl").exit_code) == (None, 2)
    kvraft("put", "k", "v")
    assert (shown(kvraft)["ttl_ms"], shown(kvraft)["remaining_ms"]) == (None, None)


def test_a_key_that_expires_between_the_two_reads_is_absent(kvraft, node, monkeypatch):
    describe = Leases.describe

    def late(*arguments):
        node.store.advance(60)
        return describe(*arguments)

    kvraft("put", "k", "v", "--ttl", "30s")
    monkeypatch.setattr(Leases, "describe", late)

    assert kvraft("get", "k", "--show-ttl").exit_code == 2


@pytest.mark.parametrize("other", ["--raw", "--serializable", "--revision=1"])
def test_the_ttl_belongs_to_the_current_entry(kvraft, other):
    told = kvraft("get", "k", "--show-ttl", other)

    assert (told.exit_code, "--show-ttl" in told.stderr) == (1, True)


def test_a_timestamp_is_recognized(kvraft):
    told = kvraft("put", "k", "v", "--ttl", "1800000000")

    assert (told.exit_code, "timestamp" in told.stderr, "()" in told.stderr) == (1, True, False)


@pytest.mark.parametrize(("given", "shown"), [("90d", "90d"), ("1h", "1h"), ("604800", "604.8s")])
def test_a_limit_outside_its_range_is_shown_with_units(kvraft, given, shown):
    told = kvraft("limits", "set", f"ttl_max_ms={given}")

    assert (told.exit_code, f"1d to 30d, got {shown}" in told.stderr) == (1, True), told.stderr
