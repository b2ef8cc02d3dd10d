"""The lock of a call with `lock=`. Its grant carries the first read, and the commit releases it.

Both are only shortcuts, which an older or lagging node does not take. The call then reads the keys,
or releases the lock, with a request of its own. Safety rests on the commit's fence and condition.
"""

from collections.abc import Iterable
from itertools import accumulate
from math import inf
from types import TracebackType
from typing import Any, NamedTuple, Self, TypeVar

from kvraft.v1 import kv_pb2
from kvraft_client._arguments.conversions import plain_bytes
from kvraft_client._arguments.misuse import warn
from kvraft_client._async.caller import Answered
from kvraft_client._async.locks import AsyncLock, LockMethods, Names
from kvraft_client._results.keys import Entry
from kvraft_client._wire.fences import FenceLike, fences_of, is_fence, with_fence
from kvraft_client._wire.requests import Data, as_key, identity_from, note_cancelled
from kvraft_client._wire.responses import optional_entry
from kvraft_client._wire.rpc import Method
from kvraft_client.errors import NotApplied

LockLike = Names | AsyncLock
"""The type of the `lock=` argument: a name, several names, or a lock that is not acquired yet."""
Keys = Data | Iterable[Data]
Commit = TypeVar("Commit", kv_pb2.TxnRequest, kv_pb2.CompareAndSetRequest)
Committed = TypeVar("Committed", kv_pb2.TxnResponse, kv_pb2.CompareAndSetResponse)

GRANT_KEYS, GRANT_KEY_BYTES = 64, 8 << 10
"""Limits on the keys whose entries a lock request may ask for. Further keys are read as usual."""
RESPONSE_S = 1.0
"""Seconds within which a healthy cluster responds. A call with a deadline waits this much longer
for the response to its last request, whose outcome would otherwise be unknown.
"""


class GrantedEntries(NamedTuple):
    """The entries that a grant has carried, and the header that names their revision."""

    entries: dict[bytes, Entry | None]
    header: kv_pb2.ResponseHeader


class CommitLock:
    """A context manager that holds a lock from the start of a call until its commit."""

    def __init__(
        self, client: LockMethods, lock: LockLike, read: Keys, timeout: float | None = None
    ) -> None:
        """Check the arguments. A lock that is given by name waits as with `kv.lock`."""
        self._caller, self._mutations = client._caller, client._mutations  # noqa: SLF001 - same package
        is_one = plain_bytes(read) is not None or not isinstance(read, Iterable)
        keys: Any = [read] if is_one else read
        reads = tuple(dict.fromkeys(map(as_key, keys)))[:GRANT_KEYS]
        self._reads = reads[: sum(size <= GRANT_KEY_BYTES for size in accumulate(map(len, reads)))]
        if isinstance(lock, AsyncLock):
            self._lock = lock
        elif is_fence(lock):
            raise TypeError(
                "lock must be a lock's name, or a new lock from this client's lock(), not "
                f"{type(lock).__name__}: pass something that you already hold as fence="
            )
        else:
            self._lock = client.lock(lock, wait=None if timeout is None else inf, timeout=timeout)
        self._lock.dedicate(self._caller)
        self._wait_s: float | None = None
        self._applied: kv_pb2.Identity | None = None
        """The request ID of the commit, once that has been applied."""

    def limit_wait(self, wait_s: float) -> bool:
        """Limit the wait for the lock. Return False instead if the lock has its own `wait`."""
        if not self._lock.has_own_wait:
            self._wait_s = wait_s
        return not self._lock.has_own_wait

    async def __aenter__(self) -> Self:
        lock = self._lock
        lock.dedicate(self._caller)  # The program may have acquired the lock object meanwhile.
        lock.prepare(self._reads, self._wait_s, RESPONSE_S)
        await lock.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            await self._lock.__aexit__(kind, error, trace)
        except BaseException as interruption:
            # Without a request ID, a cancellation would mean that the write was never sent.
            if self._applied is not None and (identity := identity_from(self._applied)):
                note_cancelled(interruption, identity)
            raise

    def take_entries(self) -> GrantedEntries | None:
        """Return the entries of the grant, if it has any. They serve only the first attempt."""
        reads, self._reads = self._reads, ()
        if not reads or not (grant := self._lock.grant).granted.results:
            return None
        entries = [optional_entry(each, grant.header.cluster_id) for each in grant.granted.results]
        return GrantedEntries(dict(zip(reads, entries, strict=True)), grant.header)

    async def commit(
        self,
        method: Method[Commit, Committed],
        request: Commit,
        *,
        fence: FenceLike | None,
        **options: Any,
    ) -> Answered[Committed]:
        """Send a write under the lock, as `Mutations.send` does. A write that succeeds ends the
        hold. After any other outcome, the lock is kept for a retry or for the end of the block.
        """
        lock = self._lock
        if fence is not None and not fences_of(fence):
            warn("fence= is empty, so only lock= protects this write: pass a lock that you hold")
        fence = with_fence(lock, fence)
        request.release.CopyFrom(lock.commit_started())
        try:
            answer = await self._mutations.send(method, request, fence=fence, **options)
        except NotApplied:
            lock.commit_failed()
            raise
        if answer.result.succeeded:
            self._applied = request.identity
            lock.commit_applied(released=answer.result.released)
        else:
            lock.commit_failed()
        return answer
