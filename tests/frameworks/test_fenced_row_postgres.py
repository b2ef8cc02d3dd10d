"""FencedRow on a real PostgreSQL server, at each isolation level."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import psycopg
import pytest
from psycopg.errors import SerializationFailure
from psycopg.rows import dict_row

from kvraft_client import AsyncClient, StaleFence
from kvraft_client.recipes import AsyncFencedRow
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.client.fenced_rows import LIMIT_S, Database, FencedRowTests
from tests.support.frameworks.postgres import postgres  # noqa: F401 - a fixture

LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
FORMER, CURRENT = ("counter", 1), ("counter", 2)


@pytest.fixture
def database(postgres):  # noqa: F811
    with ExitStack() as stack:

        def connect():
            return stack.enter_context(closing(psycopg.connect(postgres, autocommit=True)))

        yield Database(connect, "format")


def is_blocked(database, connection):
    query = "SELECT cardinality(pg_blocking_pids(%s)) > 0"
    return database.db.execute(query, [connection.info.backend_pid]).fetchone()[0]


class TestPostgres(FencedRowTests):
    @pytest.mark.parametrize("level", LEVELS)
    @pytest.mark.parametrize("paused_before", ["update", "commit"])
    def test_an_open_transaction_makes_the_next_holder_wait(
        self, kv, database, level, paused_before
    ):
        former, current = database.connect(), database.connect()
        for each in former, current:
            each.execute(f"BEGIN ISOLATION LEVEL {level}")
        row = database.row(kv, FORMER, former)
        (hits,) = row.claim("hits")
        if paused_before == "commit":
            row.update(hits=hits + 1)
        with ThreadPoolExecutor(1) as pool:
            try:
                waiting = pool.submit(database.increment, kv, CURRENT, current)
                until(lambda: is_blocked(database, current))
                if paused_before == "update":
                    row.update(hits=hits + 1)
            finally:
                former.execute("COMMIT")
            error = waiting.exception(LIMIT_S)
        if level == "READ COMMITTED":
            assert error is None
        else:
            assert isinstance(error, SerializationFailure)
            current.execute("ROLLBACK")
            current.execute(f"BEGIN ISOLATION LEVEL {level}")
            database.increment(kv, CURRENT, current)
        current.execute("COMMIT")
        assert database.hits() == [2, 0]

    @pytest.mark.parametrize("level", LEVELS)
    def test_a_write_from_an_old_snapshot_is_refused(self, kv, database, level):
        former = database.connect()
        row = database.row(kv, FORMER, former)
        row.claim()
        former.execute(f"BEGIN ISOLATION LEVEL {level}")
        (hits,) = former.execute("SELECT hits FROM counters WHERE id = 1").fetchone()
        database.row(kv, CURRENT).claim()
        with pytest.raises(StaleFence if level == "READ COMMITTED" else SerializationFailure):
            row.update(hits=hits + 1)
        former.execute("COMMIT")
        assert database.hits() == [0, 0]

    def test_a_write_waits_for_an_uncommitted_claim_and_is_then_refused(self, kv, database):
        former, current = database.connect(), database.connect()
        row = database.row(kv, FORMER, former)
        row.claim()
        current.execute("BEGIN")
        database.increment(kv, CURRENT, current)
        with ThreadPoolExecutor(1) as pool:
            try:
                late = pool.submit(row.update, hits=9)
                until(lambda: is_blocked(database, former))
            finally:
                current.execute("COMMIT")
            assert isinstance(late.exception(LIMIT_S), StaleFence)
        assert database.hits() == [1, 0]

    def test_the_drivers_own_parameter_style_and_row_type(self, kv, database):
        cursor = database.db.cursor(row_factory=dict_row)
        options = {"db": cursor, "paramstyle": psycopg.paramstyle}
        assert database.row(kv, CURRENT, **options).claim("hits") == {"hits": 0}
        with pytest.raises(StaleFence):
            database.row(kv, FORMER, **options).claim("hits")

    def test_pipeline_mode_is_refused(self, kv, database):
        with database.db.pipeline(), pytest.raises(TypeError, match="pipeline mode"):
            database.increment(kv, CURRENT)

    @pytest.mark.asyncio
    async def test_an_asynchronous_connection(self, kvraft_store, postgres, database):  # noqa: F811
        connection = await psycopg.AsyncConnection.connect(postgres, autocommit=True)
        async with connection as db, AsyncClient(kvraft_store.endpoints) as kv:
            rows = []
            for _ in range(2):
                async with kv.lock("counter") as lock:
                    row = AsyncFencedRow(kv, db, "public.counters", key={"id": 1}, fence=lock.fence)
                    (hits,) = await row.claim("hits")
                    await row.update(hits=hits + 1)
                    rows.append(row)
            with pytest.raises(StaleFence):
                await rows[0].update(hits=9)
        assert database.hits() == [2, 0]

    def test_the_example_for_users_of_other_stores(self, kv, database):
        page = (ROOT / "docs/coming-from.md").read_text()
        blocks = re.findall(r"^```python\n(.*?)^```", page, flags=re.MULTILINE | re.DOTALL)
        (example,) = [each for each in blocks if "FencedRow" in each]
        db = database.db
        db.execute("CREATE TEMPORARY TABLE report AS SELECT '' AS body, NULL::BIGINT AS fence")
        for _ in range(2):
            exec(example, {"kv": kv, "db": db})
        assert db.execute("SELECT body FROM report").fetchall() == [("one more line\n" * 2,)]
