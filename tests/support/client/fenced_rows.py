"""Tests of FencedRow that run on every database.

A module imports `FencedRowTests` into a class of its own, and defines the fixture `database`.
"""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import combinations

import pytest

from kvraft_client import Client, InvalidRequest, LockLost, StaleFence
from kvraft_client.recipes import FencedRow, RowNotFound
from kvraft_client.testing import MemoryStore

LIMIT_S = 60.0


@dataclass
class Database:
    """A database with the table `counters`, whose rows 1 and 2 are 0 and unclaimed."""

    connect: Callable[[], object]
    """Returns a new connection in autocommit mode, which the fixture closes."""
    paramstyle: str

    def __post_init__(self):
        self.db = self.connect()
        self.db.execute("DROP TABLE IF EXISTS counters")
        self.db.execute("CREATE TABLE counters (id INTEGER, hits INTEGER, fence BIGINT)")
        self.db.execute("INSERT INTO counters VALUES (1, 0, NULL), (2, 0, NULL)")

    def row(self, kv, fence, db=None, **options):
        options = {"key": {"id": 1}, "paramstyle": self.paramstyle} | options
        return FencedRow(kv, db or self.db, "counters", fence=fence, **options)

    def hits(self):
        return [hits for (hits,) in self.db.execute("SELECT hits FROM counters ORDER BY id")]

    def increment(self, kv, lock, db=None):
        row = self.row(kv, lock, db)
        (hits,) = row.claim("hits")
        row.update(hits=hits + 1)

    def increment_without_claim(self, kv, lock, db):
        """Check the token only in the write, which is not enough."""
        token = lock.token
        (hits,) = db.execute("SELECT hits FROM counters WHERE id = 1").fetchone()
        where = f"id = 1 AND coalesce(fence, 0) <= {token}"
        write = f"UPDATE counters SET hits = {hits + 1}, fence = {token} WHERE {where}"
        if db.execute(write).rowcount == 0:
            raise LockLost("refused")


class Fetched:
    """A statement's complete result, so that a paused holder keeps no statement open."""

    def __init__(self, cursor):
        self.rowcount = cursor.rowcount
        self._rows = cursor.fetchall() if cursor.description else []

    def fetchall(self):
        return self._rows

    def fetchone(self):
        return self._rows[0]


class PausedHolder:
    """A lock holder in a thread, which is paused before each of its statements."""

    def __init__(self, pool, kv, db, increment):
        self._db = db
        self._resume, self._paused = threading.Semaphore(0), threading.Semaphore(0)
        self._is_free = False
        self.outcome = pool.submit(self._run, kv, increment)
        self.outcome.add_done_callback(lambda _: self._paused.release())
        assert self._paused.acquire(timeout=LIMIT_S)

    def _run(self, kv, increment):
        try:
            with kv.lock("counter", ttl=3_600.0, raise_on_loss=False) as lock:
                increment(kv, lock, self)
        except LockLost:
            return False
        return True

    def execute(self, *arguments):
        if not self._is_free:
            self._paused.release()
            assert self._resume.acquire(timeout=LIMIT_S)
        return Fetched(self._db.execute(*arguments))

    def step(self):
        """Execute one statement, if the holder has any left."""
        if not self.outcome.done():
            self._resume.release()
            assert self._paused.acquire(timeout=LIMIT_S)

    def finish(self):
        """Run to the end; return whether the holder was told that its increment was written."""
        self._is_free = True
        self._resume.release()
        return self.outcome.result(LIMIT_S)


def interleave(store, kv, database, increment, statements):
    """Run a former and a current holder in every order of their statements.

    Return the orders, such as "ABAB", in which an acknowledged increment was lost.
    """
    lost, connections = [], (database.connect(), database.connect())
    for positions in combinations(range(2 * statements), statements):
        order = "".join("A" if each in positions else "B" for each in range(2 * statements))
        before = database.hits()[0]
        with ThreadPoolExecutor(2) as pool:
            former = PausedHolder(pool, kv, connections[0], increment)
            for _ in range(order.index("B")):
                former.step()
            store.take_lock("counter")
            current = PausedHolder(pool, kv, connections[1], increment)
            for name in order[order.index("B") :]:
                (former if name == "A" else current).step()
            acknowledged = [former.finish(), current.finish()]
        assert acknowledged[1], f"the current holder was refused in {order}"
        if database.hits()[0] - before != sum(acknowledged):
            lost.append(order)
    return lost


