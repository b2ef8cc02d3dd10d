"""Limits of the state machine and of requests, each with its unit and its reason."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

REVISION_LEAP = 1 << 32
"""Added to revisions and token counters by a restore, so that no number that was used before or
after the backup is ever used again."""


@dataclass(frozen=True, slots=True)
class ApplyLimits:
    """Limits that decide what `apply` answers.

    They are part of the replicated state (set by `Bootstrap`), because nodes with different ones
    would diverge.
    """

    touched_entries: int = 10_000
    """Most keys that one command may write or delete: keeps one `apply` under 50 ms."""
    expiries_per_entry: int = 1_000
    """Most leases that expire in one entry; the leader proposes the next one at once. As many
    sessions, idempotency keys and obsolete outcomes may be dropped, besides two for each
    command."""
    leases: int = 20_000
    """Most granted leases (each is renewed about every TTL/3)."""
    ttl_leases: int = 200_000
    """Most implicit leases, made by `ttl_ms` on a write; each ends with its key."""
    keys_per_lease: int = 10_000
    """Most keys of one lease, so that its end is bounded work."""
    ttl_min_ms: int = 1_000
    """Shortest TTL. With a shorter one, an election would end the lease."""
    ttl_max_ms: int = 24 * 3_600_000
    """Longest TTL: a day. Longer ownership should be a key without a lease."""
    value_bytes: int = 1 << 20
    """Largest value that an action (append, JSON) may produce: the same as for one in a request."""
    reply_bytes: int = 3 << 19
    """Bytes of keys and values in one reply; further values are left out and marked."""
    json_bytes: int = 1 << 19
    """Bytes of JSON that one command may parse or write: about 30 ms, 110 ms if it is nested 60
    deep. Further JSON clauses are mismatches, further JSON actions are refused."""
    written_bytes: int = 4 << 20
    """Most bytes of values that the updates of one command write. A short request can append to
    many large values, and copying 256 MiB takes 50 ms."""
    invariants: int = 1_000
    """Most invariants: bounds memory, and the work of deleting a range with immutable ones."""
    prefix_lengths: int = 32
    """Most different lengths of their prefixes: each write does a look-up for each length."""
    guards: int = 1_000
    """Most guarded prefixes, with at most `prefix_lengths` different lengths."""
    waiters_per_lock: int = 10_000
    """Most places queued for one lock."""
    holders_per_lock: int = 1_000
    """Most shared or counted holders of a lock: one release can cause as many grants."""
    locks_per_lease: int = 1_000
    """Most locks that one lease holds or waits for, so that its end is bounded work."""
    grants_per_entry: int = 1_000
    """Most grants in one entry, besides one for each of its commands; the next entry continues."""
    deadlock_steps: int = 20_000
    """Most places that one deadlock search visits, in about 50 ms: a full queue
    (`waiters_per_lock`) and the other places of its owners. Beyond that the wait is refused."""
    attach_ms: int = 10_000
    """Time after which a waiting place without a sign of life ends, or a grant that was not
    confirmed."""
    ended_places: int = 500_000
    """Most ended acquisitions that are remembered, with about 200 bytes each; a full table
    refuses."""
    ended_ms: int = 600_000
    """Time for which an ending is remembered: ten minutes, as for idempotency keys."""
    released_ms: int = 60_000
    """Time for which the ending is remembered if the holder has released the lock, or did not wait
    for it: longer than a copy of the request can be on its way. There are thousands of these a
    second."""
    sessions: int = 10_000
    """Most open sessions; a client process needs one."""
    session_window: int = 1_024
    """Most unacknowledged sequences of a session: enough for 256 callers and their retries."""
    session_idle_ms: int = 3_600_000
    """Idle time after which a session ends: an hour, longer than any client's retries."""
    key_retention_ms: int = 600_000
    """Time for which an idempotency key is remembered after completion: ten minutes. The client
    never re-sends later than half of it."""
    outcome_records: int = 1_000_000
    """Most stored outcomes of idempotency keys and sessions, however small."""
    outcome_bytes: int = 128 << 20
    """Memory for these outcomes: about 300,000 small ones, or 500 mutations with a key a second.
    None is dropped early: a full table refuses."""
    outcome_reply_bytes: int = 4_096
    """Largest stored reply. Of a longer one the outline is kept, and the revision to read at. At
    least one key (`key_bytes`) and 400 bytes, so that any outline fits."""
    history_revisions: int = 100_000
    """Revisions that the history keeps at least, as far as `history_bytes` allows."""
    history_ms: int = 3_600_000
    """Time that the history covers at least, as far as `history_bytes` allows: an hour of cluster
    time."""
    history_bytes: int = 64 << 20
    """Memory for old values and events; under heavy writing this limit decides."""
    history_removals: int = 1_000
    """Events that one entry may drop from the history, besides as many as it adds, and again as
    many up to this number. So dropping keeps up with writing, and never delays an `apply`."""

    state_bytes: int = field(default=0, kw_only=True)
    """Bytes of all keys and values, as leaders heed them (`RequestLimits`); 0: what most members
    have in their settings."""

    def changed(self, values: Mapping[str, int], version: int) -> "ApplyLimits | str":
        """Return these limits with some changed, or why that is not possible.

        `version`: the one that the cluster uses.
        """
        for name, value in values.items():
            if name not in CHANGEABLE or LIMITS_SINCE.get(name, version) > version:
                return f"there is no limit {name[:64]!a} that can be changed (see `kvraft limits`)"
            least, most = CHANGEABLE[name]
            if not least <= value <= most:
                return f"{name}: {least} to {most}, got {value}"
        return replace(self, **values)


