"""Announcements: keys that exist only while the process that wrote them is running."""

import logging
from contextlib import closing, suppress
from datetime import timedelta
from types import TracebackType
from typing import Self

from kvraft.v1 import kv_pb2
from kvraft_client._async.keys import KeyMethods
from kvraft_client._async.leases import POLL_S, AsyncLease, LeaseKeeper
from kvraft_client._async.watching import AsyncWatch, WatchMethods
from kvraft_client._backends import aio as backend
from kvraft_client._process.pickling import ProcessLocal
from kvraft_client._process.reentry import BlockGuard
from kvraft_client._results.keys import Entry
from kvraft_client._wire.interruptions import pass_identity
from kvraft_client._wire.requests import Data, as_bytes, as_key, as_ttl_ms
from kvraft_client._wire.responses import optional_entry
from kvraft_client._wire.rpc import GET
from kvraft_client.errors import ClientClosed, Compacted, KvraftError, LeaseLost, LeaseNotFound
lazy from kvraft_client._results.events import Event
lazy from kvraft_client.conditions import lease_id

_LOG = logging.getLogger("kvraft_client")


class AsyncAnnouncement(ProcessLocal):
    """A key that exists for the duration of a `with` block. Returned by `kv.announce()`.

    The key is deleted at the end of the block, or `ttl` seconds after the process dies. The client
    watches the key, and writes it again with its latest value if it expires or is deleted. It
    leaves the key alone while another lease holds it. An announcement can be entered only once.

    Attributes:
        key: The announced key.
        value: The latest value that the key has had without another lease.
    """

    _instead_of_pickling = "Pass announcement.key instead, which other processes can read or watch"

    def __init__(
        self, client: AnnouncementMethods, *, key: bytes, value: bytes, ttl_ms: int
    ) -> None:
        self.key, self.value = key, value
        self._client, self._ttl_ms = client, ttl_ms
        self._caller, self._keeper = client._caller, client._keeper  # noqa: SLF001 - same module
        self._lease: AsyncLease | None = None
        self._own_ids: set[int | None] = {0}
        """The IDs of this announcement's leases, and 0 for a key without a lease."""
        self._entry: Entry | None = None
        self._revision: int | None = None
        """The revision at which the key had `_entry`, or None if the key must be read again."""
        self._cluster_id = 0
        """The ID of the cluster that `_revision` and `_own_ids` refer to."""
        self._block = BlockGuard()
        self._stopping = backend.Event()
        self._keeping: backend.Task | None = None
        self._watch: AsyncWatch | None = None

    async def __aenter__(self) -> Self:
        self._block.enter(
            f"the announcement object for {self.key!r} was already used: call kv.announce() again"
        )
        try:
            self._entry = await self._write(await self._live_lease())
            self._revision, self._cluster_id = self._entry.mod_revision, self._entry.cluster_id
            with self._caller.channels.strays.adding():
                self._keeping = backend.Task(self._keep, "kvraft-announce")
        except BaseException:
            await self._end_lease()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Delete the key, unless another lease holds it."""
        self._stopping.set()
        try:
            try:
                self._interrupt()
                if self._keeping is not None:
                    await self._keeping.stop()
                with suppress(KvraftError):  # Usually, the key has its lease.
                    await self._keeper.cleanup.attempt(self._delete_detached)
            finally:
                await self._end_lease()
        except BaseException as replacement:
            pass_identity(error, replacement)
            raise

    async def _delete_detached(self, limit_s: float) -> None:
        """Delete the key if the end of the lease would not, as after a recent plain `put`."""
        await self._client.delete(self.key, when=lease_id(self.key) == 0, timeout=limit_s)

    async def _write(self, lease: AsyncLease) -> Entry:
        created = await self._client.try_cas(self.key, self.value, expect_absent=True, lease=lease)
        if created and created.entry is not None:
            return created.entry
        _LOG.warning(
            "announced key %r already exists and will be overwritten. Either an earlier run "
            "of this program left it behind, or another process uses the same key. Give each "
            "running process its own key",
            self.key,
        )
        return await self._client.put(self.key, self.value, lease=lease)

    async def _live_lease(self) -> AsyncLease:
        """Return the announcement's lease, which is a new one after a loss."""
        if not self._lease:
            lease = AsyncLease(self._caller, self._keeper, ttl_ms=self._ttl_ms)
            await lease.__aenter__()
            # Revoking a lost lease could delete the key before it has moved to the new lease.
            self._lease = lease
            self._own_ids.add(lease.granted_id)
            lease._on_over(self._interrupt)
        return self._lease

    async def _end_lease(self) -> None:
        lease, self._lease = self._lease, None
        if lease is not None:
            lease._off_over(self._interrupt)
            await lease.__aexit__(None, None, None)

    def _interrupt(self) -> None:
        """End the wait for the key's next change, because the lease or the block has ended."""
        if (watch := self._watch) is not None:
            watch.close()

    async def _keep(self) -> None:
        """Keep the key right until the block ends or the client is closed."""
        level = logging.WARNING  # Only the first of several failures is logged as a warning.
        while not (self._stopping.is_set() or self._caller.is_closed):
            try:
                await self._follow()
            except ClientClosed:
                return
            except Compacted:
                self._revision = None
            except LeaseLost, LeaseNotFound:
                continue
            except KvraftError as failed:
                _LOG.log(level, "announced key %r could not be written again: %s", self.key, failed)
                level = logging.DEBUG
                await backend.wait(self._stopping, POLL_S)
            else:
                level = logging.WARNING

    async def _follow(self) -> None:
        """Repair the key now and after each change, until `_interrupt` is called."""
        if (revision := self._revision) is None:
            read = await self._caller.call(GET, kv_pb2.GetRequest(key=self.key), timeout=None)
            revision, cluster_id = read.result.header.revision, read.result.header.cluster_id
            if cluster_id != self._cluster_id:  # A recreated cluster reuses lease IDs.
                await self._end_lease()
                self._cluster_id, self._own_ids = cluster_id, {0}
            self._note(optional_entry(read.result), revision)
        with closing(self._client.watch(self.key, start_revision=revision + 1)) as watch:
            watch._cluster_id = self._cluster_id  # noqa: SLF001 - same package
            self._watch = watch
            if self._stopping.is_set():
                return
            await self._repair()
            async for first in watch:
                event: Event | None = first
                while event is not None:  # A later event may have a newer value.
                    self._note(event.entry if event.type == "put" else None, event.revision)
                    event = await watch.next(0)
                if not self._stopping.is_set():
                    await self._repair()

    def _note(self, entry: Entry | None, revision: int) -> None:
        self._entry, self._revision = entry, revision
        if entry is not None and entry.lease_id in self._own_ids:
            self.value = entry.value

    async def _repair(self) -> None:
        """Attach the key to a live lease. After a conflict, the watch delivers the newer entry."""
        entry = self._entry
        if entry is not None and entry.lease_id not in self._own_ids:
            return
        lease = await self._live_lease()
        if entry is not None and entry.lease_id == lease.granted_id:
            return
        written = await self._client.try_cas(self.key, self.value, expect=entry, lease=lease)
        if written and (entry is None or entry.lease_id):
            _LOG.warning(
                "announced key %r was deleted or has lost its lease, and was announced again",
                self.key,
            )


class AnnouncementMethods(KeyMethods, WatchMethods):
    """Methods for keys that exist only while this process is running."""

    _keeper: LeaseKeeper

    def announce(self, key: Data, value: Data, *, ttl: float | timedelta) -> AsyncAnnouncement:
        """Create a key that exists for the duration of a `with` block, for service discovery.

        If the key already exists, the client overwrites it and logs a warning. This can happen when
        a program restarts before its old key has expired.

        To change the value inside the block, write it with `keep_lease=True`. After a write that
        detaches the key, the client attaches it again. It needs the right to read the key.

        Args:
            key: The key to write. Each running process needs its own key.
            value: The value to write.
            ttl: Maximum number of seconds for which the key outlives a process that has died.

        Returns:
            A context manager that writes the key on entry and deletes it on exit.
        """
        ttl_ms, encoded, content = as_ttl_ms(ttl), as_key(key), as_bytes("value", value)
        return AsyncAnnouncement(self, key=encoded, value=content, ttl_ms=ttl_ms)
