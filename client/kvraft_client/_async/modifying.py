"""Read-modify-write of a single key."""
# ruff: noqa: ASYNC109 - `timeout` spans all attempts and travels to the server

from collections.abc import Callable
from typing import Any

from kvraft.v1 import kv_pb2
from kvraft_client._async.caller import Caller
from kvraft_client._async.commit_lock import RESPONSE_S, CommitLock, LockLike
from kvraft_client._async.keys import KeyMethods, cas_result
from kvraft_client._async.locks import LockMethods
from kvraft_client._backends import aio as backend
from kvraft_client._policy.contention import KeyQueue, KeyQueues, Waiter, conflict_pause
from kvraft_client._policy.margins import Margins
from kvraft_client._results.keys import CasResult, Entry, ModifyResult
from kvraft_client._wire.fences import FenceLike
from kvraft_client._wire.requests import Data, as_bytes, as_key
from kvraft_client._wire.responses import standing
from kvraft_client._wire.rpc import COMPARE_AND_SET
from kvraft_client.errors import (
    Conflict,
    DeadlineExceeded,
    InvalidRequest,
    LockTimeout,
    Unreachable,
)

Change = Callable[[bytes | None], Data | None]
"""A function that maps the current value (None if absent) to the new value, or to None to leave the
key unchanged.
"""

ATTEMPTS_MAX = 100
"""Default for `max_attempts` in `modify`. High enough for many clients that race for one key."""
GUESSED_BYTES = 1 << 16
"""Largest value, in bytes, for which `modify` compares by value in its compare-and-set.

Larger values are compared by revision. The next revision cannot be predicted, so each write of a
large value must wait for the previous write to finish.
"""


class ModifyMethods(LockMethods, KeyMethods):
    """Read-modify-write of one key."""

    _lines: KeyQueues
    _margins: Margins

    async def modify(
        self,
        key: Data,
        fn: Change,
        *,
        lock: LockLike | None = None,
        max_attempts: int = ATTEMPTS_MAX,
        fence: FenceLike | None = None,
        timeout: float | None = None,
    ) -> ModifyResult:
        """Replace a key's value with `fn(value)`, and retry if another client writes the key first.

        The call is linearizable: a write, a decision to write nothing and an `Exception` from `fn`
        are all based on a value that the key held during the call.

        The key keeps its lease. Under contention, concurrent callers in this client queue up
        instead of racing. With `lock`, the callers of all processes do. For counters and similar
        changes, prefer `update`, which needs no retries.

        Args:
            key: The key to change.
            fn: An ordinary function that receives the current value as bytes, or None if the key is
                absent. It returns the new value, or None to write nothing. The function may run
                several times, also with a predicted value that turns out to be wrong, so it must
                have no side effects.
            lock: The name of an exclusive lock, several names, or a lock from `lock()` that is not
                acquired yet. The call acquires the lock, keeps it across all attempts, fences the
                write by it, and always releases it. `timeout` includes the wait for the lock. If a
                lock object has its own `wait`, that applies, and `timeout` starts at the grant.
                After a call has run out of time under a lock, this client's waits for that lock end
                earlier for a while, by at most half of `timeout`.
            max_attempts: Maximum number of times to call `fn`.
            fence: A lock that you hold, a `(name, token)` pair, or a list of these. Unless all of
                these locks are still held, the write raises `LockLost` and changes nothing.
            timeout: Time limit in seconds for all attempts together. Defaults to the client's
                `timeout`. No write starts after this limit, but the call waits up to 1 s longer for
                the response to its last write.

        Returns:
            The key's resulting entry, with counts of the attempts and conflicts.

        Raises:
            Conflict: All `max_attempts` attempts had a conflict. Nothing changed.
            DeadlineExceeded: The timeout expired before an attempt succeeded. Nothing changed.
            LockTimeout: `lock` was not acquired in time. Nothing changed.
            LockLost: A lock was lost before the write. Nothing changed.
            NotApplied: The request was rejected, or no node could serve it in time. Nothing
                changed.
            OutcomeUnknown: The request may have been applied. Call `outcome(error.identity)` to
                find out.
        """
        encoded = as_key(key)
        if not callable(fn):
            raise TypeError(
                "the second argument of modify must be a function, as in kv.modify(key, lambda "
                "old: new)"
            )
        if max_attempts < 1:
            raise InvalidRequest(f"max_attempts must be at least 1, not {max_attempts}")
        caller = self._caller
        options: dict[str, Any] = {
            "key": encoded,
            "change": fn,
            "limit_s": caller.limit_s(timeout),
            "max_attempts": max_attempts,
            "fence": fence,
        }
        call: Modification
        if lock is None:
            with caller.lock:
                call = Modification(self, caller, self._lines.enter(encoded), **options)
        else:
            commit_lock = CommitLock(self, lock, encoded)
            call = LockedModification(self, caller, commit_lock, self._margins, **options)
        try:
            return await call.run()
        finally:
            with caller.lock:
                if lock is None:
                    self._lines.leave(encoded)
                caller.metrics.conflicts += call.conflicts
                caller.metrics.waited_s += call.waited_s


