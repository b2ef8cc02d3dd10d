"""Sessions and stored results, which ensure that a retried mutation is applied at most once."""

from bisect import bisect_left, insort
from itertools import islice
from typing import NamedTuple

from kvraft.core.checks.field_checks import shown
from kvraft.core.format.commands import KeyRequestId, Reason, RequestId
from kvraft.core.format.encoding import REQUEST_HASH_BYTES
from kvraft.core.format.layouts import CodecError
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import (
    EtcdResult,
    Refused,
    Replayed,
    Resolved,
    Result,
    SessionResult,
    decode_result,
    encode_result,
    restored,
    truncate,
    value_bytes,
)
from kvraft.core.tables.keyspace import Owners, Table
from kvraft.core.tables.session_outcomes import OUTCOME_BYTES, SessionOutcomes

# -- Sessions, in which a client numbers its mutations
# Sessions expire in the same order on every node, even on a node that loaded a snapshot. To ensure
# this, the expiry queue holds exactly one item per session.


SessionRecord = tuple[int, int]
"""The lowest unacknowledged sequence number, and the cluster time of the session's last use."""

FIRST_SEQUENCE = 1
_ID_BITS = 63
_ID_MASK = (1 << _ID_BITS) - 1
_CLUSTER_BITS, _COUNT_BITS = 21, 32
"""A session ID has 21 bits from the cluster ID and a 32-bit counter. The total of 53 bits is
exactly representable as a JSON number.
"""


class Sessions:
    __slots__ = ("_due", "get", "next_id", "owners", "table")

    def __init__(self, next_id: int = 1) -> None:
        self.table: Table[int, SessionRecord] = Table()
        self.get = self.table.get
        self.owners = Owners()
        self.next_id = next_id
        # Each item packs (used_ms, id) into one int, which needs a third of a tuple's memory.
        self._due: list[int] = []  # a plain list is fast enough for 10,000 sessions

    def __len__(self) -> int:
        return len(self.table)

    def open(self, now_ms: int) -> int:
        session_id = self.next_id
        self.next_id += 1
        self.add(session_id, FIRST_SEQUENCE, now_ms)
        return session_id

    def begin_cluster(self, cluster_id: int) -> None:
        """Derive the first session ID from the cluster ID. A client that still has a session ID
        from another cluster then cannot use a session of this cluster by accident.
        """
        self.next_id += cluster_id >> (_ID_BITS - _CLUSTER_BITS) << _COUNT_BITS

    def add(self, session_id: int, first_unacked: int, used_ms: int) -> None:
        assert self.table.get(session_id) is None, session_id
        self.table.put(session_id, (first_unacked, used_ms))
        insort(self._due, used_ms << _ID_BITS | session_id)

    def use(self, session_id: int, first_unacked: int, now_ms: int) -> None:
        """Update a session's time of last use and its lowest unacknowledged sequence number."""
        record = self.get(session_id)
        assert record is not None, session_id
        self.table.put(session_id, (first_unacked, now_ms))
        _, used_ms = record
        if used_ms != now_ms:
            self._forget_use(session_id, used_ms)
            insort(self._due, now_ms << _ID_BITS | session_id)

    def end(self, session_id: int) -> None:
        _, used_ms = self.table.remove(session_id)
        self.owners.forget(session_id)
        self._forget_use(session_id, used_ms)

    def first_idle(self, until_ms: int) -> int | None:
        """Return the least recently used session if it has been idle since `until_ms`, or None."""
        if not self._due:
            return None
        first = self._due[0]
        return first & _ID_MASK if first >> _ID_BITS <= until_ms else None

    def _forget_use(self, session_id: int, used_ms: int) -> None:
        use = used_ms << _ID_BITS | session_id
        position = bisect_left(self._due, use)
        assert self._due[position] == use, session_id
        del self._due[position]


# -- Stored results
# The result of each mutation is stored, so that a retry gets the same response. Results are looked
# up by session and sequence number, or by idempotency key. A session's result can be deleted once
# the client acknowledges it or the session closes.


KEY_BYTES_MAX = 255
"""The longest idempotency key that the encoding supports, with its one-byte length."""
_LARGEST_BARE = OUTCOME_BYTES + KEY_BYTES_MAX + REQUEST_HASH_BYTES + 1
ABANDONED = b"\2"
"""Stored in place of a result, to mark a request that must never be applied."""

