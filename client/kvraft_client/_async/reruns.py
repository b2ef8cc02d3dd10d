"""Waits until a transaction may run again after a conflict.

The first run always races. After a conflict on a key that it also writes, a call joins its client's
line for that key, and on a hot key also takes the store's turn. The grant carries the entries that
the previous run has read, and the commit passes the turn on. The commit still verifies every read,
so a call goes on without a turn that is refused, late or lost.
"""

from types import TracebackType
from typing import Self

from kvraft_client._async.caller import Caller
from kvraft_client._async.commit_lock import RESPONSE_S, grant_reads, granted_entries
from kvraft_client._async.lock_wait import LockWait
from kvraft_client._async.turns import TurnTaker
from kvraft_client._backends import aio as backend
from kvraft_client._policy.contention import conflict_pause
from kvraft_client._policy.lines import LINE_S, Contender
from kvraft_client._policy.turns import (
    CROWD,
    STARVING_LOSSES,
    TURN_S,
    Turn,
    reads_late,
    rival_pause_s,
    turn_wait_s,
)
from kvraft_client._records.read_set import ReadSet
from kvraft_client._wire.requests import Recreated
from kvraft_client.errors import KvraftError, TransactionConflict, is_outage

REMEDY = "change the contended key with `t.require` and `t.update`, which need no read"
LOCK_REMEDY = f"{REMEDY}, or pass the same `lock=` in every writer"