class Modification:
    """One call of `modify`.

    In the key's queue, the function receives a predicted value. The compare-and-set verifies that
    prediction. If the function writes nothing or raises an exception, `_has_held` verifies it.
    """

    def __init__(
        self,
        client: KeyMethods,
        caller: Caller,
        queue: KeyQueue,
        *,
        key: bytes,
        change: Change,
        limit_s: float,
        max_attempts: int,
        fence: FenceLike | None,
    ) -> None:
        self._client, self._caller, self._queue = client, caller, queue
        self._key, self._change, self._fence = key, change, fence
        self._limit_s, self._max_attempts = limit_s, max_attempts
        self._deadline = caller.now() + limit_s
        self._number = queue.calls
        self._attempts = self.conflicts = 0
        self.waited_s = 0.0
        self._entry: Entry | None = None
        """The latest entry that the key is known to have had during this call."""
        self._is_fresh = False
        """Whether `_entry` has its value, and no pause has followed its arrival."""
        self._is_applied = False

    async def run(self) -> ModifyResult:
        """Make attempts until the key is written, or the function leaves it unchanged."""
        while not await (self._attempt_in_turn() if self._queue.queueing else self._attempt()):
            self._check_attempts()
            if self.conflicts > 1 and self._queue.window == 1:
                await self._back_off()
        return ModifyResult(
            self._entry, self._attempts, self.conflicts, self.waited_s, self._is_applied
        )

    async def _back_off(self) -> None:
        pause_s = min(conflict_pause(self.conflicts - 1, self._caller.uniform()), self._left_s())
        self.waited_s += pause_s
        self._is_fresh = False
        await backend.sleep(pause_s)

    async def _attempt(self) -> bool:
        """Make an attempt with a value from the store. Return False after a conflict."""
        if not self._is_fresh:
            await self._read()
        value = self._apply(self._value)
        return value is None or await self._swap(value, expect=self._entry)

    async def _attempt_in_turn(self) -> bool:
        """Wait in the key's queue, and make an attempt. Return False after a conflict.

        The next caller in the queue may start before this caller's write is acknowledged.
        """
        queue, turn = self._queue, backend.Event()
        waiter = Waiter(turn.set)
        try:
            with self._caller.lock:
                queue.enter(waiter)
                self._caller.metrics.queued += 1
            await self._wait(turn)
            if not queue.tail_known or len(queue.tail or b"") > GUESSED_BYTES:
                await self._refresh()
            if len(queue.tail or b"") > GUESSED_BYTES:
                queue.tail_known = False
                return await self._attempt()
            expected, value = await self._decide()
            if value is None:
                return True
            with self._caller.lock:
                epoch = queue.sends(value)
        finally:
            with self._caller.lock:
                queue.leave(waiter)
        return await self._swap_pipelined(expected, value, epoch)

    async def _decide(self) -> tuple[bytes | None, bytes | None]:
        """Call the function with the predicted value. Return its argument and its result."""
        predicted = self._queue.tail
        try:
            value = self._apply(predicted)
        except Exception:
            if await self._has_held(predicted):
                raise
        else:
            if value is not None or await self._has_held(predicted):
                return predicted, value
        self._check_attempts()
        return self._value, self._apply(self._value)

    async def _has_held(self, predicted: bytes | None) -> bool:
        """Return whether the key is known to have held a value during this call."""
        await self._refresh()
        return self._value == predicted

    async def _refresh(self) -> None:
        """Wait for the writes in flight, and replace the prediction by the key's actual value.

        One response serves all calls that started before its request was sent, so that callers
        that write nothing do not need a read each.
        """
        queue, drained = self._queue, backend.Event()
        with self._caller.lock:
            queue.when_drained(drained.set)
        await self._wait(drained)
        if queue.is_tail_observed(self._number):
            self._entry, self._is_fresh = queue.observed, True
            return
        calls = queue.calls
        await self._read()
        with self._caller.lock:
            queue.observe(self._entry, calls)
            queue.tail, queue.tail_known = self._value, True

    async def _swap_pipelined(self, expected: bytes | None, value: bytes, epoch: int) -> bool:
        queue, calls = self._queue, self._queue.calls
        try:
            await self._swap(value, expect_absent=expected is None, expect_value=expected)
        except BaseException:
            with self._caller.lock:
                queue.failed(epoch, known=False)
            raise
        with self._caller.lock:
            if self._is_fresh:
                queue.observe(self._entry, calls)
            if self._is_applied:
                queue.succeeded()
            else:
                queue.failed(epoch, known=self._is_fresh, value=self._value)
        return self._is_applied

    async def _swap(self, value: bytes, **expectation: Any) -> bool:
        swap = await self._send(value, max(self._left_s(), RESPONSE_S), **expectation)
        self.conflicts += not swap.swapped
        self._entry, self._is_applied = swap.entry, swap.swapped
        self._is_fresh = swap.entry is None or not swap.entry.value_omitted
        return swap.swapped

    async def _send(self, value: bytes, limit_s: float, **expectation: Any) -> CasResult:
        swap = await self._client.try_cas(
            self._key, value, keep_lease=True, fence=self._fence, timeout=limit_s, **expectation
        )
        with self._caller.lock:
            self._queue.attempted(conflict=not swap.swapped)
        return swap

    async def _read(self) -> None:
        left_s = self._left_s()
        try:
            self._entry = await self._client.get(self._key, timeout=left_s)
        except (DeadlineExceeded, Unreachable) as error:
            if left_s < RESPONSE_S and (self.conflicts or self.waited_s):
                raise self._timed_out() from error  # Contention has used up the read's time.
            raise
        self._is_fresh = True

    async def _wait(self, event: backend.Event) -> None:
        begun = self._caller.now()
        is_set = await backend.wait(event, self._deadline - begun)
        self.waited_s += self._caller.now() - begun
        if not is_set:
            raise DeadlineExceeded(
                f"could not modify {self._key!r}: timed out in the queue of callers that are "
                "waiting to modify the same key"
            )

    @property
    def _value(self) -> bytes | None:
        return None if self._entry is None else self._entry.value

    def _apply(self, old: bytes | None) -> bytes | None:
        self._attempts += 1
        value = self._change(old)
        return None if value is None else as_bytes("the return value of the modify function", value)

    def _check_attempts(self) -> None:
        if self._attempts >= self._max_attempts:
            raise Conflict(
                f"could not modify {self._key!r}: all {self._attempts} attempts had a conflict; "
                f"{standing(self._entry)}",
                current=self._entry,
            )

    def _left_s(self) -> float:
        left_s = self._deadline - self._caller.now()
        if left_s <= 0:
            raise self._timed_out()
        return left_s

    def _timed_out(self) -> DeadlineExceeded:
        return DeadlineExceeded(
            f"could not modify the contended key {self._key!r}: timed out before an attempt "
            "succeeded, so nothing was written"
        )


