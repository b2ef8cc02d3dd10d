"""Recipes that are given the wrong kind of client."""

import asyncio
import copy
import inspect
from unittest.mock import MagicMock

import pytest

from kvraft_client import AsyncClient, Client, recipes
from kvraft_client.idempotency import AsyncRuns, Runs
from kvraft_client.testing import MemoryStore

pytestmark = pytest.mark.tier("slow")


def handle(*_):
    raise AssertionError("no handler may run")


ARGUMENTS = {
    "Accounts": (),
    "Bookings": (),
    "DailyJob": (),
    "Outbox": (),
    "Partitions": (2,),
    "Queue": (),
    "Quota": ("eu",),
    "RateLimiter": (),
    "Reservations": (1,),
    "Saga": ([],),
    "Seats": (),
    "TokenPool": (),
    "WorkQueue": (),
}
VALUES = {
    **dict.fromkeys(["amount", "capacity", "chunk", "limit", "places", "seats", "total"], 1),
    **dict.fromkeys(["timeout", "ttl", "window"], 5),
    **dict.fromkeys(["deliver", "handle", "work"], handle),
    "body": b"body",
    "message": MagicMock(key=b"a/1", mod_revision=1),
    "tokens": ["token"],
}
BUILDERS = {"item", "message", "move"}
"""The methods that only build an operation."""


def call(function, *given):
    """Call a function with a valid value for each of its required parameters."""
    required = [
        name
        for name, each in list(inspect.signature(function).parameters.items())[len(given) :]
        if each.default is each.empty and each.kind is not each.VAR_POSITIONAL
    ]
    result = function(*given, **{name: VALUES.get(name, name) for name in required})
    return asyncio.run(result) if inspect.iscoroutine(result) else result


def test_the_table_has_every_recipe():
    names = {each.removeprefix("Async") for each in recipes.__all__ if each.startswith("Async")}
    assert names - ARGUMENTS.keys() == {"FencedRow", "Step"}


@pytest.mark.parametrize("name", ARGUMENTS)
@pytest.mark.parametrize(("kind", "other"), [("", "Async"), ("Async", "")])
def test_only_builders_work_with_the_wrong_client(name, kind, other):
    with MemoryStore() as store:
        kv = (AsyncClient if other else Client)(store.endpoints)
        recipe = call(getattr(recipes, kind + name), kv, "a", *ARGUMENTS[name])
        methods = [each for each in dir(type(recipe)) if not each.startswith("_")]
        if name == "Partitions":  # `rebalance` works only inside the block
            methods = ["__aenter__" if kind else "__enter__"]
        for each in methods:
            if each in BUILDERS:
                assert call(getattr(copy.copy(recipe), each)).message.ByteSize()
            else:
                with pytest.raises(TypeError, match=f"use {other}{name},"):
                    call(getattr(recipe, each))
        assert kv.metrics().calls == 0
        call(kv.close)


def test_runs_refuse_the_wrong_client():
    with MemoryStore() as store, Client(store.endpoints) as kv:
        with pytest.raises(TypeError, match="use Runs,"):
            asyncio.run(AsyncRuns(kv).begin("charge", "17"))
        with pytest.raises(TypeError, match="use AsyncRuns,"):
            list(Runs(AsyncClient(store.endpoints)).list())


def test_a_mock_can_replace_the_client():
    kv = MagicMock()
    recipes.WorkQueue(kv, "a").add("ann", b"body")
    kv.txn.assert_called_once()
