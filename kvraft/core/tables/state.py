"""The replicated state, as a snapshot holds it. The state machine divides it among its parts."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Self

from kvraft.core.format.commands import Configure, GuardPrefix, Member, SetInvariant
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.restored_counters import waits_for_bootstrap
from kvraft.core.format.versions import ACCESS_SINCE, FIRST_VERSION
from kvraft.core.tables.access import Access
from kvraft.core.tables.deduplication import Deduplication
from kvraft.core.tables.history import History
from kvraft.core.tables.keyspace import Keyspace, Table
from kvraft.core.tables.leases import Leases
from kvraft.core.tables.locks import EndedLockRequests, LockRequests
from kvraft.core.tables.logins import Logins
from kvraft.core.tables.quotas import Quota

EMPTY_REVISION = 1
"""The revision of an empty store, as in etcd."""


@dataclass(slots=True, kw_only=True)
class State:
    """The whole replicated state. The field defaults describe an empty store.

    The tables are shared with the state machine, and never copied.
    """

    index: int = 0
    revision: int = EMPTY_REVISION
    cluster_time_ms: int = 0
    next_token: int = 1
    cluster_id: int = 0
    cluster_name: str = ""
    version: int = FIRST_VERSION
    members: Mapping[str, Member] = field(default_factory=dict)
    configuration: Configure | None = None
    limits: ApplyLimits = field(default_factory=ApplyLimits)
    keyspace: Keyspace = field(default_factory=Keyspace)
    history: History = field(default_factory=partial(History, EMPTY_REVISION))
    invariants: Sequence[SetInvariant] = ()
    guards: Sequence[GuardPrefix] = ()
    quotas: Sequence[Quota] = ()
    leases: Leases = field(default_factory=Leases)
    lock_requests: LockRequests = field(default_factory=LockRequests)
    ended: EndedLockRequests = field(default_factory=EndedLockRequests)
    deduplication: Deduplication = field(default_factory=Deduplication)
    access: Access = field(default_factory=Access)

    def tables(self) -> tuple[Table[Any, Any] | History, ...]:
        """Return everything that keeps old records while a snapshot is written."""
        leases, requests, access = self.leases, self.lock_requests, self.access
        sessions, outcomes = self.deduplication.sessions, self.deduplication.outcomes
        return (
            *(self.keyspace, self.history, leases.table, leases.owners, leases.foreign_keys),
            *(sessions.table, sessions.owners, outcomes.keyed),
            *(requests.table, requests.owners, self.ended.table),
            *(access.logins.table, access.token_deadlines.table),
        )

    def without_history(self) -> Self:
        """Return this state as if all revisions before the current one had been dropped."""
        return replace(self, history=History(self.revision))

    def successor(self, *, index: int, leap: int) -> Self:
        """Return the initial state of a new cluster restored from this state. Do not reuse `self`.

        The new state has no cluster ID, name or members. Its counters advance by `leap`, except for
        those that the bootstrap will set: see `restored_counters`.

        Sessions, active lock requests and the history are dropped, so old watches cannot resume.
        Idempotency keys and finished lock requests are kept, because clients may still retry them.
        Users, roles, the access mode and quotas are kept too. Logins are dropped, because some may
        have ended after the backup.
        """
        early = 0 if waits_for_bootstrap(self.version) else leap
        self.leases.next_id += early
        self.access.logins = Logins()
        if self.version >= ACCESS_SINCE:
            self.access.next_id += leap
        if self.version == ACCESS_SINCE:  # this version stores the counter only with a revision
            self.access.revision = self.access.revision or 1
        return replace(
            self,
            index=index,
            revision=self.revision + early,
            next_token=self.next_token + early,
            cluster_id=0,
            cluster_name="",
            members={},
            configuration=None,
            history=History(self.revision + early),
            lock_requests=LockRequests(self.lock_requests.next_id + early),
            deduplication=self.deduplication.successor(leap),
        )