class LockedModification(Modification):
    """One call of `modify` with `lock=`. The lock's queue takes the place of the key's queue, so
    the function never receives a predicted value.
    """

    def __init__(
        self, client: KeyMethods, caller: Caller, lock: CommitLock, margins: Margins, **options: Any
    ) -> None:
        super().__init__(client, caller, KeyQueue(window_max=1), **options)
        self._lock, self._margins = lock, margins
        self._granted_at: float | None = None

    async def run(self) -> ModifyResult:
        """Acquire the lock, make the attempts, and release the lock."""
        if self._lock.has_own_wait:
            return await self._run_locked()
        caller, names, limit_s = self._caller, self._lock.names, self._limit_s
        with caller.lock:
            margin_s = self._margins.margin_s(names, limit_s, caller.now())
        self._lock.limit_wait(limit_s - margin_s)
        try:
            result = await self._run_locked()
        except (LockTimeout, DeadlineExceeded) as error:
            if self._granted_at is None:
                error.args = (f"{error}; {_not_written(margin_s)}",)
            elif isinstance(error, DeadlineExceeded):
                with caller.lock:
                    work_s = self._work_s(margin_s)
                    self._margins.ran_out(names, limit_s, caller.now(), work_s=work_s)
            raise
        if margin_s:
            with caller.lock:
                self._margins.finished(
                    names,
                    limit_s,
                    caller.now(),
                    work_s=self._work_s(margin_s),
                    waited_s=self.waited_s,
                )
        return result

    def _work_s(self, margin_s: float) -> float:
        """Return the time since the grant. If the grant arrived after the end of the wait, the
        margin must cover that delay too.
        """
        assert self._granted_at is not None, "the lock was acquired"
        return self._caller.now() - min(self._granted_at, self._deadline - margin_s)

    async def _run_locked(self) -> ModifyResult:
        begun = self._caller.now()
        async with self._lock:
            self._granted_at = self._caller.now()
            self.waited_s += self._granted_at - begun
            if self._lock.has_own_wait:
                self._deadline = self._granted_at + self._limit_s
            if granted := self._lock.take_entries():
                self._entry, self._is_fresh = granted.entries[self._key], True
            return await super().run()

    async def _send(self, value: bytes, limit_s: float, **expectation: Any) -> CasResult:
        request = kv_pb2.CompareAndSetRequest(key=self._key, value=value, keep_lease=True)
        if (entry := expectation["expect"]) is None:
            request.expect.absent = True
        else:  # The fence also ensures that the revision is from the present cluster.
            request.expect.mod_revision = entry.mod_revision
        send = self._lock.commit
        answer = await send(COMPARE_AND_SET, request, fence=self._fence, timeout=limit_s)
        return cas_result(answer.result, self._key, value)


def _not_written(margin_s: float) -> str:
    if not margin_s:
        return "nothing was written"
    return (
        f"nothing was written. The call reserved {margin_s:.3g} s of its timeout for the change, "
        "because an earlier call ran out of time under this lock"
    )
