"""Calls of etcd's Lock and Election services, and the checks of their queue of keys.

A client holds the lock from the response that says so, until it sends its release or its lease
ends. During all that time, its key must be the oldest key of the queue. A client that has joined
earlier is therefore never overtaken, and no two clients hold the lock at once.
"""

from typing import Any, Final

import grpc

from kvraft.core.format.results import KeyValue
from kvraft.etcd import election_pb2, lock_pb2, mvcc_pb2
from kvraft.etcd.election_pb2 import LeaderKey, LeaderRequest, LeaderResponse
from kvraft_sim.clients.etcd.calls import EtcdClient, Failed, Route, received
from kvraft_sim.clients.etcd.checks import Asked, EtcdChecks
from kvraft_sim.clients.etcd.messages import in_one_line, key_value
from kvraft_sim.clients.etcd.sessions import Session
from kvraft_sim.cluster.applied_log import AppliedLog

NAME: Final = b"a-lock"
"""The name of both the lock and the election, which therefore share one queue of keys. The
workload's random deletes never touch these keys.
"""
_PREFIX: Final = NAME + b"/"
_RECIPE: Final = grpc.StatusCode.UNKNOWN
"""The gRPC status code of every Lock and Election error other than UNAVAILABLE, as in etcd."""
_NO_LEADER: Final = Failed(_RECIPE, "election: no leader")
_KEY_IS_GONE: Final = (
    Failed(_RECIPE, "mutex: session is expired"),
    Failed(_RECIPE, "election: not leader"),
)
_LEASE_IS_GONE: Final = Failed(_RECIPE, "etcdserver: requested lease not found")


def key_of(session: Session) -> bytes:
    return b"%b%x" % (_PREFIX, session.lease_id)


