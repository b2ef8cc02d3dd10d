"""Linearizable reads on the leader and on followers, using ReadIndex (Raft thesis 6.4).

Reads are confirmed in batches. The leader first commits an entry of its own term, and then confirms
each batch with a new round of heartbeats. A follower asks the leader for the read index, and
ignores the response if the leader or term has changed. Failed attempts are retried for up to one
election timeout.
"""

from dataclasses import dataclass

from kvraft.consensus.interface import BarrierDone, Failure
from kvraft.consensus.links import Links
from kvraft.consensus.messages import ReadAnswer, ReadAsk
from kvraft.consensus.raft.leader import Leadership, LeaderState
from kvraft.consensus.shared import Shared


@dataclass(slots=True)
class _Waiting:
    """A waiting local read barrier, or a follower's request for a read index."""

    since: float
    done: BarrierDone | None
    peer: str = ""
    nonce: int = 0


@dataclass(slots=True)
class _Attempt:
    """A batch of reads that is confirmed by one heartbeat round, or one request to the leader."""

    barriers: list[_Waiting]
    asked_at: float
    number: int = 0
    nonce: int = 0
    leader: str = ""
    index: int = 0


class Reads:
    def __init__(
        self, shared: Shared, links: Links, leadership: Leadership, first_nonce: int
    ) -> None:
        """Request IDs start at the random `first_nonce`, so that they differ between restarts.

        Otherwise a restarted node could accept a response that was meant for its previous process.
        """
        self._shared = shared
        self._links = links
        self._leadership = leadership
        self._queued: list[_Waiting] = []
        self._attempt: _Attempt | None = None  # the batch of reads that awaits its read index
        self._applying: list[_Attempt] = []  # confirmed reads whose read index is not applied yet
        self.waiting = False
        """Whether any read barrier may be pending. If not, the engine skips polling for reads."""
        self._nonce = first_nonce

    def ask(self, done: BarrierDone) -> None:
        """Queue a read barrier, to be confirmed in one batch with the other queued barriers."""
        self._queue(_Waiting(self._shared.runtime.now(), done))

    def on_ask(self, peer: str, message: ReadAsk) -> None:
        """Queue a follower's read index request, to be confirmed by a new heartbeat round."""
        now = self._shared.runtime.now()
        self._queue(_Waiting(now, None, peer, message.nonce))

    def _queue(self, barrier: _Waiting) -> None:
        self._queued.append(barrier)
        self.waiting = True

    def on_answer(self, peer: str, message: ReadAnswer) -> None:
        attempt = self._attempt
        if attempt is None or attempt.nonce != message.nonce or attempt.leader != peer:
            return
        self._attempt = None
        attempt.index = message.index
        self._applying.append(attempt)

    def restart(self) -> None:
        """Requeue the unconfirmed barriers after a change of leader, term or connection."""
        attempt = self._attempt
        if attempt is not None:
            self._queued[:0] = attempt.barriers
            self._attempt = None
        if self._leadership.current is None:
            self._queued = [one for one in self._queued if one.done is not None]

    def poll(self, now: float, leader: str | None) -> None:
        """Start confirming the queued read barriers, and fail the barriers that have timed out."""
        self.waiting = bool(self._queued or self._attempt or self._applying)
        self._expire(now)
        if self._attempt is not None:
            self._repeat_if_overdue(self._attempt, now)
        if self._attempt is None and self._queued:
            if (leading := self._leadership.current) is not None:
                self._begin_round(leading, now)
            elif leader is not None:
                self._ask_leader(now, leader)

    def finish(self) -> None:
        """Complete the barriers whose read index is confirmed and applied."""
        shared = self._shared
        attempt, leader = self._attempt, self._leadership.current
        if attempt and attempt.number and leader and leader.contact.has_answers(attempt.number):
            self._attempt = None
            self._applying.append(attempt)
            if self._queued:
                shared.runtime.wake()  # start the next round for the barriers queued meanwhile
        if not self._applying:
            return
        applied = shared.syncobj.applied
        ready = [one for one in self._applying if one.index <= applied]
        if ready:
            self._applying = [one for one in self._applying if one.index > applied]
            self.waiting = bool(self._queued or self._attempt or self._applying)
            for attempt in ready:
                self._complete(attempt)

    def _complete(self, attempt: _Attempt) -> None:
        for one in attempt.barriers:
            if one.done is not None:
                one.done(None)
            else:
                answer = ReadAnswer(self._shared.term, one.nonce, attempt.index)
                self._links.send(one.peer, answer)

    def _begin_round(self, leader: LeaderState, now: float) -> None:
        shared, commit = self._shared, self._shared.syncobj.commit
        own_term = shared.journal.term_at(commit) == shared.term
        if not own_term and shared.switches.own_term_barrier:
            return  # no read can be confirmed until this term's no-op entry is committed
        if shared.switches.barrier_fresh_round:
            leader.contact.beat(now)
        barriers, self._queued = self._queued, []
        shared.counters["read_rounds"] += 1
        self._attempt = _Attempt(barriers, now, number=max(shared.last_heartbeat, 1), index=commit)

    def _ask_leader(self, now: float, leader: str) -> None:
        self._nonce += 1
        if not self._links.send(leader, ReadAsk(self._shared.term, self._nonce)):
            return
        barriers, self._queued = self._queued, []
        self._attempt = _Attempt(barriers, now, nonce=self._nonce, leader=leader)

    def _repeat_if_overdue(self, attempt: _Attempt, now: float) -> None:
        limit = self._shared.timing.election_min_ms / 1000
        if attempt.nonce and now - attempt.asked_at > limit and self._shared.switches.ask_again:
            self.restart()

    def _expire(self, now: float) -> None:
        horizon = now - self._shared.timing.election_max_ms / 1000
        groups = [self._queued, *(attempt.barriers for attempt in self._applying)]
        if self._attempt is not None:
            groups.append(self._attempt.barriers)
        for group in groups:
            if group and group[0].since <= horizon:
                old = [one for one in group if one.since <= horizon]
                group[:] = [one for one in group if one.since > horizon]
                for one in old:
                    if one.done is not None:
                        one.done(Failure.NO_QUORUM)
