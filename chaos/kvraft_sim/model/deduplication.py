"""The reference model of request deduplication: sessions, idempotency keys, stored responses."""

from dataclasses import dataclass, field
from typing import Any

from kvraft.core.format.commands import Action, Reason, RequestId, SessionRequestId, Txn, Update
from kvraft.core.format.conditions import Condition, Exact
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import Refused, Replayed, Resolved, Result, SessionResult
from kvraft_sim.model.amounts import amount_of
from kvraft_sim.model.replies import outlined, with_both_keys


def refused(reason: Reason) -> Refused:
    """Return a rejection with an empty message, because tests compare only the reason code."""
    return Refused(reason, "")


@dataclass(slots=True)
class Outcome:
    """The stored response to one request, kept so that a retry is not executed again."""

    content: object
    """The original request's content, kept to detect a different request with the same request
    ID.
    """
    result: Result | None
    """The request's result, or None if the request was cancelled: a client asked for the outcome
    before the request arrived, so the request must never be applied.
    """
    revision: int
    done_ms: int

    def kept(self, limits: ApplyLimits) -> tuple[Result, bool]:
        """Return the result as it is stored for retries, and whether it had to be shortened."""
        assert self.result is not None
        kept = outlined(self.result, limits.outcome_reply_bytes)
        return with_both_keys(kept), kept != self.result


@dataclass(slots=True)
class Session:
    """An open session."""

    used_ms: int
    owner: int = 0
    """The ID of the user that owns the session, or 0."""
    first_unacked: int = 1
    outcomes: dict[int, Outcome] = field(default_factory=dict)


@dataclass(slots=True)
class Deduplication:
    """The deduplication state: all client sessions and idempotency keys, with stored responses."""

    next_session_id: int = 1
    sessions: dict[int, Session] = field(default_factory=dict)
    keys: dict[tuple[bytes, int], Outcome] = field(default_factory=dict)
    """The stored responses by (idempotency key, user ID), oldest first. The user ID is 0 for a
    request without an authenticated user.
    """
    user_id: int = 0
    """The ID of the user whose command is being applied, or 0."""
    obsolete: list[tuple[int, int]] = field(default_factory=list)
    """Stored responses that no client can request any more. They are freed gradually, and until
    then they count towards the limit on stored responses.
    """

    def begin_cluster(self, cluster_id: int) -> None:
        """Derive the first session ID from the cluster ID, so that clusters use different IDs.

        The top 21 bits of the cluster ID select a range of 2^32 session IDs.
        """
        self.next_session_id += (cluster_id >> 42) << 32

    def count(self) -> int:
        """Return the number of responses that are stored for deduplication."""
        kept = sum(len(session.outcomes) for session in self.sessions.values())
        return len(self.keys) + kept + len(self.obsolete)

    def age_out(self, now_ms: int, limits: ApplyLimits, commands: int) -> None:
        """Expire idle sessions and old idempotency keys, up to a limit for each log entry."""
        budget = limits.expiries_per_entry + 2 * commands
        used_ms, done_ms = now_ms - limits.session_idle_ms, now_ms - limits.key_retention_ms
        idle = [(each.used_ms, i) for i, each in self.sessions.items() if each.used_ms <= used_ms]
        for _, session_id in sorted(idle)[:budget]:
            self.close(session_id)
        for key in [key for key, each in self.keys.items() if each.done_ms <= done_ms][:budget]:
            del self.keys[key]
        self.obsolete = sorted(self.obsolete)[budget:]

    def open(self, now_ms: int, limits: ApplyLimits, owner: int) -> Result:
        """Open a session."""
        if len(self.sessions) >= limits.sessions:
            return refused(Reason.TOO_MANY_SESSIONS)
        session_id = self.next_session_id
        self.next_session_id += 1
        self.sessions[session_id] = Session(now_ms, owner)
        return SessionResult(session_id)

    def close(self, session_id: int) -> Result:
        """Close a session."""
        if session_id not in self.sessions:
            return refused(Reason.SESSION_EXPIRED)
        self._drop(session_id, None)
        del self.sessions[session_id]
        return SessionResult(session_id)

    def find(
        self, identity: RequestId, content: object, now_ms: int, limits: ApplyLimits
    ) -> Result | None:
        """Check whether a request is a duplicate.

        Returns the stored response or a rejection, or None if the request is new and must be
        executed.
        """
        found = self._look_up(identity, content, now_ms, limits)
        if not isinstance(found, Outcome):
            return found
        if found.result is None:
            return refused(Reason.ABANDONED)
        # unlike ==, repr distinguishes 1 from 1.0 and True
        if repr(found.content) != repr(content):
            return refused(Reason.KEY_REUSED)
        kept, omitted = found.kept(limits)
        return Replayed(kept, found.revision, omitted)

    def record(self, identity: RequestId, outcome: Outcome) -> None:
        """Store the outcome of a request."""
        if isinstance(identity, SessionRequestId):
            self.sessions[identity.session_id].outcomes[identity.sequence] = outcome
        else:
            self.keys[identity.key, self.user_id] = outcome

    def resolve(
        self, identity: RequestId, revision: int, now_ms: int, limits: ApplyLimits
    ) -> Result:
        """Return the stored outcome of a request.

        If the request has not arrived yet, record that it must never be applied.
        """
        found = self._look_up(identity, None, now_ms, limits)
        if isinstance(found, Refused):
            return found
        if found is None:
            self.record(identity, Outcome(None, None, revision, now_ms))
        if found is None or found.result is None:
            return Resolved(None)
        kept, omitted = found.kept(limits)
        return Resolved(kept, found.revision, omitted)

    def _look_up(
        self, identity: RequestId, content: object, now_ms: int, limits: ApplyLimits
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
            found = self._stored_response(identity.key, content)
        if found is None and self.count() >= limits.outcome_records:
            return refused(Reason.OVERLOAD)
        return found

    def _stored_response(self, key: bytes, content: object) -> Outcome | None:
        """Return the response that is stored under an idempotency key, or None.

        An authenticated request finds its own user's response, or else an anonymous request's
        response. An anonymous request can also find any user's response, and prefers the response
        to a request with the same content.
        """
        found = self.keys.get((key, self.user_id)) or self.keys.get((key, 0))
        if found or self.user_id:
            return found
        others = [outcome for (each, _), outcome in self.keys.items() if each == key]
        same = [each for each in others if content and repr(each.content) == repr(content)]
        return next(iter(same or others), None)

    def _drop(self, session_id: int, end: int | None) -> None:
        """Schedule a session's stored responses for deletion.

        If `end` is given, only the responses with lower sequence numbers are affected.
        """
        outcomes = self.sessions[session_id].outcomes
        for sequence in [each for each in outcomes if end is None or each < end]:
            del outcomes[sequence]
            self.obsolete.append((session_id, sequence))


def as_floats(content: Any) -> Any:
    """Return a request's content with a float for each exact operand that has a float's digits.

    A retry has the same content whether it is proposed before or after cluster version 11.
    """
    if isinstance(content, Exact):
        nearest = float(content.text)
        return nearest if amount_of(repr(nearest)) == amount_of(content.text) else content
    if type(content) is tuple:
        return tuple(map(as_floats, content))
    if isinstance(content, Txn | Update | Action | Condition):
        return type(content)(*[as_floats(getattr(content, it)) for it in content.__match_args__])
    return content
