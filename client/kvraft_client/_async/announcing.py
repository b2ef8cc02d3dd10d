"""Announcements: keys that exist only while the process that wrote them is running."""

import logging
from types import TracebackType
from typing import Self

from kvraft_client._async.caller import Caller
from kvraft_client._async.keys import KeyMethods
from kvraft_client._async.leases import POLL_S, AsyncLease, LeaseKeeper
from kvraft_client._backends import aio as backend
from kvraft_client._process.pickling import ProcessLocal
from kvraft_client._process.reentry import BlockGuard
from kvraft_client._wire.interruptions import pass_identity
from kvraft_client._wire.requests import Data, as_bytes, as_key, as_ttl_ms
from kvraft_client.errors import ClientClosed, KvraftError

_LOG = logging.getLogger("kvraft_client")


class AsyncAnnouncement(ProcessLocal):
    """A key that exists for the duration of a `with` block. Returned by `kv.announce()`.

    The key is deleted at the end of the block, or `ttl` seconds after the process dies. If an
    outage lasts long enough for the key to expire, the client writes the key again. An announcement
    can be entered only once.

    Attributes:
        key: The announced key.
        value: The announced value.
    """

    _instead_of_pickling = "Pass announcement.key instead, which other processes can read or watch"

    def __init__(
        self,
        client: KeyMethods,
        caller: Caller,
        keeper: LeaseKeeper,
        *,
        key: bytes,
        value: bytes,
        ttl: float,
    ) -> None:
        self.key, self.value = key, value
        self._client, self._caller, self._keeper = client, caller, keeper
        self._ttl = ttl
        self._lease: AsyncLease | None = None
        self._block = BlockGuard()
        self._stopping = backend.Event()
        self._repeating: backend.Task | None = None

    async def __aenter__(self) -> Self:
        self._block.enter(
            f"the announcement object for {self.key!r} was already used: call kv.announce() again"
        )
        await self._announce()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Delete the key."""
        self._stopping.set()
        try:
            if self._repeating is not None:
                await self._repeating.stop()
            lease = self._put_in_place(None)
            if lease is not None:
                lease._off_over(self._lease_over)
                await _end(lease)
        except BaseException as replacement:
            pass_identity(error, replacement)
            raise

    async def _announce(self) -> None:
        lease = AsyncLease(self._caller, self._keeper, ttl_ms=as_ttl_ms(self._ttl))
        await lease.__aenter__()
        try:
            await self._write(lease)
        except BaseException:
            await _end(lease)
            raise
        self._put_in_place(lease)
        # The `with` block exited while this lease was being granted, so revoke the lease here.
        if self._stopping.is_set():
            await _end(lease)
        else:
            lease._on_over(self._lease_over)

    async def _write(self, lease: AsyncLease) -> None:
        if not await self._client.try_cas(self.key, self.value, expect_absent=True, lease=lease):
            _LOG.warning(
                "announced key %r already exists and will be overwritten. Either an earlier run "
                "of this program left it behind, or another process uses the same key. Give each "
                "running process its own key",
                self.key,
            )
            await self._client.put(self.key, self.value, lease=lease)

    def _put_in_place(self, lease: AsyncLease | None) -> AsyncLease | None:
        with self._caller.lock:
            before, self._lease = self._lease, lease
        return before

    def _lease_over(self) -> None:
        if not (self._stopping.is_set() or self._caller.is_closed):
            self._repeating = backend.Task(self._announce_again, "kvraft-announce")

    async def _announce_again(self) -> None:
        """Write the key again with a new lease, retrying until the write succeeds."""
        level = logging.WARNING  # Only the first failure is logged as a warning.
        while not self._stopping.is_set():
            try:
                await self._announce()
            except ClientClosed:
                return
            except KvraftError as failed:
                _LOG.log(
                    level,
                    "announced key %r expired with its lease and could not be written again: %s",
                    self.key,
                    failed,
                )
                level = logging.DEBUG
                await backend.wait(self._stopping, POLL_S)
            else:
                _LOG.warning(
                    "announced key %r was deleted when its lease expired, and was announced again "
                    "with a new lease",
                    self.key,
                )
                return


async def _end(lease: AsyncLease) -> None:
    await lease.__aexit__(None, None, None)


class AnnouncementMethods(KeyMethods):
    """Methods for keys that exist only while this process is running."""

    _keeper: LeaseKeeper

    def announce(self, key: Data, value: Data, *, ttl: float) -> AsyncAnnouncement:
        """Create a key that exists for the duration of a `with` block, for service discovery.

        If the key already exists, the client overwrites it and logs a warning. This can happen when
        a program restarts before its old key has expired.

        To change the value inside the block, write it with `keep_lease=True`. Otherwise the key
        outlives the block.

        Args:
            key: The key to write. Each running process needs its own key.
            value: The value to write.
            ttl: Maximum number of seconds for which the key outlives a process that has died.

        Returns:
            A context manager that writes the key on entry and deletes it on exit.
        """
        as_ttl_ms(ttl)
        encoded, content = as_key(key), as_bytes("value", value)
        return AsyncAnnouncement(
            self, self._caller, self._keeper, key=encoded, value=content, ttl=ttl
        )
