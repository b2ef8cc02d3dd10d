"""Merges the keepalives that a node receives, so that one command renews many leases.

A node has at most one renewal in flight for each lease and caller. Clients that repeat an
unanswered keepalive therefore add no work to a cluster that is behind. A keepalive never joins a
renewal that has already been sent, because that renewal's TTL may have begun before the keepalive
was sent. It waits for the next renewal instead.
"""

from collections.abc import Callable
from functools import partial
from itertools import islice
from math import inf

from kvraft.core.access_commands import Caller as User
from kvraft.core.commands import As, Command, LeaseKeepAlive, Outcome, Reason, RenewLeases
from kvraft.core.leases import lease_not_found
from kvraft.core.limits import RENEWED_LEASES
from kvraft.core.machine import StateMachine
from kvraft.core.results import SKIPPED, LeaseResult, RenewalResult
from kvraft.core.versions import MANY_LEASES_SINCE
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Caller, Deadlines, Done, RequestFailure

_KeepAlive = Caller[Answer | RequestFailure]


class _Group:
    """Keepalives of one caller, by lease ID."""

    __slots__ = ("by_lease", "expiry_ms")

    def __init__(self) -> None:
        self.by_lease: dict[int, list[_KeepAlive]] = {}
        self.expiry_ms: float = inf
        """The cluster time at which the first of these leases would expire."""

    def add(self, lease_id: int, keepalives: list[_KeepAlive], expiry_ms: float) -> None:
        self.by_lease.setdefault(lease_id, []).extend(keepalives)
        self.expiry_ms = min(self.expiry_ms, expiry_ms)


class KeepAlives:
    def __init__(
        self,
        limits: ReplicaLimits,
        machine: Callable[[], StateMachine],
        send: Callable[[Command, float, Done], None],
    ) -> None:
        """`send` passes a command to the leader, which may be this node."""
        self._machine, self._send = machine, send
        self._interval_s = limits.gather_ms / 1000
        self._send_at = -inf
        self.ready: dict[User | None, _Group] = {}
        """The keepalives that the next `flush` sends."""
        self._in_flight: dict[tuple[User | None, int], _Group] = {}
        """For each renewal in flight, the group that collects the keepalives which repeat it."""
        self._repeats: set[_Group] = set()  # those of the above that are not empty
        self.deadlines: Deadlines[_KeepAlive] = Deadlines()

    def add(self, user: User | None, lease_id: int, deadline: float, done: Done) -> None:
        """Accept a keepalive for a lease that exists in this node's state. Call `flush` next."""
        keepalive: _KeepAlive = Caller(deadline, done)
        self.deadlines.add(keepalive)
        group = self._in_flight.get((user, lease_id))
        if group is None:
            group = self._ready_group(user)
        else:
            self._repeats.add(group)
        group.add(lease_id, [keepalive], self._machine().first_expiry_ms((lease_id,)))

    def flush(self, now: float) -> None:
        """Send the ready keepalives, unless others were sent within the last `gather_ms`."""
        if now < self._send_at:
            return
        ready, self.ready, self._send_at = self.ready, {}, now + self._interval_s
        size = RENEWED_LEASES if self._machine().version >= MANY_LEASES_SINCE else 1
        for user, group in ready.items():
            leases = iter(group.by_lease.items())
            while part := dict(islice(leases, size)):
                self._renew(user, part)

    @property
    def expiry_ms(self) -> float:
        """The cluster time at which the first lease with an unsent keepalive would expire."""
        return min([each.expiry_ms for each in (*self.ready.values(), *self._repeats)], default=inf)

    def expire(self, now: float) -> None:
        for keepalive in self.deadlines.take_due(now):
            text = "the deadline passed before the renewal of the lease was committed"
            keepalive.finish(RequestFailure(Reason.DEADLINE, Outcome.UNKNOWN, text))

    def _ready_group(self, user: User | None) -> _Group:
        return self.ready.get(user) or self.ready.setdefault(user, _Group())

    def _renew(self, user: User | None, leases: dict[int, list[_KeepAlive]]) -> None:
        repeats, lease_ids = _Group(), tuple(leases)
        self._in_flight.update({(user, lease_id): repeats for lease_id in lease_ids})
        command = RenewLeases(lease_ids) if len(lease_ids) > 1 else LeaseKeepAlive(*lease_ids)
        deadline = max([each.deadline for keepalives in leases.values() for each in keepalives])
        done = partial(self._on_outcome, user, leases, repeats)
        self._send(command if user is None else As(user, command), deadline, done)

    def _on_outcome(
        self,
        user: User | None,
        leases: dict[int, list[_KeepAlive]],
        repeats: _Group,
        outcome: Answer | RequestFailure,
    ) -> None:
        self._repeats.discard(repeats)
        for lease_id in leases:
            del self._in_flight[user, lease_id]
        for lease_id, keepalives in repeats.by_lease.items():
            self._ready_group(user).add(lease_id, keepalives, repeats.expiry_ms)
        if not (isinstance(outcome, Answer) and isinstance(outcome.result, RenewalResult)):
            for keepalives in leases.values():
                self._finish(keepalives, outcome)
            return
        for (lease_id, keepalives), ttl_ms in zip(
            leases.items(), outcome.result.ttls_ms, strict=True
        ):
            if ttl_ms == SKIPPED:  # a command of its own is authorized, and audited, in full
                self._renew_alone(user, lease_id, keepalives)
                continue
            result = LeaseResult(lease_id, ttl_ms, ttl_ms) if ttl_ms else lease_not_found(lease_id)
            self._finish(
                keepalives, Answer(result, outcome.revision, outcome.index, outcome.denial)
            )

    def _renew_alone(self, user: User | None, lease_id: int, keepalives: list[_KeepAlive]) -> None:
        assert user is not None, "only a caller's rights make `apply` skip a lease"
        deadline = max([each.deadline for each in keepalives])
        self._send(As(user, LeaseKeepAlive(lease_id)), deadline, partial(self._finish, keepalives))

    def _finish(self, keepalives: list[_KeepAlive], outcome: Answer | RequestFailure) -> None:
        for keepalive in keepalives:
            self.deadlines.discard(keepalive)
            keepalive.finish(outcome)
