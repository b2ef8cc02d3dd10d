"""The read side of the replicated state. Everything outside the state machine reads through it.

A node has one `StoreView` for its whole life, so its parts can keep it. The state machine updates
the view at three moments:

- At the end of each entry, the view shows that entry's effects.
- When an entry reaches a large delete, the view shows the state before that command until its last
  step. `revision` then includes the entry's earlier commands, but `index` does not.
- After a snapshot install, the view shows the new state.

A simple question goes to a table, as in `store.keys.entry(key)`. The view's methods answer the
questions that span several tables. A reader must not change a table, and must not keep one while
other work runs, because the view may then show another.
"""

from collections.abc import Collection, Iterator, Sequence
from itertools import islice
from operator import itemgetter

from kvraft.core.apply.authorization import Authorizer
from kvraft.core.apply.context import ApplyContext
from kvraft.core.apply.etcd_writes import plan_etcd
from kvraft.core.apply.keys import Keys
from kvraft.core.apply.lease_lifecycle import Lifetimes
from kvraft.core.apply.lock_queues import LockQueues
from kvraft.core.apply.removal import Removal
from kvraft.core.format.access_commands import Caller, Verb
from kvraft.core.format.commands import Configure, LeaseRevoke, Peer, Release
from kvraft.core.format.etcd_commands import EtcdTxn
from kvraft.core.format.limits import RANGE_READ_KEYS, Amounts
from kvraft.core.format.results import EtcdResult, LeaseDescription, Refused
from kvraft.core.format.versions import JOINT_EXPIRY_SINCE
from kvraft.core.tables.access import Owner
from kvraft.core.tables.etcd_reads import PageRead, RangeRead, Step
from kvraft.core.tables.history import HistoryPoint
from kvraft.core.tables.history_search import Scan, scan
from kvraft.core.tables.keyspace import Row, lease_of
from kvraft.core.tables.quotas import LeaseQuota
from kvraft.core.tables.state import State


