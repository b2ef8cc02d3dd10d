"""Read-modify-write of a single key."""
# ruff: noqa: ASYNC109 - `timeout` spans all attempts and travels to the server

from collections.abc import Callable
from typing import Any

from kvraft.v1 import kv_pb2, lock_pb2
from kvraft_client._async.caller import Caller
from kvraft_client._async.keys import KeyMethods, cas_result
from kvraft_client._async.locks import LockMethods
from kvraft_client._async.turns import TurnTaker
from kvraft_client._backends import aio as backend
from kvraft_client._policy.contention import REMEDY, KeyQueue, KeyQueues, Waiter, conflict_pause
from kvraft_client._policy.margins import Margins, TimeLimit
from kvraft_client._policy.turns import CROWD, TURN_S, Turn, rival_pause_s, turn_wait_s
from kvraft_client._results.keys import Entry
from kvraft_client._wire.fences import FenceLike, check_fence_given
from kvraft_client._wire.requests import ECHO_BYTES, NOT_GIVEN, Data, NotGiven, as_bytes, as_key
from kvraft_client._wire.responses import optional_entry
from kvraft_client._wire.rpc import COMPARE_AND_SET
from kvraft_client.errors import (
    Conflict,
    DeadlineExceeded,
    InvalidRequest,
    LockTimeout,
    Unreachable,
)
lazy from kvraft_client._async.commit_lock import RESPONSE_S, CommitLock, LockLike
lazy from kvraft_client._async.lock_wait import LockWait
lazy from kvraft_client._results.writes import CasResult, ModifyResult
lazy from kvraft_client._wire.quoting import current_value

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
_ABSENT = kv_pb2.Expect(absent=True)