_DONE, _OMITTED = b"\0", b"\1"

KeyRecord = tuple[bytes, int, int, bytes, int]
"""An idempotency key, with its mutation's completion time, revision, encoded result and user ID.
The user ID is 0 if the request had no user.
"""


class StoredOutcome(NamedTuple):
    """A request's stored result and content hash. A cancelled request has an empty hash."""

    request_hash: bytes
    revision: int
    result: Result | None
    omitted: bool = False
    """Whether the result was truncated to fit the size limit."""

    @property
    def abandoned(self) -> bool:
        """Whether the request was cancelled before it arrived, and must never be applied."""
        return not self.request_hash


def pack_outcome(request_hash: bytes, result: Result, reply_bytes: int) -> bytes:
    """Encode a result for storage, truncating it if it exceeds `reply_bytes`."""
    if isinstance(result, EtcdResult):  # at most 20 KB
        return request_hash + _DONE + encode_result(result)
    if value_bytes(result) <= reply_bytes:
        reply = encode_result(result)
        if len(reply) <= reply_bytes:
            return request_hash + _DONE + reply
    return request_hash + _OMITTED + encode_result(truncate(result, reply_bytes))


def unpack_outcome(revision: int, packed: bytes) -> StoredOutcome:
    """Decode a stored result. Raises CodecError if it is malformed."""
    if packed == ABANDONED:
        return StoredOutcome(b"", revision, None)
    size = REQUEST_HASH_BYTES
    request_hash, status = packed[:size], packed[size : size + 1]
    if status not in {_DONE, _OMITTED}:
        raise CodecError(f"corrupt stored result: it begins with {packed[: size + 1]!r}")
    result = decode_result(packed[size + 1 :])
    return StoredOutcome(request_hash, revision, restored(result), status == _OMITTED)


class Outcomes:
    __slots__ = (
        "_keyed_bytes",
        "_next_number",
        "_numbers",
        "_oldest_ms",
        "_owned",
        "keyed",
        "sequences",
    )

    def __init__(self) -> None:
        self.sequences = SessionOutcomes()
        self.keyed: Table[int, KeyRecord] = Table()
        """Stored results of requests with an idempotency key, in order of completion. The table's
        numeric keys may differ between nodes, but the order does not.
        """
        self._keyed_bytes = 0
        self._numbers: dict[bytes, int] = {}  # the idempotency keys without a user
        self._owned: dict[bytes, dict[int, int]] = {}  # key -> user ID -> number, oldest first
        self._next_number = 1
        self._oldest_ms = 0  # no stored idempotency key is older than this time

    def __len__(self) -> int:
        return self.sequences.count + len(self.keyed)

    @property
    def size_bytes(self) -> int:
        return self.sequences.size_bytes + self._keyed_bytes

    def are_full(self, limits: ApplyLimits) -> bool:
        """Return whether storing one more result of the maximum size could exceed the limits."""
        size_bytes = self.size_bytes
        if size_bytes + _LARGEST_BARE + limits.outcome_reply_bytes > limits.outcome_bytes:
            return True
        # Each result takes at least OUTCOME_BYTES, so skip counting them if the total is small.
        records = limits.outcome_records
        return size_bytes // OUTCOME_BYTES >= records and len(self) >= records

    def of_sequence(self, session_id: int, sequence: int) -> StoredOutcome | None:
        stored = self.sequences.by_session.get(session_id)
        return unpack_outcome(*stored[sequence]) if stored and sequence in stored else None

    # -- results by idempotency key

    @property
    def has_users(self) -> bool:
        """Whether any idempotency key belongs to a user."""
        return bool(self._owned)

    def has_key(self, key: bytes, user_id: int) -> bool:
        return user_id in self._owned.get(key, ()) if user_id else key in self._numbers

    def of_key(
        self, key: bytes, user_id: int = 0, request_hash: bytes = b""
    ) -> StoredOutcome | None:
        """Return the stored result for a user's idempotency key, or None.

        If the user has no result for the key, a result that was stored without a user is returned.

        A request without a user may be the retry of any user's request, because access control can
        be switched off between the attempts. Unless a result was stored without a user, such a
        request gets the result that matches `request_hash`, or else the key's oldest result.
        """
        number = self._numbers.get(key)
        if key in self._owned and (user_id or number is None):
            owned = self._owned[key]
            number = owned.get(user_id, number) if user_id else self._closest(owned, request_hash)
        record = None if number is None else self.keyed.get(number)
        return None if record is None else unpack_outcome(record[2], record[3])

    def _closest(self, owned: dict[int, int], request_hash: bytes) -> int:
        for number in owned.values():
            record = self.keyed.get(number)
            if record is not None and record[3].startswith(request_hash):
                return number
        return next(iter(owned.values()))

    def add_key(
        self, key: bytes, completed_ms: int, revision: int, packed: bytes, user_id: int = 0
    ) -> None:
        """Store the result for a new idempotency key. `completed_ms` must never decrease."""
        if user_id:
            self._owned.setdefault(key, {})[user_id] = self._next_number
        else:
            assert key not in self._numbers, key
            self._numbers[key] = self._next_number
        self.keyed.put(self._next_number, (key, completed_ms, revision, packed, user_id))
        self._next_number += 1
        self._keyed_bytes += OUTCOME_BYTES + len(key) + len(packed)

    def age_out(self, until_ms: int, budget: int) -> None:
        """Remove up to `budget` idempotency keys completed by `until_ms`, oldest first."""
        if until_ms < self._oldest_ms:
            return
        due: list[int] = []
        for number in islice(self.keyed.between(0, None), budget):
            record = self.keyed.get(number)
            assert record is not None, number
            self._oldest_ms = record[1]
            if until_ms < self._oldest_ms:
                break
            due.append(number)
        for number in due:
            key, _, _, packed, user_id = self.keyed.remove(number)
            if not user_id:
                del self._numbers[key]
            elif len(self._owned[key]) == 1:
                del self._owned[key]
            else:
                del self._owned[key][user_id]
            self._keyed_bytes -= OUTCOME_BYTES + len(key) + len(packed)


