"""Protects a row in an SQL database against writes by a lock holder that has lost its lock."""

from collections.abc import Mapping
from typing import Any

from kvraft_client import AsyncClient, Fence
from kvraft_client.errors import InvalidRequest, KvraftError, StaleFence, Unavailable
from kvraft_client.recipes.rows import Database, RowNotFound, RowStatements, Statement
from kvraft_client.recipes.toolkit import OneFence, checked_client, fences_of, tell_stale


class AsyncFencedRow:
    """An SQL row that can be written only by the lock holder that claimed the row most recently.

    `claim` stores the lock holder's fencing token in the SQL row, and `update` writes the row only
    if it still contains that token. Once a new holder has claimed the row, a former holder can no
    longer overwrite it.

    This class never commits or rolls back the database transaction, and does not catch errors from
    the database driver.
    """

    def __init__(
        self,
        kv: AsyncClient,
        db: Database,
        table: str,
        *,
        key: Mapping[str, object],
        fence: OneFence,
        paramstyle: str = "format",
        column: str = "fence",
    ) -> None:
        """Select the row to protect. No SQL is executed yet.

        Args:
            kv: A client of the cluster that granted the lock. It is used only to diagnose a
                rejected write.
            db: A DB-API cursor, or a connection whose `execute` method returns a cursor. With an
                asynchronous client, pass the driver's asynchronous cursor or connection.
            table: The table's name as written in SQL, optionally quoted or with a schema.
            key: The columns and values that identify the row, such as `{"id": 7}`. Pass `{}` for a
                table that has a single row.
            fence: A held lock, or a (lock name, fencing token) pair. A lock object that covers
                several lock names is not allowed.
            paramstyle: The DB-API `paramstyle` of the driver. The default uses `%s` placeholders,
                as psycopg and Django expect. `sqlite3` needs "qmark".
            column: The BIGINT column that stores the fencing token, or NULL if the row is
                unclaimed. A new kvraft store starts its tokens over, so reset the column to NULL if
                you replace the store but keep the database. This includes tests that use
                `kvraft_store`.

        Raises:
            InvalidRequest: A name is not an SQL identifier, or `paramstyle` is unknown.
            TypeError: `db` has no `execute` method, or `key` is not a mapping.
        """
        if not hasattr(db, "execute"):
            raise TypeError(
                f"db (a {type(db).__name__}) has no execute method: pass connection.cursor()"
            )
        self._kv = checked_client(kv, AsyncClient, "FencedRow")
        self._db, self._fence = db, fence
        self._sql = RowStatements(table, key, column, paramstyle)

    async def claim(self, *columns: str) -> Any:
        """Store the fencing token in the row, which blocks all former holders, and read the row.

        Args:
            columns: The columns to read. You can also read the row with your own query after this
                call.

        Returns:
            The columns in the driver's row type, usually a tuple; None if no column was given.

        Raises:
            LockLost: The lock is no longer held. The error is a StaleFence if a later holder has
                claimed the row.
            RowNotFound: No row has this key.
            InvalidRequest: The row's token is from another lock or cluster, or the key matches
                several rows. In the second case, the token has been written to all those rows.
        """
        fence = self._current_fence()
        read = self._sql.read(columns, fence.token) if columns else None
        await self._change(self._sql.claim(fence.token), fence)
        if read is None:
            return None
        rows = await self._fetch(read)
        if not rows:
            raise await self._refusal(fence)
        return rows[0]

    async def update(self, /, **values: object) -> None:
        """Write columns of the claimed row, or raise an error and write nothing.

        Args:
            values: The new value of each column.

        Raises:
            LockLost: The lock is no longer held. The error is a StaleFence if a later holder has
                claimed the row.
            RowNotFound: The row was deleted.
            InvalidRequest: The row was not claimed, the claim was rolled back, or `values` is empty
                or includes the token's column.
        """
        fence = self._current_fence()
        await self._change(self._sql.update(values, fence.token), fence)

    def _current_fence(self) -> Fence:
        fences = fences_of(self._fence)
        if len(fences) != 1:
            raise InvalidRequest(
                f"FencedRow needs exactly one fence, not {len(fences)}: pass a lock with one name, "
                "or one of lock.fences"
            )
        return fences[0]

    async def _execute(self, statement: Statement) -> Any:
        """Execute a statement and return its cursor. PEP 249 does not define the return value of
        `execute`, so drivers differ.
        """
        result = await self._db.execute(*statement)
        return result if hasattr(result, "rowcount") else self._db

    async def _fetch(self, statement: Statement) -> list[Any]:
        cursor = await self._execute(statement)
        return list(await cursor.fetchall())

    async def _change(self, statement: Statement, fence: Fence) -> None:
        """Execute an UPDATE that must match exactly one row."""
        count = getattr(await self._execute(statement), "rowcount", None)
        if count is None or count < 0:
            raise TypeError(
                f"cannot tell whether {self._sql.label} was written, because "
                f"{type(self._db).__name__} reported no rowcount. Pass a DB-API cursor that is not "
                "in pipeline mode. The kvraft client and the database driver must be both "
                "synchronous or both asynchronous"
            )
        if count > 1:
            raise self._sql.ambiguous(count)
        if count == 0:
            raise await self._refusal(fence)

    async def _refusal(self, fence: Fence) -> KvraftError:
        """Find out why an SQL statement matched no row, and return the corresponding error."""
        label, rows = self._sql.label, await self._fetch(self._sql.read_token())
        if not rows:
            return RowNotFound(f"{label} does not exist: insert it with a NULL fence first")
        if len(rows) > 1:
            return self._sql.ambiguous(len(rows))
        (stored,) = rows[0].values() if isinstance(rows[0], Mapping) else rows[0]
        if isinstance(stored, str | bytes):
            return InvalidRequest(f"{label} stores its token as text: use a BIGINT column")
        if stored is None or stored < fence.token:
            return InvalidRequest(
                f"{label} is not claimed with token {fence.token}: call claim() before reading "
                "the row, and again after a rollback"
            )
        if stored == fence.token:
            return InvalidRequest(
                f"the database reported no write to {label}, although the row has this holder's "
                "token: check its triggers and policies, and that rowcount counts matched rows"
            )
        return await self._superseded(fence, stored)

    async def _superseded(self, fence: Fence, stored: int) -> KvraftError:
        """Return the error for a row that already has a newer lock holder's fencing token."""
        label = self._sql.label
        if await self._is_held(fence):
            return InvalidRequest(
                f"{label} has token {stored}, but the lock's current holder has {fence.token}, so "
                "the row was claimed under another lock or cluster: use one exclusive lock for the "
                "row; after replacing the cluster, stop all writers and set the fence to NULL"
            )
        tell_stale(self._fence, fence.token)
        return StaleFence(
            f"{label} refused token {fence.token}, because a later holder claimed it with token "
            f"{stored}: acquire the lock again, then claim and read the row again"
        )

    async def _is_held(self, fence: Fence) -> bool:
        """Return whether the lock is still held, or False if the store is unreachable."""
        try:
            return await self._kv.check_fence(*fence)
        except Unavailable:
            return False