class ModifyMethods(LockMethods, KeyMethods):
    """Read-modify-write of one key."""

    _lines: KeyQueues
    _key_margins: Margins
    _lock_margins: Margins
    _turns: TurnTaker | None

    async def modify(
        self,
        key: Data,
        fn: Change,
        *,
        lock: LockLike | None = None,
        max_attempts: int = ATTEMPTS_MAX,
        fence: FenceLike | NotGiven = NOT_GIVEN,
        timeout: float | None = None,
    ) -> ModifyResult:
        """Replace a key's value with `fn(value)`, and retry if another client writes the key first.

        The call is linearizable: a write, a decision to write nothing and an `Exception` from `fn`
        are all based on a value that the key held during the call.

        The key keeps its lease. Under contention, the callers in this client queue up instead of
        racing, and the clients take turns of at most a second. For counters and similar changes,
        prefer `update`, which needs no retries.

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
            max_attempts: Maximum number of times to call `fn`.
            fence: A lock that you hold, a `(name, token)` pair, or a list of these. Unless all of
                these locks are still held, the write raises `LockLost` and changes nothing.
            timeout: Time limit in seconds for all attempts together. Defaults to the client's
                `timeout`. No write starts after this limit, but the call waits up to 1 s longer for
                the response to its last write. After a call has run out of time at the head of a
                queue, this client's waits for the same key or lock end earlier for a while, by at
                most half of `timeout`.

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
        check_fence_given(fence)
        caller, timeout_s = self._caller, self._caller.limit_s(timeout)
        options: dict[str, Any] = {
            "key": encoded,
            "change": fn,
            "max_attempts": max_attempts,
            "fence": fence,
        }
        call: Modification
        if lock is None:
            limit = TimeLimit(self._key_margins, (encoded,), timeout_s, caller.now())
            with caller.lock:
                queue = self._lines.enter(encoded)
                call = Modification(self, caller, queue, limit, turns=self._turns, **options)
        else:
            commit_lock = CommitLock(self, lock, encoded)
            limit = TimeLimit(self._lock_margins, commit_lock.names, timeout_s, caller.now())
            call = LockedModification(self, caller, commit_lock, limit, **options)
        try:
            return await call.run()
        finally:
            with caller.lock:
                if lock is None:
                    self._lines.leave(encoded)
                caller.metrics.conflicts += call.conflicts
                caller.metrics.waited_s += call.waited_s
            call.end_idle_turn()


class Modification:
    """One call of `modify`.

    In the key's queue, the function receives a predicted value. The compare-and-set verifies that
    prediction. If the function writes nothing or raises an exception, `_has_held` verifies it.

    On a hot key, the head of that queue takes a turn among the clients, which the callers behind it
    share. The turn's last write passes it on.
    """

    _turn: Turn | None = None
    """The turn in which the current attempt runs."""
    _ends_turn = False
    """Whether the current attempt's write is the last of its turn."""
    _epoch: int | None = None
    """The queue's epoch when the current attempt's write was sent, or None if that write races."""

    def __init__(
        self,
        client: KeyMethods,
        caller: Caller,
        queue: KeyQueue,
        limit: TimeLimit,
        *,
        key: bytes,
        change: Change,
        max_attempts: int,
        fence: FenceLike | NotGiven,
        turns: TurnTaker | None = None,
    ) -> None:
        self._client, self._caller, self._queue, self._turns = client, caller, queue, turns
        self._key, self._change, self._fence = key, change, fence
        self._limit, self._max_attempts = limit, max_attempts
        self._number = queue.calls
        self._attempts = self.conflicts = 0
        self.waited_s = self._function_s = 0.0
        self._entry: Entry | None = None
        """The latest entry that the key is known to have had during this call."""
        self._is_fresh = False
        """Whether `_entry` has its value, and no pause has followed its arrival."""
        self._is_applied = False

    async def run(self) -> ModifyResult:
        """Make attempts until the key is written, or the function leaves it unchanged."""
        try:
            await self._run()
        except DeadlineExceeded:
            with self._caller.lock:
                self._limit.ran_out(self._caller.now())
            raise
        if self._limit.margin_s:
            with self._caller.lock:
                self._limit.finished(self._caller.now(), waited_s=self.waited_s)
        return ModifyResult(
            self._entry, self._attempts, self.conflicts, self.waited_s, self._is_applied
        )

    async def _run(self) -> None:
        queue = self._queue
        while not await (
            self._attempt_queued() if queue.queueing or self._is_hot() else self._race()
        ):
            self._check_attempts()
            if self.conflicts > 1 and queue.window == 1:
                await self._back_off()

    async def _back_off(self) -> None:
        """Pause after repeated conflicts, but never in a turn, for which other clients wait."""
        if (turn := self._queue.turn) is not None:
            if turn.is_usable(self._caller.now()):
                return
            self._end_turn(turn)
        pause_s = min(conflict_pause(self.conflicts - 1, self._caller.uniform()), self._left_s())
        self.waited_s += pause_s
        self._is_fresh = False
        await backend.sleep(pause_s)

    async def _race(self) -> bool:
        """Make an attempt beside the other callers, unless the queue starts during the read."""
        if not self._is_fresh:
            await self._read()
        with self._caller.lock:
            may_race = self._queue.may_race()
        return await (self._attempt() if may_race else self._attempt_queued())

    async def _attempt(self) -> bool:
        """Make an attempt with a value from the store. Return False after a conflict."""
        if not self._is_fresh:
            await self._read()
        if (value := self._apply(self._value)) is None:
            return True
        limit_s = self._write_limit_s()
        with self._caller.lock:
            self._queue.racing += 1
            self._plan_write()
        try:
            entry = self._entry
            expect = _ABSENT if entry is None else kv_pb2.Expect(mod_revision=entry.mod_revision)
            return await self._swap(value, limit_s, expect, entry)
        finally:
            with self._caller.lock:
                self._queue.racing -= 1

    async def _attempt_queued(self) -> bool:
        """Wait in the key's queue, and make an attempt. Return False after a conflict.

        The next caller in the queue may start before this caller's write is acknowledged.
        """
        queue, limit, at_head = self._queue, self._limit, backend.Event()
        waiter, self._turn = Waiter(at_head.set), None
        try:
            with self._caller.lock:
                queue.queueing = True
                limit.enter_queue(self._caller.now())
                queue.enter(waiter)
                self._caller.metrics.queued += 1
            limit.take_turn(await self._reach_head(at_head))
            if queue.turn is not None or self._is_hot():
                await self._enter_turn()
            if not queue.tail_known or len(queue.tail or b"") > GUESSED_BYTES:
                await self._refresh()
            if len(queue.tail or b"") > GUESSED_BYTES:
                queue.tail_known = False
                return await self._attempt()
            expected, value = await self._decide()
            if value is None:
                return True
            limit_s = self._write_limit_s()
            with self._caller.lock:
                epoch = queue.sends(value, self._function_s)
                self._plan_write()
        finally:
            with self._caller.lock:
                queue.leave(waiter)
        return await self._swap_pipelined(expected, value, epoch, limit_s)

    async def _reach_head(self, at_head: backend.Event) -> float:
        """Wait for the callers ahead, and return the time. They may have longer timeouts, so after
        half of its own time, this call stops them from waiting for a turn.
        """
        queue, margin_s = self._queue, self._limit.margin_s
        if at_head.is_set() or not self._is_hot():
            return await self._wait(at_head, margin_s)
        begun = self._caller.now()
        is_at_head = await backend.wait(at_head, (self._limit.deadline - margin_s - begun) / 2)
        self.waited_s += (ended := self._caller.now()) - begun
        if is_at_head:
            return ended
        try:
            with self._caller.lock:
                queue.hurried += 1
            if (stop_waiting := queue.stop_waiting) is not None:
                stop_waiting()
            return await self._wait(at_head, margin_s)
        finally:
            with self._caller.lock:
                queue.hurried -= 1

    # -- Turns

    def _is_hot(self) -> bool:
        if self._turns is None or not self._turns.hot.until:
            return False
        with self._caller.lock:
            return self._turns.hot.is_hot(self._key, self._caller.now())

    async def _enter_turn(self) -> None:
        """At the head of the queue, join the client's turn, or else wait for a new one."""
        if self._join_turn():
            return
        await self._drain()  # If the turn's last write fails, the turn goes on.
        if self._join_turn():
            return
        if self._queue.turn is not None:
            self._end_turn(self._queue.turn)
        self._queue.turn = None
        if self._turns is not None and self._is_hot():
            await self._take_turn(self._turns)

    def _join_turn(self) -> bool:
        with self._caller.lock:
            turn = self._queue.turn
            self._turn = turn if turn is not None and turn.admit(self._caller.now()) else None
        return self._turn is not None

    async def _take_turn(self, turns: TurnTaker) -> None:
        caller, queue, begun = self._caller, self._queue, self._caller.now()
        wait, calls = LockWait(caller, (self._key,), is_endless=False), queue.calls
        left_s = self._limit.deadline - begun
        wait_s = turn_wait_s(left_s, self._function_s, turns.attempt_s)
        queue.stop_waiting = wait.withdraw
        try:
            request = None
            if wait_s > 0 and not queue.hurried:
                request = await turns.take(self._key, (self._key,), wait_s, left_s, wait)
        finally:
            queue.stop_waiting = None
        granted = request if request is not None and request.policy.is_held else None
        was_queued = request is not None and request.policy.was_queued
        with caller.lock:
            now, queue.tail_known = caller.now(), False
            key, heats = b"", False
            if granted is not None:
                others = granted.policy.ahead + queue.waiting
                is_useful = others >= CROWD or turns.function_s >= turns.attempt_s / 2
                key = granted.key
                heats = turns.hot.granted(self._key, is_useful=is_useful) and was_queued
            queue.turn = Turn(now, queue.waiting + 1, key, heats=heats)
            if was_queued:  # Otherwise, a timeout would blame contention for an outage.
                self.waited_s += now - begun
        self._join_turn()
        if granted is not None:
            await self._start_turn(granted.response, calls, turns.attempt_s)
        self._limit.take_turn(caller.now())

    async def _start_turn(
        self, response: lock_pb2.AcquireResponse, calls: int, attempt_s: float
    ) -> None:
        """Adopt the value that a grant carries, unless a pause for another writer outdates it."""
        caller, queue, grant = self._caller, self._queue, response.granted
        if grant.has_rival and (pause_s := rival_pause_s(attempt_s, caller.uniform())):
            pause_s = min(pause_s, self._left_s() / 8)
            self.waited_s += pause_s
            await backend.sleep(pause_s)
        elif grant.results:
            self._entry = optional_entry(grant.results[0], response.header.cluster_id)
            with caller.lock:
                queue.observe(self._entry, calls)
                queue.tail, queue.tail_known = self._value, True

    def _plan_write(self) -> None:
        """Note the next write's epoch, and whether it ends its turn, under the client's lock."""
        self._epoch = None if self._limit.turn_at is None else self._queue.epoch
        if self._turn is not None:
            has_waiters = self._queue.waiting > 0
            self._ends_turn = self._turn.is_last_write(self._caller.now(), has_waiters=has_waiters)

    def _learn(
        self, turns: TurnTaker, response: kv_pb2.CompareAndSetResponse, sent_at: float
    ) -> None:
        """Update the turn and the hot keys after a write, under the client's lock."""
        queue, turn, now = self._queue, self._turn, self._caller.now()
        if response.succeeded:
            queue.losses = 0
        elif self._epoch == queue.epoch or queue.users == 1:
            queue.losses += 1
        is_hot = (queue.losses and turns.hot.is_contended(queue.losses)) or (
            response.turn_taken and turns.hot.joins(self._caller.uniform())
        )
        if turn is not None or not response.succeeded:
            turns.function_s, turns.attempt_s = self._function_s, self._function_s + now - sent_at
        if turn is not None and not response.succeeded:
            turn.failed()
        elif turn is not None:
            is_hot = is_hot or turn.heats
            if response.released:
                turn.end(now)
        if is_hot:
            turns.hot.note_contention(self._key, now)

    def end_idle_turn(self) -> None:
        """Release the client's turn if no other caller is going to use it."""
        if (turn := self._queue.turn) is not None and self._queue.is_idle:
            self._end_turn(turn)

    def _end_turn(self, turn: Turn) -> None:
        with self._caller.lock:
            is_held = turn.end(self._caller.now())
        if is_held and self._turns is not None:
            self._turns.release(turn.key)

    # -- Attempts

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
        queue = self._queue
        await self._drain()
        if queue.is_tail_observed(self._number):
            self._entry, self._is_fresh = queue.observed, True
            return
        calls = queue.calls
        await self._read()
        with self._caller.lock:
            queue.observe(self._entry, calls)
            queue.tail, queue.tail_known = self._value, True

    async def _drain(self) -> None:
        drained = backend.Event()
        with self._caller.lock:
            self._queue.when_drained(drained.set)
        await self._wait(drained)

    async def _swap_pipelined(
        self, expected: bytes | None, value: bytes, epoch: int, limit_s: float
    ) -> bool:
        queue, calls = self._queue, self._queue.calls
        try:
            await self._swap(
                value, limit_s, _ABSENT if expected is None else kv_pb2.Expect(value=expected)
            )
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

    async def _swap(
        self, value: bytes, limit_s: float, expect: kv_pb2.Expect, read: Entry | None = None
    ) -> bool:
        """Send the write. `read` is the entry whose revision `expect` names, if any."""
        request = kv_pb2.CompareAndSetRequest(
            key=self._key, value=value, expect=expect, keep_lease=True
        )
        swap = await self._send(request, value, limit_s, read)
        self.conflicts += not swap.swapped
        self._entry, self._is_applied = swap.entry, swap.swapped
        self._is_fresh = swap.entry is None or not swap.entry.value_omitted
        return swap.swapped

    async def _send(
        self, request: kv_pb2.CompareAndSetRequest, value: bytes, limit_s: float, read: Entry | None
    ) -> CasResult:
        turns, turn, sent_at = self._turns, self._turn, self._caller.now()
        if turn is not None and turn.key:
            if self._ends_turn:
                request.turn = turn.key
        elif turns is not None:
            request.turn = b""  # A client that always wins would not notice that others wait.
        if len(value) > ECHO_BYTES:
            request.omit_value = True
        response = (
            await self._client._compared(request, read, None, fence=self._fence, timeout=limit_s)  # noqa: SLF001 - same package
        ).result
        with self._caller.lock:
            if turns is not None:
                self._learn(turns, response, sent_at)
            self._queue.attempted(conflict=not response.succeeded, earlier=self.conflicts)
        swap = cas_result(response, self._key, value)
        if not swap.swapped and swap.entry is not None and swap.entry.value_omitted:
            entry = await self._client._read_again(self._key, response.header, limit_s)  # noqa: SLF001 - same package
            return CasResult(False, entry)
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

    async def _wait(self, event: backend.Event, margin_s: float = 0.0) -> float:
        """Wait until `margin_s` before the deadline at most, and return the time of the event."""
        begun = self._caller.now()
        is_set = await backend.wait(event, self._limit.deadline - margin_s - begun)
        ended = self._caller.now()
        self.waited_s += ended - begun
        if not is_set:
            raise DeadlineExceeded(
                f"could not modify {self._key!r}: timed out in the queue of callers that are "
                f"waiting to modify the same key ({REMEDY}); {_not_written(margin_s)}"
            )
        return ended

    @property
    def _value(self) -> bytes | None:
        return None if self._entry is None else self._entry.value

    def _apply(self, old: bytes | None) -> bytes | None:
        self._attempts += 1
        begun = self._caller.now()
        value = self._change(old)
        self._function_s = self._caller.now() - begun
        if self._function_s >= TURN_S and self._turns is not None:
            with self._caller.lock:
                self._turns.hot.outlasted(self._key, self._caller.now())
        return None if value is None else as_bytes("the return value of the modify function", value)

    def _check_attempts(self) -> None:
        if self._attempts >= self._max_attempts:
            raise Conflict(
                f"could not modify {self._key!r}: all {self._attempts} attempts had a conflict "
                f"({REMEDY}); {current_value(self._entry)}",
                current=self._entry,
            )

    def _left_s(self) -> float:
        left_s = self._limit.deadline - self._caller.now()
        if left_s <= 0:
            raise self._timed_out()
        return left_s

    def _write_limit_s(self) -> float:
        """Return the timeout of a write whose value the function has just returned."""
        try:
            return max(self._left_s(), RESPONSE_S)
        except DeadlineExceeded:
            with self._caller.lock:
                self._queue.overran()
            raise

    def _timed_out(self) -> DeadlineExceeded:
        text = "timed out before an attempt succeeded, so nothing was written"
        if self.conflicts or self._queue.queueing:
            return DeadlineExceeded(
                f"could not modify the contended key {self._key!r}: {text}; {REMEDY}"
            )
        return DeadlineExceeded(f"could not modify {self._key!r}: {text}; pass a longer timeout")


