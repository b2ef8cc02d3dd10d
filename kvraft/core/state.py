"""The replicated state and its read methods. Only the state machine modifies the state."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from operator import itemgetter
from typing import Self

from kvraft.core.access import Access, AuditRecord, Owner
from kvraft.core.access_commands import ANONYMOUS, Caller, Verb
from kvraft.core.authorization import Authorizer
from kvraft.core.commands import (
    BareCommand,
    Command,
    Configure,
    Fence,
    GuardPrefix,
    LeaseRevoke,
    Member,
    Peer,
    Release,
    Request,
    SetInvariant,
)
from kvraft.core.deduplication import Deduplication
from kvraft.core.etcd_reads import PageRead, RangeRead, Row, Step, refuse_revision
from kvraft.core.frozen import Counters, FrozenState
from kvraft.core.guards import Guards, Invariants
from kvraft.core.history import History, HistoryPoint, Revision
from kvraft.core.history_search import Search, oldest_unix_ms, search
from kvraft.core.keyspace import Keyspace
from kvraft.core.leases import Leases
from kvraft.core.limits import RANGE_READ_KEYS, Amounts, ApplyLimits
from kvraft.core.locks import (
    EndedLockRequests,
    LockChange,
    LockRequest,
    LockRequests,
    blockers,
    describe_lock,
    list_locks,
    pending_locks,
    request_state,
)
from kvraft.core.logins import Logins
from kvraft.core.quotas import LeaseQuota, Quota, Quotas
from kvraft.core.results import (
    AcquireResult,
    Ending,
    KeyValue,
    LeaseDescription,
    LockDescription,
    LockRequestState,
    Page,
    Refused,
)
from kvraft.core.rights import AccessDenial, Rights
from kvraft.core.versions import ACCESS_SINCE, FIRST_VERSION

EMPTY_REVISION = 1
"""The revision of an empty store, as in etcd."""


class State:
    __slots__ = (
        "_authorizer",
        "_blind",
        "_caller",
        "_configuration",
        "_deduplication",
        "_ended",
        "_ending_leases",
        "_ending_requests",
        "_grants_left",
        "_guards",
        "_history",
        "_invariants",
        "_keyspace",
        "_leases",
        "_lock_requests",
        "_members",
        "_next_version",
        "_quotas",
        "_unix_ms",
        "_unsettled",
        "_user",
        "access",
        "audit",
        "changes",
        "cluster_id",
        "cluster_name",
        "cluster_time_ms",
        "commands",
        "index",
        "limits",
        "lock_changes",
        "next_token",
        "revision",
        "revisions",
        "rights_changed",
        "version",
    )

    def __init__(
        self,
        counters: Counters | None = None,
        *,
        cluster_id: int = 0,
        cluster_name: str = "",
        members: Mapping[str, Member] | None = None,
        configuration: Configure | None = None,
        limits: ApplyLimits | None = None,
        leases: Leases | None = None,
        keyspace: Keyspace | None = None,
        deduplication: Deduplication | None = None,
        invariants: Sequence[SetInvariant] = (),
        history: History | None = None,
        lock_requests: LockRequests | None = None,
        ended: EndedLockRequests | None = None,
        guards: Sequence[GuardPrefix] = (),
        version: int = FIRST_VERSION,
        access: Access | None = None,
        quotas: Sequence[Quota] = (),
    ) -> None:
        """Create an empty state, or assemble a state from the parts of a snapshot."""
        counters = counters or Counters(0, EMPTY_REVISION, 0, 1, 1, 1, EMPTY_REVISION, 1)
        self.index, self.revision = counters.applied_index, counters.revision
        self.cluster_time_ms = now_ms = counters.cluster_time_ms
        self.next_token = counters.next_token
        self.cluster_id, self.cluster_name = cluster_id, cluster_name
        self.limits = limits or ApplyLimits()
        self.version = self._next_version = version
        """The cluster version in effect for the current log entry, and for the next entry."""
        self._init_reports()
        self._members, self._configuration = dict(members or {}), configuration
        self._leases = leases or Leases(counters.next_lease_id)
        self._keyspace = Keyspace() if keyspace is None else keyspace
        self._deduplication = deduplication or Deduplication(counters.next_session_id)
        self._invariants = Invariants(invariants)
        self._history = History(counters.compacted_revision) if history is None else history
        if lock_requests is None:
            lock_requests = LockRequests(counters.next_place_id)
        self._lock_requests = lock_requests
        self._ended = EndedLockRequests() if ended is None else ended
        self._guards = Guards(guards)
        self._unsettled = pending_locks(lock_requests, lock_requests.locks, self.limits, now_ms)
        """Names of the locks whose first waiter may now be able to acquire the lock."""
        self._grants_left = 0
        self._ending_leases: set[int] = set()
        """IDs of the leases that expire in the log entry being applied; empty between entries."""
        self._ending_requests: frozenset[int] = frozenset()
        self._quotas = Quotas(quotas)
        self._init_access(access or Access())

    def _init_reports(self) -> None:
        self.revisions: list[int] = []
        """The store's revision after each command of the last entry."""
        self.changes: list[Revision] = []
        """The key changes made by the last applied log entry, grouped by revision."""
        self.lock_changes: list[LockChange] = []
        """The state changes of lock requests in the last applied entry, in order."""
        self.rights_changed = False
        """Whether the last entry changed a user, a role, a credential or the mode."""
        self.audit: list[AuditRecord] = []
        """The denials and the access commands of the last entry."""
        self.commands: Sequence[BareCommand | Request] = ()
        """The commands of the last entry, without `As`."""

    def _init_access(self, access: Access) -> None:
        self.access = access
        """Users, roles and the mode, with the checks for reads and watches."""
        sessions = self._deduplication.sessions
        self._authorizer = Authorizer(
            access, self._leases, sessions, self._lock_requests, self.version
        )
        self._unix_ms = 0
        # The rest describes the command that is being applied.
        self._caller, self._user = ANONYMOUS, ""
        self._blind: Rights | None = None
        """The caller's rights, if the command writes keys that the caller may not read."""

    # -- access control and quotas

    def denial(self, command: Command) -> AccessDenial | None:
        """Return why the mode ON would refuse a command now, or None. The expiry is not checked.

        Use this for `Configure`, and for read-only transactions that do not go through the log.
        """
        return self._authorizer.denial(command)

    def lease_owner(self, lease_id: int) -> int:
        """Return the `user_id` of a lease's owner, or 0 if it has none."""
        return (self._leases.owners.get(lease_id) or (0, 0))[0]

    def lease_user(self, lease_id: int) -> Owner | None:
        """Return the owner of a lease, or None if the lease has none or does not exist."""
        user_id = self.lease_owner(lease_id)
        return self.access.owner(user_id) if user_id else None

    def lock_user(self, command: Release) -> Owner | None:
        """Return the owner of the lock request that a command would end, or None."""
        request_id = self._lock_requests.released_by(command)
        owner = None if request_id is None else self._lock_requests.owners.get(request_id)
        return None if owner is None else self.access.owner(owner[0])

    def lease_quotas(self) -> list[LeaseQuota]:
        """Return the users' lease quotas with their use, sorted by user."""
        access, leases_of = self.access, self._leases.owners.leases_of
        return sorted(
            LeaseQuota(access.owner(user_id).name, limit, len(leases_of(user_id)))
            for user_id, limit in access.lease_quotas.items()
        )

    def checked_keys(self, caller: Caller, lease_id: int, *, attaches: bool) -> int:
        """Return the number of keys and locks that are examined if the caller uses a lease."""
        rights = self.access.rights(caller)
        if rights is None or rights.allows(Verb.WRITE) or not self.has_lease(lease_id):
            return 0
        is_own = self.lease_owner(lease_id) == rights.user_id
        return 0 if attaches and is_own else self._lease_extent(lease_id)

    def quotas(self) -> Sequence[Quota]:
        """Return all quotas with their use, sorted by prefix."""
        return self._quotas.rows()

    # -- reading

    @property
    def members(self) -> Mapping[str, Member]:
        """The members with their data directory IDs, by name. The mapping is never mutated."""
        return self._members

    @property
    def configuration(self) -> Configure:
        """The member list. In the initial list, all members are voters and have no address."""
        return self._configuration or Configure(0, tuple(map(Peer, sorted(self._members))))

    @property
    def state_bytes(self) -> int:
        """The total size of all keys and values."""
        return self._keyspace.size_bytes

    @property
    def key_count(self) -> int:
        return len(self._keyspace)

    @property
    def lease_count(self) -> int:
        """The number of granted leases, excluding implicit leases created by writes with a TTL."""
        return self._leases.granted_count

    def amounts(self) -> Amounts:
        return Amounts(
            keys=len(self._keyspace),
            state_bytes=self._keyspace.size_bytes,
            leases=len(self._leases.table),
            outcome_bytes=self._deduplication.outcomes.size_bytes,
            places=len(self._lock_requests),
            endings=len(self._ended),
            events=len(self._history),
            history_bytes=self._history.size_bytes,
        )

    def totals(self) -> dict[str, int]:
        """Return the present use of the limits on counts in the whole store, in constant time."""
        outcomes = self._deduplication.outcomes
        return {
            "leases": self._leases.granted_count,
            "ttl_leases": self._leases.implicit_count,
            "invariants": self._invariants.count,
            "guards": self._guards.count,
            "sessions": self.session_count,
            "outcome_records": len(outcomes),
            "outcome_bytes": outcomes.size_bytes,
        }

    def usage(self) -> dict[str, int]:
        """Return the present use of each adjustable limit that is a maximum. Visits every lock."""
        locks = self._lock_requests.locks.values()
        return self.totals() | {
            "ttl_max_ms": self._leases.largest_ttl_ms(),
            "waiters_per_lock": max((len(lock.queue) for lock in locks), default=0),
            "holders_per_lock": max((len(lock.holders) for lock in locks), default=0),
            "history_bytes": self._history.size_bytes,
            "state_bytes": self.state_bytes,
        }

    @property
    def outcomes_are_full(self) -> bool:
        """Whether mutations are rejected, because their results cannot be stored for retries."""
        return self._deduplication.outcomes.are_full(self.limits)

    def get(self, key: bytes) -> KeyValue | None:
        return self._keyspace.entry(key)

    def key_names(self, start: bytes, limit: int) -> list[bytes]:
        """Return the first `limit` keys from `start` on."""
        return list(islice(self._keyspace.between(start, None), limit))

    def page(
        self,
        start: bytes,
        end: bytes | None,
        *,
        limit: int,
        max_bytes: int,
        keys_only: bool = False,
    ) -> Page:
        return self._keyspace.page(
            start, end, limit=limit, max_bytes=max_bytes, keys_only=keys_only
        )

    @property
    def session_count(self) -> int:
        return len(self._deduplication.sessions)

    def invariants(self) -> Sequence[SetInvariant]:
        """Return all invariants, sorted by (key, is_prefix)."""
        return self._invariants.rows()

    # -- reading the past

    @property
    def compacted_revision(self) -> int:
        """The oldest revision that can still be read."""
        return self._history.compacted_revision

    @property
    def oldest_event_ms(self) -> int | None:
        """The cluster time of the oldest event in the history, or None if the history is empty."""
        return self._history.oldest_ms()

    def read_past(self, page: PageRead) -> bool:
        """Read more of a page of keys at a past revision; return whether the page is complete.

        Between calls, the state may change or be replaced by a snapshot.
        """
        return page.read(self._history, self._keyspace, self.revision)

    def get_at(self, key: bytes, revision: int) -> KeyValue | None:
        """Read a key at a past revision in a single step, without a bound on the work."""
        entries = self.page_at(key, key + b"\0", revision, limit=1, max_bytes=1).entries
        return entries[0] if entries else None

    def page_at(
        self,
        start: bytes,
        end: bytes | None,
        revision: int,
        *,
        limit: int,
        max_bytes: int,
        keys_only: bool = False,
    ) -> Page:
        """Read a page at a past revision in a single step, without a bound on the work."""
        page = PageRead(start, end, revision, limit=limit, max_bytes=max_bytes, keys_only=keys_only)
        while not self.read_past(page):
            pass
        return page.page()

    def history_after(self, revision: int, limit: int, events: int | None = None) -> list[Revision]:
        """Return the changes after `revision`, grouped by revision."""
        return self._history.after(revision, limit, events)

    def search_history(self, edges: Sequence[bytes], after: int, newest: int) -> Search:
        """Search a bounded part of the history for the changes of some key ranges."""
        return search(self._history, edges, after, newest)

    @property
    def oldest_event_unix_ms(self) -> int:
        """The wall-clock time of the oldest event in the history, or 0 if it has none."""
        return oldest_unix_ms(self._history)

    def changed_keys(self, revision: int, count: int) -> tuple[Iterator[bytes], int]:
        """Return the keys of about `count` events after a retained revision, and the revision up to
        which they are complete.
        """
        events, last = self._history.since(HistoryPoint(revision), count)
        return map(itemgetter(0), events), self.revision if last is None else last

    # -- reading for etcd's API

    @property
    def etcd_floor(self) -> int:
        """The revision of the last `Compact` command, or -1. kvraft's own API ignores it.

        etcd's API can read at a revision that is at least `etcd_floor` and `compacted_revision`. It
        can watch from a revision that is at least `etcd_floor` and above `compacted_revision`, or
        from revision 1 while `compacted_revision` is 1, because that revision has no events.
        """
        return self._history.floor

    def refuse_revision(self, revision: int) -> Refused | None:
        """Return FUTURE or COMPACTED if etcd's API cannot read at a positive revision, or None."""
        return refuse_revision(revision, self._history, self.revision)

    def read_range(self, read: RangeRead, limit: int = RANGE_READ_KEYS) -> list[Row] | None:
        """Return up to `limit` further rows of a range, with a bounded amount of work.

        A call may return fewer rows, or none, before the end: repeat it until `read.is_done`. To
        get only `read.count`, repeat it with the limit 0 until the count is not None.

        Return None if the history has dropped events that the read needs. `etcd_floor` is ignored.
        """
        return read.read(self._history, self._keyspace, self.revision, limit)

    def previous(self, step: Step) -> list[Row] | None:
        """Return the records that a put replaced or a delete removed, in key order.

        Return None if the history has dropped them. The state must have applied the command.
        """
        if not step.outcome:
            return []
        if step.moment.revision < self.compacted_revision:
            return None
        events, _ = self._history.since(step.moment, step.outcome)
        return [(key, old) for key, old, _ in islice(events, step.outcome) if old is not None]

    # -- leases

    def has_lease(self, lease_id: int) -> bool:
        return self._leases.get(lease_id) is not None

    def is_implicit_lease(self, lease_id: int) -> bool:
        """Return whether a live lease was created by a write with `ttl_ms`, and not granted."""
        return self._leases.is_implicit(lease_id)

    def describe_lease(self, lease_id: int) -> LeaseDescription | None:
        """Return a lease with all its keys, or None. The cost grows with the number of keys."""
        if not self.has_lease(lease_id):
            return None
        keys = tuple(self._leases.keys_of(lease_id))
        return self._describe(lease_id, keys)

    def list_leases(self, after: int, limit: int) -> tuple[list[LeaseDescription], bool]:
        """Return a page of the leases with IDs above `after`, and whether more leases follow."""
        ids = list(islice(self._leases.ids_after(after), limit + 1))
        return [self._describe(lease_id, ()) for lease_id in ids[:limit]], len(ids) > limit

    def _describe(self, lease_id: int, keys: tuple[bytes, ...]) -> LeaseDescription:
        ttl_ms, deadline_ms, _, _ = self._leases.live(lease_id)
        remaining_ms = max(0, deadline_ms - self.cluster_time_ms)
        count = self._leases.key_count(lease_id)
        return LeaseDescription(lease_id, ttl_ms, remaining_ms, keys, count)

    def next_deadline_ms(self) -> int | None:
        """Return the cluster time of the next expiry or postponed work, or None."""
        if self._unsettled or self._quotas.counting:
            return self.cluster_time_ms
        first = self.access.token_deadlines.next_removal_ms
        for each in self._leases.next_deadline_ms(), self._lock_requests.next_deadline_ms():
            if each is not None and (first is None or each < first):
                first = each
        return first

    def smallest_ttl_ms(self) -> int | None:
        return self._leases.smallest_ttl_ms()

    # -- locks

    @property
    def place_count(self) -> int:
        """The number of granted and queued lock requests."""
        return len(self._lock_requests)

    def places(self) -> Iterator[tuple[int, LockRequest]]:
        """Yield every active lock request with its ID, oldest first."""
        lock_requests = self._lock_requests
        return (
            (request_id, lock_requests.live(request_id))
            for request_id in lock_requests.table.between(0, None)
        )

    def holds(self, lock: bytes, token: int) -> bool:
        """Return whether a current holder of `lock` has this fencing token."""
        return self._lock_requests.holder(Fence(lock, token)) is not None

    def acquisition(self, key: bytes) -> AcquireResult | None:
        """Return the state of a lock request, or None if it is unknown or no longer remembered."""
        request_id = self._lock_requests.id_of(key)
        if request_id is not None:
            return request_state(self._lock_requests, request_id)
        ended = self._ended.get(key)
        if ended is None:
            return None
        return AcquireResult(ended[1], LockRequestState.ENDED, ending=Ending(ended[3]))

    def describe_lock(self, name: bytes, limit: int) -> LockDescription | None:
        return describe_lock(self._lock_requests, name, limit)

    def list_locks(
        self, after: bytes | None, prefix: bytes, limit: int
    ) -> tuple[list[LockDescription], bool]:
        """Return a page of the locks named after `after`, and whether more locks follow."""
        return list_locks(self._lock_requests, after, prefix, limit)

    def blockers(self, name: bytes) -> list[str]:
        """Return a lock's wait chain: a list of owners, each blocked by the next."""
        return blockers(self._lock_requests, name)

    def has_places(self, owner: bytes) -> bool:
        """Return whether an owner holds any lock or waits for one."""
        return bool(self._lock_requests.of_owner(owner))

    def lease_extent(self, command: Release | LeaseRevoke) -> int:
        """Return the number of keys and locks attached to the lease that a command would affect."""
        if isinstance(command, LeaseRevoke):
            return self._lease_extent(command.lease_id) if self.has_lease(command.lease_id) else 0
        request_id = self._lock_requests.released_by(command)
        if request_id is None:
            return 0
        return self._lease_extent(self._lock_requests.live(request_id).lease_id)

    def _lease_extent(self, lease_id: int) -> int:
        return self._leases.key_count(lease_id) + self._lock_requests.lock_count(lease_id)

    def guards(self) -> Sequence[GuardPrefix]:
        """Return all lock-guarded prefixes, in sorted order."""
        return self._guards.rows()

    # -- freezing

    def freeze(self) -> FrozenState:
        """Return a point-in-time view of the state without copying. The caller must release it."""
        return FrozenState(
            self._counters(),
            cluster_id=self.cluster_id,
            cluster_name=self.cluster_name,
            version=self.version,
            members=self._members,
            configuration=self._configuration,
            limits=self.limits,
            leases=self._leases.table,
            keyspace=self._keyspace,
            deduplication=self._deduplication,
            invariants=self._invariants.rows(),
            history=self._history,
            lock_requests=self._lock_requests.table,
            ended=self._ended.table,
            guards=self._guards.rows(),
            access=self.access,
            owners=(
                self._leases.owners,
                self._deduplication.sessions.owners,
                self._lock_requests.owners,
            ),
            quotas=self._quotas.rows(),
            foreign_keys=self._leases.foreign_keys,
        )

    def successor(self, *, index: int, leap: int) -> Self:
        """Return the initial state of a new cluster restored from this state. Do not reuse `self`.

        The new state has no cluster ID, name or members, and all ID counters advance by `leap`.
        Sessions, active lock requests and the history are dropped, so old watches cannot resume.
        Idempotency keys and finished lock requests are kept, because clients may still retry them.
        Users, roles, the access mode and quotas are kept too. Logins are dropped, because some may
        have ended after the backup.
        """
        old = self._counters()
        self._leases.next_id += leap
        self.access.logins = Logins()
        if self.version >= ACCESS_SINCE:
            self.access.next_id += leap
        if self.version == ACCESS_SINCE:  # this version stores the counter only with a revision
            self.access.revision = self.access.revision or 1
        counters = old._replace(
            applied_index=index,
            revision=old.revision + leap,
            next_token=old.next_token + leap,
            compacted_revision=old.revision + leap,
            next_place_id=old.next_place_id + leap,
        )
        return type(self)(
            counters,
            limits=self.limits,
            version=self.version,
            leases=self._leases,
            keyspace=self._keyspace,
            deduplication=self._deduplication.successor(leap),
            invariants=self._invariants.rows(),
            ended=self._ended,
            access=self.access,
            quotas=self._quotas.rows(),
            guards=self._guards.rows(),
        )

    def _counters(self) -> Counters:
        return Counters(
            self.index,
            self.revision,
            self.cluster_time_ms,
            self._leases.next_id,
            self.next_token,
            self._deduplication.sessions.next_id,
            self._history.compacted_revision,
            self._lock_requests.next_id,
        )