class Queue:
    """Makes and checks all clients' Lock and Election calls on one queue of keys. Create this
    object after the log listener that updates the reference model.
    """

    def __init__(self, checks: EtcdChecks, applied_log: AppliedLog) -> None:
        self._checks, self._model = checks, checks.model
        self._holders: dict[Session, LeaderKey] = {}
        applied_log.listeners.append(lambda _: self._check_holders())

    def keys(self, revision: int) -> list[KeyValue]:
        """Return the queue at a revision, oldest key first."""
        entries = self._model.entries_at(revision)
        queue = [entry for key, entry in entries.items() if key.startswith(_PREFIX)]
        return sorted(queue, key=lambda entry: entry.create_revision)

    def _first(self, revision: int) -> mvcc_pb2.KeyValue:
        """Return the oldest key at a revision, or an empty message."""
        queue = self.keys(revision)
        return key_value(queue[0].key, queue[0][1:6]) if queue else mvcc_pb2.KeyValue()

    def _since(self, asked: Asked) -> range:
        return range(asked.revision, self._model.revision + 1)

    def _report(self, kind: str, detail: object) -> None:
        queue = self.keys(self._model.revision)
        self._checks.report(kind, in_one_line(f"{detail}; the queue is now {queue}"))

    def _check_holders(self) -> None:
        leases = self._model.leases
        self._holders = {it: key for it, key in self._holders.items() if it.lease_id in leases}
        held = list(self._holders.values())
        if len(held) > 1:
            self._report("two-holders", held)
        elif held and self._first(self._model.revision).create_revision != held[0].rev:
            self._report("lock-lost", held[0])

    # -- Contenders

    async def lock(self, session: Session, route: Route) -> bool:
        """Call `Lock`, and return whether the session holds the lock."""
        asked = self._checks.asking()
        request = lock_pb2.LockRequest(name=NAME, lease=session.lease_id)
        if (response := await self._call(session, "Lock/Lock", route, request)) is None:
            return False
        first = self._first(revision := response.header.revision)
        if not response.key == first.key == key_of(session) or revision not in self._since(asked):
            self._report("lock-out-of-turn", f"{response} although the first key was {first}")
            return False
        rev = first.create_revision
        self._hold(session, LeaderKey(name=NAME, key=first.key, rev=rev, lease=first.lease))
        return True

    async def campaign(self, session: Session, route: Route, value: bytes) -> bool:
        """Call `Campaign`, and return whether the session leads."""
        asked = self._checks.asking()
        request = election_pb2.CampaignRequest(name=NAME, lease=session.lease_id, value=value)
        if (response := await self._call(session, "Election/Campaign", route, request)) is None:
            return False
        leader = response.leader
        leader_key = LeaderKey(
            name=NAME, key=key_of(session), rev=leader.rev, lease=session.lease_id
        )
        firsts = map(self._first, self._since(asked))
        has_led = any(
            (it.key, it.create_revision) == (leader_key.key, leader_key.rev) for it in firsts
        )
        if leader != leader_key or not has_led:
            self._report("lock-out-of-turn", response)
            return False
        self._hold(session, leader)
        return True

    def _hold(self, session: Session, key: LeaderKey) -> None:
        self._checks.count("etcd_locks_granted")
        self._holders[session] = key
        self._check_holders()

    async def proclaim(self, session: Session, route: Route, value: bytes) -> None:
        """Change the value of the holder's key, unless its lease has ended."""
        if (leader := self._holders.get(session)) is None:
            return
        request = election_pb2.ProclaimRequest(leader=leader, value=value)
        if (response := await self._call(session, "Election/Proclaim", route, request)) is not None:
            first = self._first(revision := response.header.revision)
            if (first.key, first.value, first.mod_revision) != (leader.key, value, revision):
                self._report("wrong-answer", f"{request} got {response}")

    async def release(self, session: Session, route: Route, *, resigns: bool = False) -> bool:
        """Call `Unlock` or `Resign`, and return whether the key is known to be deleted."""
        asked, key, leader = (
            self._checks.asking(),
            key_of(session),
            self._holders.pop(session, None),
        )
        if resigns and leader is not None:
            request: Any = election_pb2.ResignRequest(leader=leader)
            response = await self._call(session, "Election/Resign", route, request)
        else:
            request = lock_pb2.UnlockRequest(key=key)
            response = await self._call(session, "Lock/Unlock", route, request)
        if response is None:
            return False
        revision = response.header.revision
        if key in self._model.entries_at(revision) or revision not in self._since(asked):
            self._report("wrong-answer", f"{request} got {response}")
        return True

    async def _call(self, session: Session, method: str, route: Route, request: Any) -> Any:
        """Make a call, and return the response, or None if the call fails. Report a violation if
        the failure has no legitimate cause.
        """
        response = await session.client.call(method, route, request)
        if not isinstance(response, Failed):
            return response
        is_excused = session.has_failed_call and response in _KEY_IS_GONE
        is_alive = session.lease_id in self._model.leases
        if response in (*_KEY_IS_GONE, _LEASE_IS_GONE) and is_alive and not is_excused:
            self._report("place-lost", f"{request} got {response}")
        elif response.code is not _RECIPE:
            self._checks.check_temporary(request, response)
        session.has_failed_call = True
        return None

    # -- Observers

    async def ask_leader(self, client: EtcdClient, route: Route) -> None:
        """Call `Leader`, and check that it returns a key that was the oldest in the queue at some
        point during the call.
        """
        asked = self._checks.asking()
        response = await client.call("Election/Leader", route, LeaderRequest(name=NAME))
        if isinstance(response, LeaderResponse):
            revision = response.header.revision
            if response.kv != self._first(revision) or revision not in self._since(asked):
                self._report("wrong-leader", response)
        elif response == _NO_LEADER and all(map(self.keys, self._since(asked))):
            self._report("wrong-leader", response)

    async def observe(self, client: EtcdClient, route: Route) -> None:
        """Check that `Observe` reports each leader and each value at most once, and in order."""
        stream, last = client.open("Election/Observe", route, LeaderRequest(name=NAME)), (0, 0)
        while isinstance(response := await received(stream), LeaderResponse):
            self._checks.count("etcd_leaders_observed")
            seen = response.kv.create_revision, response.kv.mod_revision
            if response.kv != self._first(response.header.revision) or seen <= last:
                self._report("wrong-leader", f"{response} after {last}")
            last = seen
