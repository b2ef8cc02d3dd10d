"""Helpers for the scenarios in which the race finder checks the recipes."""

from collections import Counter
from functools import partial

from kvraft_client import KvraftError, actions, operations

DAY_S = 86_400.0


def retried(race, call, /, *arguments, **options):
    """Make a call, and repeat it if the run's fault makes it fail, as the manual advises."""
    try:
        return call(*arguments, **options)
    except KvraftError:
        if race.fault is None:
            raise
    return call(*arguments, **options)


def each_of(function, *names):
    """Return the arguments of `race.run` that call a function once with each name."""
    return {name: partial(function, name) for name in names}


def record(body):
    """Return the operation that appends a word to the log of store effects."""
    return operations.update("effects", actions.append(body + b" "))


def recorded(race):
    """Return the log of store effects."""
    entry = race.kv.get("effects")
    return entry.value.split() if entry else []


def stored(race, prefix, revision=None):
    """Return the values under a prefix, by the rest of their keys."""
    entries = race.kv.list(prefix, revision=revision)
    return {each.key.decode().removeprefix(prefix): each.value for each in entries}


def history(race, prefix):
    """Return the contents of a prefix at every revision at which it had any."""
    last = race.kv.put("now", "").mod_revision
    return [state for at in range(1, last) if (state := stored(race, prefix, at))]


def has_duplicates(values):
    return any(times > 1 for times in Counter(values).values())
