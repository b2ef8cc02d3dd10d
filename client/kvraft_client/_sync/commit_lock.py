# Generated from _async/commit_lock.py by scripts/generate_sync_client.py: do not edit.
"""The lock of a call with `lock=`. Its grant carries the first read, and the commit releases it.

Both are only shortcuts, which a lagging node does not take. The call then reads the keys,
or releases the lock, with a request of its own. Safety rests on the commit's fence and condition.
"""

from collections.abc import Iterable
from itertools import accumulate
from math import inf
from types import TracebackType
from typing import Any, NamedTuple, Self

from kvraft.v1 import kv_pb2, lock_pb2
from kvraft_client._arguments.conversions import plain_bytes
from kvraft_client._sync.caller import Answered
from kvraft_client._sync.lock_hold import LockHold
from kvraft_client._sync.locks import Lock, LockMethods, Names
from kvraft_client._policy.holds import Event
from kvraft_client._results.keys import Entry
from kvraft_client._wire.fences import FenceLike, is_fence, with_fence
from kvraft_client._wire.interruptions import note_identity
from kvraft_client._wire.requests import Data, NotGiven, as_key
from kvraft_client._wire.responses import optional_entry
from kvraft_client._wire.rpc import Method
from kvraft_client.errors import NotApplied

LockLike = Names | Lock
"""The type of the `lock=` argument: a name, several names, or a lock that is not acquired yet."""
Keys = Data | Iterable[Data]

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


def grant_reads(keys: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return as many of the keys as a grant can carry."""
    reads = tuple(dict.fromkeys(keys))[:GRANT_KEYS]
    return reads[: sum(size <= GRANT_KEY_BYTES for size in accumulate(map(len, reads)))]


def granted_entries(
    reads: tuple[bytes, ...], grant: lock_pb2.AcquireResponse
) -> GrantedEntries | None:
    """Return the entries of the keys that a lock request has asked for, if its grant has them."""
    if not grant.granted.results:
        return None
    entries = [optional_entry(each, grant.header.cluster_id) for each in grant.granted.results]
    return GrantedEntries(dict(zip(reads, entries, strict=True)), grant.header)


class CommitLock:
    """A context manager that holds a lock from the start of a call until its commit."""

    def __init__(
        self, client: LockMethods, lock: LockLike, read: Keys, timeout: float | None = None
    ) -> None:
        """Check the arguments. A lock that is given by name waits as with `kv.lock`."""
        self._caller, self._mutations = client._caller, client._mutations  # noqa: SLF001 - same package
        is_one = plain_bytes(read) is not None or not isinstance(read, Iterable)
        keys: Any = [read] if is_one else read
        self._reads = grant_reads(map(as_key, keys))
        if isinstance(lock, Lock):
            self._lock = lock
        elif is_fence(lock):
            raise TypeError(
                "lock must be a lock's name, or a new lock from this client's lock(), not "
                f"{type(lock).__name__}: pass something that you already hold as fence="
            )
        else:
            self._lock = client.lock(lock, wait=None if timeout is None else inf, timeout=timeout)
        self._lock._dedicate(self._caller)
        self.names, self.has_own_wait = self._lock.names, self._lock._options.has_own_wait
        self._sent: kv_pb2.TxnRequest | kv_pb2.CompareAndSetRequest | None = None
        """The commit, unless it is known to have changed nothing."""

    def limit_wait(self, wait_s: float) -> None:
        """Replace the lock's `wait`."""
        options = self._lock._options
        patience_s = min(RESPONSE_S, options.patience_s)
        self._lock._set_options(options._replace(wait_s=wait_s, patience_s=patience_s))

    @property
    def _hold(self) -> LockHold:
        assert self._lock._current_hold is not None, "the lock was acquired"
        return self._lock._current_hold

    def __enter__(self) -> Self:
        lock = self._lock
        lock._dedicate(self._caller)  # The program may have acquired the lock object meanwhile.
        lock._set_options(lock._options._replace(reads=self._reads))
        lock.__enter__()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self._lock.__exit__(kind, error, trace)
        except BaseException as interruption:
            self._note_commit(interruption)
            raise
        if error is not None:
            self._note_commit(error)

    def _note_commit(self, error: BaseException) -> None:
        """Without a request ID, an interruption would mean that the write was never sent."""
        if self._sent is not None:
            note_identity(error, self._mutations.identity_of(self._sent))

    def take_entries(self) -> GrantedEntries | None:
        """Return the entries of the grant, if it has any. They serve only the first attempt."""
        reads, self._reads = self._reads, ()
        return granted_entries(reads, self._hold.request.response) if reads else None

    def commit[
        Commit: (kv_pb2.TxnRequest, kv_pb2.CompareAndSetRequest),
        Committed: (kv_pb2.TxnResponse, kv_pb2.CompareAndSetResponse),
    ](
        self,
        method: Method[Commit, Committed],
        request: Commit,
        *,
        fence: FenceLike | NotGiven,
        **options: Any,
    ) -> Answered[Committed]:
        """Send a write under the lock, as `Mutations.send` does. A write that succeeds ends the
        hold. After any other outcome, the lock is kept for a retry or for the end of the block.
        """
        lock, hold = self._lock, self._hold
        fence = with_fence(lock, fence)
        request.release.lock, request.release.end_lease = self.names[0], hold.options.lease is None
        hold.on(Event.SEND_COMMIT)
        self._sent = request
        try:
            answer = self._mutations.send(method, request, fence=fence, **options)
        except NotApplied:
            self._rejected()
            raise
        if answer.result.succeeded:
            hold.on(Event.APPLY_AND_FREE if answer.result.released else Event.APPLY_COMMIT)
        else:
            self._rejected()
        return answer

    def _rejected(self) -> None:
        self._sent = None
        self._hold.on(Event.REJECT_COMMIT)
