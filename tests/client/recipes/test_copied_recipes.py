"""Recipes that users have copied into their own packages."""

import ast
import asyncio
import inspect
import re
import shutil
import sqlite3
from contextlib import AsyncExitStack, closing
from importlib import import_module

import pytest

from kvraft_client import AsyncClient, Client
from kvraft_client.testing import MemoryStore
from tests.harness.paths import ROOT

RECIPES = "client/kvraft_client/recipes"


def test_recipes_import_only_public_names_and_each_other():
    reference = "".join(it.read_text("utf-8") for it in ROOT.glob("docs/reference/python*.md"))
    modules = {"kvraft_client.errors", *re.findall(r"\| \[`(kvraft_client[\w.]*)`", reference)}
    names = set(re.findall(r"^#+ (?:kvraft_client\.)?(\w+)$", reference, re.MULTILINE))
    imported = {
        ("." * node.level + node.module, each.name)
        for path in (ROOT / RECIPES).rglob("[a-z]*.py")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.ImportFrom) and path.name != "toolkit.py"
        for each in node.names
    }
    own = [it for it in imported if re.match(r"\.|kvraft(?!_client\.recipes\.(?!toolkit))", it[0])]

    assert own
    assert [(path, name) for path, name in own if path not in modules or name not in names] == []


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def use_every_recipe(package, store, *, is_async):
    def kind(module, name=None):
        name = name or module.title().replace("_", "")
        return getattr(import_module(f"{package}.{module}"), "Async" * is_async + name)

    def handle(*arguments):
        if arguments == (b"bad",):
            raise ValueError("bad")
        return done(None) if is_async else None

    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context if is_async else stack.enter_context
        kv = await done(enter((AsyncClient if is_async else Client)(store.endpoints)))
        accounts, seats = kind("accounts")(kv, "a"), kind("seats")(kv, "s")
        quota, tokens = kind("quota")(kv, "q", "eu", chunk=2), kind("token_pool")(kv, "t")
        assert await done(accounts.open("ann", 5))
        assert await done(accounts.open("bob"))
        assert await done(accounts.transfer("1", payer="ann", payee="bob", amount=5))
        assert await done(seats.open(1))
        assert [await done(seats.take(guest)) for guest in "ab"] == [True, False]
        assert await done(quota.open(3))
        assert await done(quota.spend(1))
        await done(tokens.mint(["x"]))
        assert await done(tokens.take("order")) == ("x",)
        assert await done(kind("bookings")(kv, "b", capacity=2).hold("order", 2, ttl=60))
        assert await done(kind("reservations")(kv, "r", 1).hold("order", 60))
        assert await done(kind("rate_limiter")(kv, "l", limit=2, window=60, batch=2).take())
        assert await done(kind("daily_job")(kv, "d").run("2030-01-01", handle))
        assert await done(kind("saga")(kv, "g", [kind("saga", "Step")(handle, handle)]).run())
        member = await done(enter(kind("partitions")(kv, "p", 2)))
        assert set(await done(member.rebalance())) == {0, 1}

        outbox, ordered = kind("outbox")(kv, "o"), kind("work_queue")(kv, "w")
        queue = kind("queue")(kv, "u", tries=2, pause=1)
        items = map(queue.item, (b"good", b"bad"))
        await done(kv.txn(then=[outbox.message(b"m"), ordered.item("k", b"m"), *items]))
        assert await done(outbox.drain(handle)) == await done(ordered.work(handle)) == 1
        assert await done(queue.work(handle)) == 1
        store.advance(3)
        assert await done(queue.work(handle)) == 0
        assert [item.body for item in await done(queue.dead())] == [b"bad"]

        db = stack.enter_context(closing(sqlite3.connect(":memory:")))
        db.executescript("CREATE TABLE t (id, fence); INSERT INTO t VALUES (1, NULL)")
        row = kind("fenced_row")(kv, db, "t", key={"id": 1}, fence=("l", 7), paramstyle="qmark")
        if not is_async:  # sqlite3 has no asyncio interface
            row.claim()
            assert db.execute("SELECT fence FROM t").fetchall() == [(7,)]


@pytest.mark.parametrize("twin", ["_sync", "_async"])
def test_copied_recipes_work(twin, tmp_path, monkeypatch):
    package = f"copied{twin}"
    shutil.copytree(ROOT / RECIPES / twin, tmp_path / package)
    monkeypatch.syspath_prepend(tmp_path)

    with MemoryStore() as store:
        asyncio.run(use_every_recipe(package, store, is_async=twin == "_async"))
