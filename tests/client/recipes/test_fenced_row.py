"""FencedRow on SQLite, and the arguments and drivers that it refuses."""

import re
import sqlite3
from contextlib import ExitStack, closing

import pytest

from kvraft_client import FenceRequired, InvalidRequest, LockLost, StaleFence
from kvraft_client.recipes import FencedRow
from tests.support.client.fenced_rows import Database, FencedRowTests

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def database(tmp_path):
    with ExitStack() as stack:

        def connect():
            db = sqlite3.connect(tmp_path / "db", isolation_level=None, check_same_thread=False)
            db.execute("PRAGMA synchronous = OFF")
            return stack.enter_context(closing(db))

        yield Database(connect, "qmark")


class BareCursor:
    """A cursor with only what PEP 249 requires: `execute` returns nothing."""

    def __init__(self, db, placeholder=r"\?", replacement="?"):
        self._cursor, self._translation = db.cursor(), (placeholder, replacement)
        self.fetchall = self._cursor.fetchall

    @property
    def rowcount(self):
        return self._cursor.rowcount

    def execute(self, statement, values):
        translated, count = re.subn(*self._translation, statement)
        assert count == len(values)
        self._cursor.execute(translated, values)


class TestSqlite(FencedRowTests):
    @pytest.mark.parametrize(
        ("paramstyle", "placeholder", "replacement"),
        [
            ("qmark", r"\?", "?"),
            ("numeric", r":\d+", "?"),
            ("named", r":(\w+)", r":\1"),
            ("format", "%s", "?"),
            ("pyformat", r"%\((\w+)\)s", r":\1"),
        ],
    )
    def test_every_parameter_style(self, kv, database, paramstyle, placeholder, replacement):
        database.paramstyle = paramstyle
        with kv.lock("counter") as lock:
            database.increment(kv, lock, BareCursor(database.db, placeholder, replacement))
        assert database.hits() == [1, 0]

    def test_an_uncommitted_claim_blocks_the_next_holder(self, kv, database):
        other = database.connect()
        other.execute("PRAGMA busy_timeout = 0")
        database.db.execute("BEGIN")
        database.increment(kv, ("counter", 1))
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            database.increment(kv, ("counter", 2), other)
        database.db.execute("COMMIT")
        database.increment(kv, ("counter", 2), other)
        assert database.hits() == [2, 0]

    def test_a_released_lock_cannot_write(self, kv, database):
        with kv.lock("counter") as lock:
            row = database.row(kv, lock)
            row.claim()
        with pytest.raises(LockLost, match="it was released"):
            row.update(hits=9)

    def test_a_refusal_tells_the_lock_that_it_is_lost(self, kvraft_store, kv, database):
        with kv.lock("counter", ttl=3_600.0) as lock:
            kvraft_store.take_lock("counter")
            database.increment(kv, ("counter", lock.token + 1))
            with pytest.raises(StaleFence):
                database.increment(kv, lock)
            assert not lock.held

    def test_a_write_that_a_trigger_suppresses_is_reported(self, kv, database):
        trigger = "BEFORE UPDATE OF hits ON counters BEGIN SELECT RAISE(IGNORE); END"
        database.db.execute(f"CREATE TRIGGER frozen {trigger}")
        with pytest.raises(InvalidRequest, match="reported no write"):
            database.increment(kv, ("counter", 1))

    def test_a_text_column_is_reported(self, kv, database):
        database.db.execute("ALTER TABLE counters ADD token TEXT DEFAULT '9'")
        with pytest.raises(InvalidRequest, match="use a BIGINT column"):
            database.row(kv, ("counter", 10), column="token").claim()

    def test_a_driver_without_a_rowcount_is_refused(self, kv, database):
        class Uncounted(BareCursor):
            rowcount = -1

        with pytest.raises(TypeError, match="reported no rowcount"):
            database.increment(kv, ("counter", 1), Uncounted(database.db))

    def test_wrong_arguments_are_refused_before_any_statement(self, kv, database):
        fence = ("counter", 1)
        row = database.row(kv, fence)
        with pytest.raises(TypeError, match=r"pass connection\.cursor"):
            database.row(kv, fence, object())
        with pytest.raises(TypeError, match="key must be a mapping"):
            database.row(kv, fence, key=1)
        with pytest.raises(TypeError, match="fence must be a lock"):
            database.row(kv, 1).claim()
        with pytest.raises(FenceRequired):
            database.row(kv, None).claim()
        for wrong, message in [
            (lambda: database.row(kv, fence, paramstyle="?"), "unknown paramstyle"),
            (lambda: database.row(kv, fence, key={"1 = 1 OR id": 1}), "not an SQL identifier"),
            (lambda: database.row(kv, fence, column="a b"), "not an SQL identifier"),
            (lambda: FencedRow(kv, database.db, "a;", key={}, fence=fence), "not an SQL"),
            (lambda: row.claim("hits, id"), "not an SQL identifier"),
            (lambda: row.update(**{"hits = 1, id": 1}), "not an SQL identifier"),
            (row.update, "nothing to write"),
            (lambda: row.update(FENCE=0), "only claim"),
            (database.row(kv, [fence, ("other", 2)]).claim, "one fence, not 2"),
        ]:
            with pytest.raises(InvalidRequest, match=message):
                wrong()
        assert database.db.execute("SELECT count(fence) FROM counters").fetchone() == (0,)