class FencedRowTests:
    @pytest.fixture
    def kv(self, kvraft_store):
        with Client(kvraft_store.endpoints) as client:
            yield client

    def test_a_paused_holder_loses_no_update_unless_the_claim_is_left_out(
        self, kvraft_store, kv, database
    ):
        assert interleave(kvraft_store, kv, database, database.increment, 3) == []
        without_claim = database.increment_without_claim
        assert interleave(kvraft_store, kv, database, without_claim, 2) == ["ABAB", "BAAB"]

    def test_only_the_row_with_the_key_is_claimed_and_written(self, kv, database):
        with kv.lock("counter") as lock:
            database.increment(kv, lock)
            database.increment(kv, lock, database.db.cursor())
            rows = database.db.execute("SELECT * FROM counters ORDER BY id").fetchall()
            assert rows == [(1, 2, lock.token), (2, 0, None)]

    def test_a_former_holder_can_neither_write_nor_claim(self, kvraft_store, kv, database):
        with kv.lock("counter") as lock:
            former = database.row(kv, lock.fence)
            former.claim()
        with kv.lock("counter") as lock:
            database.row(kv, lock).claim()
            with pytest.raises(StaleFence, match=f"claimed it with token {lock.token}"):
                former.update(hits=9)
        with kvraft_store.unreachable(), pytest.raises(StaleFence):
            former.claim("hits")
        assert database.hits() == [0, 0]

    def test_a_write_needs_a_claim_that_was_not_rolled_back(self, kv, database):
        with kv.lock("counter") as lock:
            row = database.row(kv, lock)
            with pytest.raises(InvalidRequest, match="is not claimed"):
                row.update(hits=9)
            database.db.execute("BEGIN")
            row.claim()
            database.db.execute("ROLLBACK")
            with pytest.raises(InvalidRequest, match="again after a rollback"):
                row.update(hits=9)
        assert database.hits() == [0, 0]

    def test_a_missing_or_deleted_row_is_reported(self, kv, database):
        with kv.lock("counter") as lock:
            with pytest.raises(RowNotFound, match=r"row \{'id': 3\} of counters does not exist"):
                database.row(kv, lock, key={"id": 3}).claim("hits")
            row = database.row(kv, lock)
            row.claim()
            database.db.execute("DELETE FROM counters WHERE id = 1")
            with pytest.raises(RowNotFound):
                row.update(hits=9)

    def test_a_key_that_matches_several_rows_is_refused(self, kv, database):
        with kv.lock("counter") as lock, pytest.raises(InvalidRequest, match="matches 2 rows"):
            database.row(kv, lock, key={}).claim("hits")

    def test_a_new_cluster_is_refused_with_the_reason_until_the_fence_is_reset(self, kv, database):
        for _ in range(3):
            with kv.lock("counter") as lock:
                database.increment(kv, lock)
        with MemoryStore() as store, Client(store.endpoints) as new, new.lock("counter") as lock:
            with pytest.raises(InvalidRequest, match="another lock or cluster"):
                database.increment(new, lock)
            database.db.execute("UPDATE counters SET fence = NULL")
            database.increment(new, lock)
        assert database.hits() == [4, 0]

    def test_the_tokens_of_a_restored_cluster_fit(self, kv, database):
        database.increment(kv, ("counter", 5))
        database.increment(kv, ("counter", 5 + 2**32))
        assert database.hits() == [2, 0]

    def test_names_may_be_quoted_and_values_are_parameters(self, kv, database):
        db, text = database.db, "it's 100% {sure}? :p1 %s"
        db.execute('CREATE TEMPORARY TABLE "Order" (a TEXT, b INTEGER, "group" TEXT, t BIGINT)')
        db.execute("""INSERT INTO "Order" VALUES ('x', 1, '', NULL), ('x', 2, '', NULL)""")
        options = {"key": {"a": "x", "b": 2}, "column": "t", "paramstyle": database.paramstyle}
        with kv.lock("order") as lock:
            row = FencedRow(kv, db, '"Order"', fence=lock, **options)
            row.claim()
            row.update(**{'"group"': text})
            assert row.claim("b", '"group"') == (2, text)