# -- Detecting retries by request ID
# A request that appears twice in one log entry is applied once, and both copies get that result.
# Errors about the request ID, such as an expired session, are never stored as a result.


class Deduplication:
    """Deduplicates retried mutations, using sessions and stored results.

    Each user has its own idempotency keys. In all methods, `user_id` selects the user, and is 0 for
    a request without a user.
    """

    __slots__ = ("outcomes", "sessions")

    def __init__(self, next_session_id: int = 1, outcomes: Outcomes | None = None) -> None:
        self.sessions = Sessions(next_session_id)
        self.outcomes = Outcomes() if outcomes is None else outcomes

    def open(self, now_ms: int, limits: ApplyLimits) -> SessionResult | Refused:
        count = len(self.sessions)
        if count >= limits.sessions:
            message = f"{count} sessions are open, the limit sessions is {limits.sessions}"
            return Refused(Reason.TOO_MANY_SESSIONS, message)
        return SessionResult(self.sessions.open(now_ms))

    def close(self, session_id: int) -> SessionResult | Refused:
        if self.sessions.get(session_id) is None:
            return no_session(session_id)
        self._end(session_id)
        return SessionResult(session_id)

    def find(
        self,
        identity: RequestId,
        request_hash: bytes,
        now_ms: int,
        limits: ApplyLimits,
        user_id: int = 0,
    ) -> Replayed | Refused | None:
        """Look up a request ID: return the stored result, an error, or None for a new request.

        If None is returned, there is guaranteed to be room to store the request's result.
        """
        found = self._look_up(identity, now_ms, limits, user_id, request_hash)
        if found is None or isinstance(found, Refused):
            return found
        if found.result is None:
            return Refused(Reason.ABANDONED, f"{named(identity)} was resolved as never applied")
        if found.request_hash != request_hash:
            return Refused(Reason.KEY_REUSED, f"{named(identity)} was used for another request")
        return Replayed(found.result, found.revision, found.omitted)

    def record(
        self,
        identity: RequestId,
        request_hash: bytes,
        result: Result,
        *,
        revision: int,
        now_ms: int,
        limits: ApplyLimits,
        user_id: int = 0,
    ) -> None:
        """Store the result of a newly executed request, so that retries get the same result."""
        packed = pack_outcome(request_hash, result, limits.outcome_reply_bytes)
        self._keep(identity, revision, packed, now_ms, user_id)

    def resolve(
        self, identity: RequestId, now_ms: int, limits: ApplyLimits, user_id: int = 0
    ) -> Resolved | Refused:
        """Return a request's stored result. If there is none, cancel the request permanently."""
        found = self._look_up(identity, now_ms, limits, user_id)
        if isinstance(found, Refused):
            return found
        if found is None:
            self._keep(identity, 0, ABANDONED, now_ms, user_id)
            return Resolved(None)
        return Resolved(found.result, found.revision, found.omitted)

    def age_out(self, now_ms: int, limits: ApplyLimits, commands: int) -> None:
        """Expire a limited number of idle sessions and old stored results.

        The limit grows with the log entry's number of commands, so that cleanup keeps up with
        writes.
        """
        budget = limits.expiries_per_entry + 2 * commands
        for _ in range(budget):
            session_id = self.sessions.first_idle(now_ms - limits.session_idle_ms)
            if session_id is None:
                break
            self._end(session_id)
        self.outcomes.age_out(now_ms - limits.key_retention_ms, budget)
        self.outcomes.sequences.prune(budget)

    def successor(self, leap: int) -> Deduplication:
        """Return the state for a restored cluster, which keeps idempotency keys but no sessions."""
        self.outcomes.sequences = SessionOutcomes()
        return Deduplication(self.sessions.next_id + leap, outcomes=self.outcomes)

    def _look_up(
        self,
        identity: RequestId,
        now_ms: int,
        limits: ApplyLimits,
        user_id: int,
        request_hash: bytes = b"",
    ) -> StoredOutcome | Refused | None:
        if isinstance(identity, KeyRequestId):
            found = self.outcomes.of_key(identity.key, user_id, request_hash)
        else:
            session_id, sequence = identity.session_id, identity.sequence
            session = self.sessions.get(session_id)
            if session is None:
                return no_session(session_id)
            first_unacked, _ = session
            if identity.first_unacked > first_unacked:
                first_unacked = identity.first_unacked
                self.outcomes.sequences.drop_below(session_id, first_unacked)
            if session != (first_unacked, now_ms):
                self.sessions.use(session_id, first_unacked, now_ms)
            if not first_unacked <= sequence < first_unacked + limits.session_window:
                return _outside(session_id, sequence, first_unacked, limits)
            found = self.outcomes.of_sequence(session_id, sequence)
        if found is None and self.outcomes.are_full(limits):
            return _full(self.outcomes, limits)
        return found

    def _keep(
        self, identity: RequestId, revision: int, packed: bytes, now_ms: int, user_id: int
    ) -> None:
        if isinstance(identity, KeyRequestId):
            self.outcomes.add_key(identity.key, now_ms, revision, packed, user_id)
        else:
            self.outcomes.sequences.add(identity.session_id, identity.sequence, revision, packed)

    def _end(self, session_id: int) -> None:
        self.sessions.end(session_id)
        self.outcomes.sequences.drop_below(session_id)


def no_session(session_id: int) -> Refused:
    return Refused(Reason.SESSION_EXPIRED, f"session {session_id} does not exist (any more)")


def _outside(session_id: int, sequence: int, first_unacked: int, limits: ApplyLimits) -> Refused:
    if sequence < first_unacked:
        message = f"sequence {sequence} of session {session_id} was acknowledged"
        return Refused(Reason.SESSION_EXPIRED, f"{message}, as all below {first_unacked}")
    message = f"sequence {sequence} of session {session_id}: {first_unacked} is unacknowledged"
    return Refused(
        Reason.OVERLOAD, f"{message}, the limit session_window is {limits.session_window}"
    )


def named(identity: RequestId) -> str:
    if isinstance(identity, KeyRequestId):
        return f"idempotency key {shown(identity.key)}"
    return f"sequence {identity.sequence} of session {identity.session_id}"


def _full(outcomes: Outcomes, limits: ApplyLimits) -> Refused:
    message = (
        f"{len(outcomes)} outcomes of {outcomes.size_bytes} bytes are stored, the limits are"
        f" outcome_records {limits.outcome_records} and outcome_bytes {limits.outcome_bytes}"
    )
    return Refused(Reason.OVERLOAD, message)