class StoreView:
    """The state as readers see it. Only the state machine calls `attach` and `publish`."""

    def attach(
        self, context: ApplyContext, state: State, keys: Keys, locks: LockQueues, ends: Lifetimes
    ) -> None:
        """Show the state of another state machine."""
        self.access, self.history, self.locks = state.access, state.history, state.lock_requests
        self.invariants, self.guards, self.quotas = keys.invariants, keys.guards, keys.quotas
        self.sessions, self._outcomes = state.deduplication.sessions, state.deduplication.outcomes
        self._context, self._live, self._ended = context, state, state.ended
        self._queues = locks
        # These queries predict what `apply` would do, so the rules of `apply` answer them.
        self.acquisition, self.would_wait = locks.acquisition, locks.would_wait
        self.next_deadline_ms, self._plan = ends.next_deadline_ms, keys.plan
        self.denial = Authorizer(context, state).denial
        """Returns why access control would refuse a command now if the mode were ON, or None.

        The expiry of the caller's token is not checked. Use it for `Configure`, and for read-only
        transactions that do not go through the log.
        """
        self.publish()

    def publish(self, removal: Removal | None = None) -> None:
        """Show the last entry's effects, or the state before a large `removal` within it."""
        context = self._context
        self.revision, self.cluster_time_ms = context.revision, context.cluster_time_ms
        self.limits, self.version = context.limits, context.version
        self.cluster_id, self.cluster_name = context.cluster_id, context.cluster_name
        self.members = context.members
        """The members with their data directory IDs, by name. The mapping is never mutated."""
        if removal is None:
            self.index = context.index
            """The index of the last entry that has been applied completely."""
            self.keys, self.leases = self._live.keyspace, self._live.leases
        else:
            self.keys, self.leases = removal.earlier_keys, removal.earlier_leases

    @property
    def configuration(self) -> Configure:
        """The member list. In the initial list, all members are voters and have no address."""
        return self._context.configuration or Configure(0, tuple(map(Peer, sorted(self.members))))

    @property
    def entry_unix_ms(self) -> int:
        """The leader's wall-clock time of the newest entry; 0 if a snapshot was loaded since."""
        return self._context.unix_ms

    @property
    def next_token(self) -> int:
        """The fencing token of the next grant."""
        return self._queues.next_token

    # -- usage

    def amounts(self) -> Amounts:
        return Amounts(
            keys=len(self.keys),
            state_bytes=self.keys.size_bytes,
            leases=len(self.leases.table),
            outcome_bytes=self._outcomes.size_bytes,
            lock_requests=len(self.locks),
            ended_lock_requests=len(self._ended),
            events=len(self.history),
            history_bytes=self.history.size_bytes(self.version),
            granted_leases=self.leases.granted_count,
        )

    def totals(self) -> dict[str, int]:
        """Return the current usage of each store-wide limit that is tracked by a counter,
        in O(1).
        """
        return {
            "leases": self.leases.granted_count,
            "ttl_leases": self.leases.implicit_count,
            "invariants": self.invariants.count,
            "guards": self.guards.count,
            "sessions": len(self.sessions),
            "outcome_records": len(self._outcomes),
            "outcome_bytes": self._outcomes.size_bytes,
        }

    def usage(self) -> dict[str, int]:
        """Return the current usage of each adjustable upper limit, by name. This visits
        every lock.
        """
        locks = self.locks.locks.values()
        return self.totals() | {
            "ttl_max_ms": self.leases.largest_ttl_ms(),
            "waiters_per_lock": max((len(lock.queue) for lock in locks), default=0),
            "holders_per_lock": max((len(lock.holders) for lock in locks), default=0),
            "history_bytes": self.history.size_bytes(self.version),
            "state_bytes": self.keys.size_bytes,
        }

    @property
    def outcomes_are_full(self) -> bool:
        """Whether mutations are rejected, because their results cannot be stored for retries."""
        return self._outcomes.are_full(self.limits)

    # -- access control

    def lease_user(self, lease_id: int) -> Owner | None:
        """Return the owner of a lease, or None if the lease has none or does not exist."""
        user_id = self.leases.owner_of(lease_id)
        return self.access.owner(user_id) if user_id else None

    def lock_user(self, command: Release) -> Owner | None:
        """Return the owner of the lock request that a command would end, or None."""
        request_id = self.locks.released_by(command)
        user_id = request_id and self.locks.owners.user_of(request_id)
        return self.access.owner(user_id) if user_id else None

    def lease_quotas(self) -> list[LeaseQuota]:
        """Return the users' lease quotas with their use, sorted by user."""
        access, count_of = self.access, self.leases.count_of
        return sorted(
            LeaseQuota(access.owner(user_id).name, limit, count_of(user_id))
            for user_id, limit in access.lease_quotas.items()
        )

    def checked_keys(self, caller: Caller, lease_id: int, *, attaches: bool) -> int:
        """Return how many keys and locks the permission check examines if the caller uses
        a lease.
        """
        rights = self.access.rights(caller)
        if rights is None or rights.allows(Verb.WRITE) or lease_id not in self.leases:
            return 0
        is_own = self.leases.owner_of(lease_id) == rights.user_id
        return 0 if attaches and is_own else self._lease_extent(lease_id)

    # -- the past

    def read_past(self, page: PageRead) -> bool:
        """Read more of a page of keys at a past revision; return whether the page is complete.

        Between calls, the state may change or be replaced by a snapshot.
        """
        return page.read(self.history, self.keys, self.revision)

    def scan_history(self, start: bytes, end: bytes | None, after: int) -> Scan:
        """Find the next changes of a key range after a retained revision, with bounded work."""
        return scan(self.history, start, end, after, self.revision)

    def changed_keys(self, point: HistoryPoint, count: int) -> tuple[Iterator[bytes], HistoryPoint]:
        """Return the keys of about `count` events after `point`, and the point at which to
        continue.

        The history must still hold the events after `point`.
        """
        events, last = self.history.since(point, count)
        return map(itemgetter(0), events), last or HistoryPoint(self.revision)

    # -- etcd's API

    def evaluate(self, txn: EtcdTxn) -> EtcdResult | Refused:
        """Evaluate a validated, read-only transaction on the local state, without a log entry.

        This works at every cluster version. The result holds no keys or values, so the caller reads
        the transaction's ranges afterwards, as it does after applying a command.
        """
        plan = self._plan()
        plan.keyspace = self.keys  # the earlier keys, during a large command
        result = plan_etcd(plan, txn, self.history, self.version)
        assert not plan.steps, "the transaction is read-only"
        return result

    def read_range(self, read: RangeRead, limit: int = RANGE_READ_KEYS) -> list[Row] | None:
        """Return up to `limit` further rows of a range, with a bounded amount of work.

        A call may return fewer rows, or none, before the end: repeat it until `read.is_done`. To
        get only `read.count`, repeat it with the limit 0 until the count is not None.

        Return None if the history has dropped events that the read needs. Its `floor` is ignored.
        """
        return read.read(self.history, self.keys, self.revision, limit)

    def previous(
        self, step: Step, first: int = 0, limit: int = RANGE_READ_KEYS
    ) -> list[Row] | None:
        """Return the records that a put replaced or a delete removed, in key order.

        Skip `first` records, and return at most `limit`. Return None if the history has dropped the
        records. This node must already have applied the command that `step` belongs to.
        """
        if not step.outcome:
            return []
        if step.point.revision < self.history.compacted_revision:
            return None
        revision, earlier = step.point
        count = min(step.outcome - first, limit)
        events, _ = self.history.since(HistoryPoint(revision, earlier + first), count)
        return [(key, old) for key, old, _ in islice(events, count) if old is not None]

    # -- leases

    def describe_lease(self, lease_id: int) -> LeaseDescription | None:
        """Return a lease with all its keys, or None. The cost grows with the number of keys."""
        if lease_id not in self.leases:
            return None
        keys = tuple(self.leases.keys_of(lease_id))
        return self._describe(lease_id, keys)

    def expiry_group(self, lease_id: int) -> list[int]:
        """Return the sorted IDs of the leases that are certain to expire with a live lease.

        These are the lease itself, and the leases that the same command has created for the same
        TTL. That command is looked up in the history; without it, only the lease is returned.
        """
        lease = self.leases.live(lease_id)
        entry = None if lease.key is None else self.keys.entry(lease.key)
        revision = entry.mod_revision if entry else 0
        if revision <= self.history.compacted_revision or self.version < JOINT_EXPIRY_SINCE:
            return [lease_id]
        (written,) = self.history.after(revision - 1, 1)
        group = sorted(
            each
            for key, record, before, _ in written.events
            if (each := lease_of(record)) != lease_of(before)
            and self.keys.get(key) == record
            and self.leases.get(each) == lease._replace(key=key)
        )
        return group if lease_id in group else [lease_id]

    def lease_samples(self, lease_id: int, edges: Sequence[bytes]) -> Collection[bytes]:
        """Return a sample of a lease's keys that suffices for a permission check: see
        `Leases.samples`.
        """
        return self.leases.samples(lease_id, edges) if lease_id in self.leases else ()

    def list_leases(self, after: int, limit: int) -> tuple[list[LeaseDescription], bool]:
        """Return a page of the leases with IDs above `after`, and whether more leases follow."""
        ids = list(islice(self.leases.ids_after(after), limit + 1))
        return [self._describe(lease_id, ()) for lease_id in ids[:limit]], len(ids) > limit

    def _describe(self, lease_id: int, keys: tuple[bytes, ...]) -> LeaseDescription:
        lease = self.leases.live(lease_id)
        remaining_ms = max(0, lease.deadline_ms - self.cluster_time_ms)
        count = self.leases.key_count(lease_id)
        return LeaseDescription(lease_id, lease.ttl_ms, remaining_ms, keys, count)

    def lease_extent(self, command: Release | LeaseRevoke) -> int:
        """Return the number of keys and locks attached to the lease that a command would affect."""
        if isinstance(command, LeaseRevoke):
            return self._lease_extent(command.lease_id) if command.lease_id in self.leases else 0
        request_id = self.locks.released_by(command)
        if request_id is None or self.locks.live(request_id).is_turn:
            return 0
        return self._lease_extent(self.locks.live(request_id).lease_id)

    def _lease_extent(self, lease_id: int) -> int:
        return self.leases.key_count(lease_id) + self.locks.lock_count(lease_id)