class Reruns:
    """The runs of one call. The end of the `with` block frees the call's place and its turn."""

    _runs = 0
    _waited_s = _returned_at = 0.0
    _work_s = 0.0
    """The duration of the function in the latest run, without its reads."""
    _run_s = 0.0
    """The duration of the latest run, with its reads and its commit."""
    _reads_late = False
    """Whether much of a run precedes its first read. Such runs rarely conflict, but would if they
    started from a grant's entries, and a line would serialize the work before that read.
    """
    _place: Contender | None = None
    _turn: Turn | None = None
    _seen: ReadSet
    """The transaction that runs in `_turn`."""

    def __init__(
        self,
        caller: Caller,
        turns: TurnTaker | None,
        max_runs: int,
        timeout: float | None = None,
        *,
        of_run: bool = False,
    ) -> None:
        """Without `turns`, the call only backs off. A run cannot follow the advice of `lock=`."""
        self._caller, self._turns, self._max_runs = caller, turns, max_runs
        self._timeout, self._of_run = timeout, of_run

    def __enter__(self) -> Self:
        self._begun = self._caller.now()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._place is not None:
            causes = () if error is None else (error, error.__cause__)
            if self._turns and any(isinstance(it, KvraftError) and is_outage(it) for it in causes):
                with self._caller.lock:
                    self._turns.lines.disband(self._place.key, self._caller.now())
            self.leave()

    def returned(self) -> None:
        """Record that the function has returned, and that its commit follows."""
        self._returned_at = self._caller.now()

    def leave(self) -> None:
        """Let the next call go on."""
        self._end_turn()
        place, self._place = self._place, None
        if self._turns is not None and place is not None:
            with self._caller.lock:
                self._turns.lines.leave(place, self._caller.now())

    async def after(self, error: TransactionConflict, lost: ReadSet, following: ReadSet) -> None:
        """Wait for the run that follows a conflict, and prepare its reads. Raise the conflict if
        the call has no run or no time left.
        """
        caller, ended = self._caller, self._caller.now()
        self._runs += 1
        self._run_s = ended - self._begun
        self._work_s = max(0.0, self._returned_at - self._begun - lost.reading_s)
        if (read_at := lost.first_read_at) is not None:
            self._reads_late = reads_late(read_at - self._begun, ended - read_at)
        try:
            if self._runs >= self._max_runs:
                raise self._given_up(error, f"all {self._runs} runs had a conflict")
            await self._wait(error, lost, following)
        finally:
            with caller.lock:
                self._begun = caller.now()
                if self._place is not None:
                    self._place.stalls_at = self._begun + TURN_S + 2 * self._work_s
                caller.metrics.conflicts += 1
                caller.metrics.waited_s += self._begun - ended

    async def _wait(self, error: TransactionConflict, lost: ReadSet, following: ReadSet) -> None:
        turns, key = self._turns, None
        may_queue = not self._reads_late or self._runs >= STARVING_LOSSES
        if turns is not None and may_queue and not isinstance(error.__cause__, Recreated):
            key = lost.contended(error.keys)
        if self._place is None or self._place.key != key:
            self.leave()
        elif self._stays_in_turn(lost, following):
            return
        self._end_turn()
        if turns is None or not key or not await self._queue(turns, key, error, lost, following):
            await backend.sleep(conflict_pause(self._runs - 1, self._caller.uniform()))

    async def _queue(
        self,
        turns: TurnTaker,
        key: bytes,
        error: TransactionConflict,
        lost: ReadSet,
        following: ReadSet,
    ) -> bool:
        """Wait in a key's line, and for its turn. Return whether that makes a backoff needless."""
        caller, reads = self._caller, self._reads_for_grant(lost)
        place = self._place = self._place or Contender(key)
        with caller.lock:
            ahead = turns.lines.ahead(place)
            if ahead >= CROWD or turns.hot.is_contended(self._runs):
                turns.hot.note_contention(key, caller.now())
            place.takes_turn = bool(reads) and turns.hot.suits_transactions(key, caller.now())
        await self._reach_front(turns, place, error)
        if place.takes_turn:
            if await self._take_turn(turns, place, reads, following, is_crowded=ahead >= CROWD):
                return True
            place.takes_turn = False
            await self._reach_front(turns, place, error)
        return ahead > 0

    def _reads_for_grant(self, lost: ReadSet) -> tuple[bytes, ...]:
        """Return the keys that a grant must carry, or none if a turn would not pay. A run that
        reads in its turn would hold the turn twice as long, and a slow one would outlast it.
        """
        wanted = lost.keys | lost.present
        if lost.prefixes or lost.counts or self._work_s >= TURN_S:
            return ()
        return reads if len(reads := grant_reads(wanted)) == len(wanted) else ()

    async def _reach_front(
        self, turns: TurnTaker, place: Contender, error: TransactionConflict
    ) -> None:
        caller, is_admitted, begun = self._caller, backend.Event(), self._caller.now()
        until = begun + LINE_S + self._max_runs * self._run_s - self._waited_s
        with caller.lock:
            turns.lines.enter(place, is_admitted.set, begun)
        while not is_admitted.is_set():
            if (now := caller.now()) >= until:
                waited_s = self._waited_s + now - begun
                raise self._given_up(error, f"the call has waited for {waited_s:.0f} s in a queue")
            with caller.lock:
                poll_at = min(until, turns.lines.advance(place.key, now))
            await backend.wait(is_admitted, poll_at - now)
        self._waited_s += caller.now() - begun

    async def _take_turn(
        self,
        turns: TurnTaker,
        place: Contender,
        reads: tuple[bytes, ...],
        following: ReadSet,
        *,
        is_crowded: bool,
    ) -> bool:
        """Wait for the store's turn, and let the next run start from the entries of its grant."""
        caller, key = self._caller, place.key
        limit_s = caller.limit_s(self._timeout)
        wait_s = turn_wait_s(limit_s, 0.0, 0.0)
        with caller.lock:
            begun = caller.now()
            turns.hot.note_contention(
                key, begun
            )  # The key may have cooled down during the wait in the line.
            if not turns.hot.suits_transactions(key, begun):
                return False
            place.stalls_at = begun + wait_s + RESPONSE_S + TURN_S
        wait = LockWait(caller, (key,), is_endless=False)
        request = await turns.take(key, reads, wait_s, limit_s, wait)
        if not request.policy.is_held:
            return False
        self._turn = Turn(caller.now(), 0, request.key)
        self._seen, following.turn = following, request.key
        with caller.lock:
            is_useful = is_crowded or request.policy.ahead >= CROWD
            turns.hot.granted(key, is_useful=is_useful or self._work_s >= self._run_s / 2)
        grant = request.response
        if grant.granted.has_rival and (pause_s := rival_pause_s(self._run_s, caller.uniform())):
            await backend.sleep(pause_s)
        elif not self._reads_late and (granted := granted_entries(reads, grant)):
            following.start_from(granted.entries, grant.header.revision, grant.header.cluster_id)
        return True

    def _stays_in_turn(self, lost: ReadSet, following: ReadSet) -> bool:
        """Let a turn's holder retry once, from the entries of its conflict. Otherwise, a caller
        that never loses, and therefore takes no turns, could beat every holder.
        """
        result, reads = lost.commit.result, self._reads_for_grant(lost)
        if self._turn is None or not reads or result is None or (unmet := result.unmet) is None:
            return False
        self._turn.failed()
        if not self._turn.admit(self._caller.now()):
            return False
        self._seen, following.turn = following, lost.turn
        is_whole = not (unmet.entries_omitted or any(each.value_omitted for each in unmet.entries))
        if is_whole and not self._reads_late:
            entries = {key: unmet.entry(key) for key in reads}
            following.start_from(entries, result.revision, lost.cluster_id)
        return True

    def _end_turn(self) -> None:
        turn, self._turn = self._turn, None
        if self._turns is None or turn is None or (commit := self._seen.commit).has_ended_turn:
            return
        with self._caller.lock:
            now = self._caller.now()
            if commit.result is not None and commit.has_ended_turn is None:
                self._turns.hot.ignored(now)
        if turn.end(now):
            self._turns.release(turn.key)

    def _given_up(self, error: TransactionConflict, why: str) -> TransactionConflict:
        if not isinstance(error.__cause__, Recreated):
            error.args = (f"{error}; {why}: {REMEDY if self._of_run else LOCK_REMEDY}",)
        return error
