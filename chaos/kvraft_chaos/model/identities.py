"""Exactly-once execution: sessions, idempotency keys, and what was answered."""

from dataclasses import dataclass, field

from kvraft.core.commands import Reason, RequestId, SessionRequestId
from kvraft.core.limits import ApplyLimits
from kvraft.core.results import Refused, Replayed, Resolved, Result, SessionResult
from kvraft_chaos.model.replies import outlined, with_both_keys


def refused(reason: Reason) -> Refused:
    """Return a refusal without its message, which is for people."""
    return Refused(reason, "")


@dataclass(slots=True)
class Outcome:
    """What became of an identity's request."""

    content: object
    """The request without its identity."""
    result: Result | None
    """None: the identity was resolved before its request came, which will never be applied."""
    revision: int
    done_ms: int

    def kept(self, limits: ApplyLimits) -> tuple[Result, bool]:
        """Return what is kept of the answer, and whether that is less than all of it."""
        assert self.result is not None
        kept = outlined(self.result, limits.outcome_reply_bytes)
        return with_both_keys(kept), kept != self.result


@dataclass(slots=True)
class Session:
    """An open session."""

    used_ms: int
    first_unacked: int = 1
    outcomes: dict[int, Outcome] = field(default_factory=dict)


@dataclass(slots=True)
class Identities:
    """All sessions and idempotency keys."""

    next_session_id: int = 1
    sessions: dict[int, Session] = field(default_factory=dict)
    keys: dict[bytes, Outcome] = field(default_factory=dict)
    obsolete: list[tuple[int, int]] = field(default_factory=list)
    """Outcomes that nobody may ask for any more; they count until they are freed."""

    def begin_cluster(self, cluster_id: int) -> None:
        """Begin at another id than other clusters: 2^32 ids for each value of the first 21 bits."""
        self.next_session_id += (cluster_id >> 42) << 32

    def count(self) -> int:
        """Return the number of stored outcomes."""
        kept = sum(len(session.outcomes) for session in self.sessions.values())
        return len(self.keys) + kept + len(self.obsolete)

    def age_out(self, now_ms: int, limits: ApplyLimits, commands: int) -> None:
        """End idle sessions and forget old keys, a limited number in each entry."""
        budget = limits.expiries_per_entry + 2 * commands
        used_ms, done_ms = now_ms - limits.session_idle_ms, now_ms - limits.key_retention_ms
        idle = [(each.used_ms, i) for i, each in self.sessions.items() if each.used_ms <= used_ms]
        for _, session_id in sorted(idle)[:budget]:
            self.close(session_id)
        for key in [key for key, each in self.keys.items() if each.done_ms <= done_ms][:budget]:
            del self.keys[key]
        self.obsolete = sorted(self.obsolete)[budget:]

    def open(self, now_ms: int, limits: ApplyLimits) -> Result:
        """Open a session."""
        if len(self.sessions) >= limits.sessions:
            return refused(Reason.TOO_MANY_SESSIONS)
        session_id = self.next_session_id
        self.next_session_id += 1
        self.sessions[session_id] = Session(now_ms)
        return SessionResult(session_id)

    def close(self, session_id: int) -> Result:
        """End a session."""
        if session_id not in self.sessions:
            return refused(Reason.SESSION_EXPIRED)
        self._drop(session_id, None)
        del self.sessions[session_id]
        return SessionResult(session_id)

    def find(
        self, identity: RequestId, content: object, now_ms: int, limits: ApplyLimits
    ) -> Result | None:
        """Return the answer to a request that is known already; None: it is to be done."""
        found = self._look_up(identity, now_ms, limits)
        if not isinstance(found, Outcome):
            return found
        if found.result is None:
            return refused(Reason.ABANDONED)
        if repr(found.content) != repr(content):  # unlike equality, it tells 1 from 1.0 and True
            return refused(Reason.KEY_REUSED)
        kept, omitted = found.kept(limits)
        return Replayed(kept, found.revision, omitted)

    def record(self, identity: RequestId, outcome: Outcome) -> None:
        """Keep an outcome."""
        if isinstance(identity, SessionRequestId):
            self.sessions[identity.session_id].outcomes[identity.sequence] = outcome
        else:
            self.keys[identity.key] = outcome

    def resolve(
        self, identity: RequestId, revision: int, now_ms: int, limits: ApplyLimits
    ) -> Result:
        """Return the final outcome of an identity, which is made final if it has none."""
        found = self._look_up(identity, now_ms, limits)
        if isinstance(found, Refused):
            return found
        if found is None:
            self.record(identity, Outcome(None, None, revision, now_ms))
        if found is None or found.result is None:
            return Resolved(None)
        kept, omitted = found.kept(limits)
        return Resolved(kept, found.revision, omitted)

    def _look_up(
        self, identity: RequestId, now_ms: int, limits: ApplyLimits
    ) -> Outcome | Refused | None:
        if isinstance(identity, SessionRequestId):
            session = self.sessions.get(identity.session_id)
            if session is None:
                return refused(Reason.SESSION_EXPIRED)
            session.used_ms = now_ms
            session.first_unacked = max(session.first_unacked, identity.first_unacked)
            self._drop(identity.session_id, session.first_unacked)
            if identity.sequence < session.first_unacked:
                return refused(Reason.SESSION_EXPIRED)
            if identity.sequence >= session.first_unacked + limits.session_window:
                return refused(Reason.OVERLOAD)
            found = session.outcomes.get(identity.sequence)
        else:
            found = self.keys.get(identity.key)
        if found is None and self.count() >= limits.outcome_records:
            return refused(Reason.OVERLOAD)
        return found

    def _drop(self, session_id: int, end: int | None) -> None:
        """Make a session's outcomes before `end` obsolete; None: all."""
        outcomes = self.sessions[session_id].outcomes
        for sequence in [each for each in outcomes if end is None or each < end]:
            del outcomes[sequence]
            self.obsolete.append((session_id, sequence))