class LockedModification(Modification):
    """One call of `modify` with `lock=`. The lock's queue takes the place of the key's queue, so
    the function never receives a predicted value.
    """

    def __init__(
        self, client: KeyMethods, caller: Caller, lock: CommitLock, limit: TimeLimit, **options: Any
    ) -> None:
        super().__init__(client, caller, KeyQueue(window_max=1), limit, **options)
        self._lock = lock

    async def _run(self) -> None:
        """Acquire the lock, make the attempts, and release the lock."""
        limit, begun, is_granted = self._limit, self._caller.now(), False
        if not self._lock.has_own_wait:
            with self._caller.lock:
                limit.enter_queue(begun)
            self._lock.limit_wait(limit.timeout_s - limit.margin_s)
        try:
            async with self._lock:
                granted_at, is_granted = self._caller.now(), True
                self.waited_s += granted_at - begun
                if self._lock.has_own_wait:
                    limit.deadline = granted_at + limit.timeout_s
                else:
                    limit.take_turn(granted_at)
                if granted := self._lock.take_entries():
                    self._entry, self._is_fresh = granted.entries[self._key], True
                await super()._run()
        except (LockTimeout, DeadlineExceeded) as error:
            if not (is_granted or self._lock.has_own_wait):
                error.args = (f"{error}; {_not_written(limit.margin_s)}",)
            raise

    async def _send(
        self, request: kv_pb2.CompareAndSetRequest, value: bytes, limit_s: float, read: Entry | None
    ) -> CasResult:
        del read  # The fence ensures that its revision is from the present cluster.
        send = self._lock.commit
        answer = await send(COMPARE_AND_SET, request, fence=self._fence, timeout=limit_s)
        return cas_result(answer.result, self._key, value)


def _not_written(margin_s: float) -> str:
    if not margin_s:
        return "nothing was written"
    return (
        f"nothing was written. The call reserved {margin_s:.3g} s of its timeout for the change, "
        "because an earlier call ran out of time in its turn"
    )