OF_ALL_VERSIONS: tuple[str, ...] = ApplyLimits.__match_args__
"""The limits that every version of a cluster has, in order: all but those that are `kw_only`."""

_DAY_MS = 24 * 3_600_000
CHANGEABLE = {
    "leases": (1, 200_000),
    "ttl_leases": (1, 1_000_000),
    "ttl_max_ms": (_DAY_MS, 30 * _DAY_MS),
    "invariants": (1, 4_000),
    "guards": (1, 4_000),
    "waiters_per_lock": (1, 15_000),
    "holders_per_lock": (1, 4_000),
    "sessions": (10_000, 100_000),
    "key_retention_ms": (600_000, _DAY_MS),
    "outcome_records": (1_000_000, 4_000_000),
    "outcome_bytes": (128 << 20, 512 << 20),
    "history_revisions": (1_000, 1_000_000),
    "history_ms": (60_000, 7 * _DAY_MS),
    "history_bytes": (16 << 20, 256 << 20),
    "state_bytes": (1 << 20, 1 << 40),
}
"""The least and the greatest value that a running cluster can give to some of its limits.

Clients of any version count on the others, or they keep one `apply` or message short. `apply`
refuses what is outside, so a change of this table needs a new version of the cluster (`versions`).
"""
LIMITS_SINCE = {"state_bytes": 4}
"""The version of the cluster from which on a limit can be changed, if not with all others."""


@dataclass(frozen=True, slots=True)
class RequestLimits:
    """Limits checked before a command is proposed, so that a refusal means NOT_APPLIED."""

    key_bytes: int = 2_048
    """Longest key. Keys are in memory on every node, and in every event."""
    value_bytes: int = 1 << 20
    """Largest value: 1 MiB, similar to etcd (1.5 MiB a request). Larger data belongs elsewhere."""
    request_bytes: int = 3 << 19
    """Largest request: 1.5 MiB, etcd's default."""
    page_entries: int = 10_000
    """Most entries in one page of a list."""
    page_bytes: int = 1 << 20
    """Most bytes of keys and values in one page, which always has at least one entry."""
    state_bytes: int = 512 << 20
    """Bytes of all keys and values; above it only commands that free space are accepted."""
    clauses: int = 256
    """Most clauses in all conditions of one command."""
    condition_depth: int = 8
    """Most levels of AND, OR and NOT above a clause."""
    txn_operations: int = 256
    """Most operations of one transaction, including both branches and nested ones."""
    actions: int = 64
    """Most actions of one update."""
    pointer_bytes: int = 1_024
    """Longest JSON pointer."""
    idempotency_key_bytes: int = 128
    """Longest idempotency key."""
    lock_name_bytes: int = 512
    """Longest lock name: room for two Kubernetes names. It is in every fence."""
    owner_bytes: int = 64
    """Longest owner id: a UUID with room."""
    acquisition_key_bytes: int = 64
    """Longest key of an acquisition."""
    acquired_locks: int = 64
    """Most locks of one acquisition."""
    fences: int = 64
    """Most fences of one mutation: those of one acquisition."""
    lock_capacity: int = 1_000
    """Largest capacity of a counted lock, at most `holders_per_lock`."""
    attached_places: int = 1_000
    """Most places that one Attach keeps alive: 5 ms."""
    lease_id_max: int = (1 << 63) - 1
    """Largest lease id: a positive int64."""


MEMBERS_MAX = 8
"""Seven, and one more while a member is replaced."""
PLACE_ENTRIES = 4
"""What the end of an acquisition counts for in `touched_entries`, besides one for each of its
locks: it takes 12 us, the end of a key 3 us."""

JSON_DEPTH = 64
"""Most levels of arrays and objects in a JSON value; conditions and actions treat a deeper one as
no JSON."""

TABLE_CHUNK_RECORDS = 512
"""Records that a frozen view visits between two blocks: well under a millisecond."""

SNAPSHOT_BLOCK_BYTES = 1 << 16
"""Largest block of a state's encoding: one piece on a peer link."""

DISCARDED_PER_APPLY = 1_024
"""Earlier records of a released view that are freed in one `apply`, besides twice as many as it
wrote: few enough not to delay it."""

ENCODED_VALUE_BYTES = 1 << 26
"""Largest value that a decoder accepts, 64 times the default `value_bytes`; a larger one is
damage."""

ENCODED_DEPTH = 64
"""Deepest condition that is encoded or decoded, 8 times the default `condition_depth`."""

HISTORY_CHUNK_BYTES = 1 << 19
"""Bytes of history, as accounted, that are kept and freed as one chunk: 2,600 events, 0.4 ms. A
read of the past looks its key up in each chunk after its revision, 128 at most."""

HISTORY_EXTEND_EVENTS = 512
"""Events of one revision that go into one chunk, however large they are."""

PAST_KEY_STEPS = 20
"""Cost of one key in a read of the past, in look-ups of about 0.1 us; one more for each chunk."""

PAST_READ_STEPS = 10_000
"""Look-ups and indexed events in one turn of a read of the past: 1 to 2 ms."""


class Amounts(NamedTuple):
    """The amounts of everything in a state that takes memory; cheap to read."""

    keys: int
    state_bytes: int
    """Bytes of keys and values."""
    leases: int
    """Number of granted and implicit leases."""
    outcome_bytes: int
    """Memory of stored outcomes, as accounted."""
    places: int
    endings: int
    events: int
    history_bytes: int
    """Memory of the history, as accounted: a value that was written and replaced counts twice."""
