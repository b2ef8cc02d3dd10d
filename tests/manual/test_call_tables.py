"""The calls in the tables of docs/client.md and docs/coming-from.md, run as they stand."""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing

import pytest

from kvraft_client import (
    AlreadyHeld,
    Client,
    Entry,
    InvalidRequest,
    Lock,
    LockTimeout,
    OutcomeUnknown,
    StaleFence,
    Watch,
)
from kvraft_client._results.outcomes import Applied
from kvraft_client._results.writes import CasResult, ModifyResult, TxnResult, UpdateResult
from tests.harness.paths import ROOT
from tests.support.client.thread_starts import locked_thread_starts  # noqa: F401 - a fixture

DOCS = ROOT / "docs"
COMING_FROM = (DOCS / "coming-from.md").read_text()
PAGES = (DOCS / "client.md").read_text() + COMING_FROM
FIRST, ELSEWHERE = re.findall(r"^```python\n(.*?)^```", COMING_FROM, flags=re.MULTILINE | re.DOTALL)


@pytest.fixture
def names(kvraft_store):
    """What the first example makes, and what the tables take for granted."""
    names = {}
    exec(re.sub(r"127\.0\.0\.1:4379[0-9.,:]*", kvraft_store.endpoints, FIRST), names)
    with names["kv"] as kv, kv.lock("held") as lock:
        kv.put("workers/8", "up")
        kvraft_store.lose_answer()
        with pytest.raises(OutcomeUnknown) as lost:
            kv.put("lost", "1")
        yield names | {
            "me": "me",
            "lock": lock,
            "entry": kv.put("seat", "free"),
            "lease": kv.leases.grant(10).lease_id,
            "function": lambda old: old + b" and bob",
            "change": lambda t: t.put("seat", t.get("seat").value, keep_lease=True) or "changed",
            "error": lost.value,
        }


def results(heading, names):
    """Run what a table says to write, line by line, and return what the calls return."""
    section = PAGES.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    cells = "\n".join(re.findall(r"^\| .* \| (.*) \|$", section, flags=re.MULTILINE))
    found = []
    for line in re.findall(r"`([^`]+)`", cells):
        match re.split(r"\b(?:kv|lock)\.", line)[0]:
            case "":
                at_once = line.replace("timeout=5", "timeout=0")  # nothing comes
                found.append(plain(eval(at_once, names), names["kv"]))
            case "with ":
                exec(f"{line} bool(locals().get('job'))", dict(names))  # a job wants to be asked
            case begin if begin.startswith("for "):
                exec(f"{line} break", dict(names))
    return found


def plain(result, kv):
    match result:
        case Lock():
            with result:
                return "lock"
        case Watch():
            with result:
                kv.put("workers/8", "new")
                kv.put("seat", "new")
                return result.next(timeout=10).entry.value
        case ModifyResult() | UpdateResult():
            return result.entry.value
        case CasResult() | TxnResult():
            return bool(result)
        case Entry():
            return result.value
        case Iterator():
            return [each.key if isinstance(each, Entry) else each.name for each in result]
    return result


def test_calls(names):
    *others, status, fate = results("Calls", names)
    compared, deleted, changed = [b"ann", b"ann", False], [True, 0], [b"1", b"free and bob"]
    read = [b"free", [b"free", None], [], [b"seat"], 1, b"free"]
    every = [*read, *compared, b"free", *deleted, *changed, b"held", "lock", None]
    assert others == every
    assert [each.role for each in status] == ["leader"]
    assert isinstance(fate, Applied)


def test_redis(names):
    held, locked, released = [True, True], False, None
    locks = ["lock", *held, locked, released]
    values = [True, b"held", b"held", 60_000, b"1"]
    assert results("redis-py", names) == [*locks, *values, "changed", b"free"]


def test_kazoo(names):
    keys, numbered = [b"free", b"free", b"ann"], b"1"
    workers, changed, watched = [[b"workers/8"], 1], True, [b"bob", b"new"]
    locks, contenders, lost, counted = ["lock"] * 4, None, False, b"1"
    every = [*keys, numbered, *workers, changed, *watched, *locks, contenders, lost, counted]
    assert results("kazoo", names) == every


def test_advisory_locks(names):
    assert results("PostgreSQL's advisory locks", names) == ["lock"] * 3 + [[b"held"]]


def test_the_guarantees_of_a_lock(kvraft_store):
    with Client(kvraft_store.endpoints) as kv, Client(kvraft_store.endpoints) as other:
        lock = kv.lock("job").acquire()
        fence = lock.fence
        assert kv.get("job") is None
        with pytest.raises(AlreadyHeld):
            kv.lock("job").acquire()
        with pytest.raises(LockTimeout), other.lock("job", wait=0, owner="other"):
            pytest.fail("the block ran")
        kvraft_store.advance(10.1)
        with other.lock("job", owner="other"), pytest.raises(StaleFence):
            kv.put("report/today", "late", fence=fence)
        with pytest.raises(InvalidRequest):
            lock.acquire()


def test_writes_to_another_database(names):
    class Connection(sqlite3.Connection):
        """Takes the placeholders of psycopg."""

        def execute(self, statement, values=()):
            return super().execute(statement.replace("%s", "?"), values)

    with closing(sqlite3.connect(":memory:", factory=Connection)) as db:
        db.execute("CREATE TABLE report AS SELECT '' AS body, NULL AS fence")
        for _ in range(2):
            exec(ELSEWHERE, names | {"db": db})
        assert db.execute("SELECT body FROM report").fetchall() == [("one more line\n" * 2,)]
