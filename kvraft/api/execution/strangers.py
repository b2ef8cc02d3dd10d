"""Bounds what strangers can hold on a node: connections, calls and buffered bytes.

A stranger is a caller without a valid credential while access control is on. Each connection and
each call has a `Reservation`, which counts against an `Allowance` for as long as its caller is a
stranger. The node adds the use of the allowances to its own limits, so strangers take no room from
users.

A full allowance never refuses the newcomer, which may be a probe, a login, or a user whose token
this node does not know yet. It evicts the oldest reservation of the address that holds the most. An
address's recent evictions count as held, so that strangers who keep returning give way first.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable
from functools import cache
from math import inf
from time import monotonic
from typing import Final

from kvraft.api.access.audit import Event
from kvraft.api.access.passwords import source_of
from kvraft.api.common.context import ABSENT, Credential
from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.execution.gateway import Gateway
from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import Outcome, Reason
from kvraft.scheduling.scheduler import Job, Priority

FAIR_SHARE_COUNT: Final = 4
"""Addresses that hold at most this many connections or calls are treated equally, and are evicted
last.
"""
FAIR_SHARE_BYTES: Final = 64 << 10
"""Addresses that hold at most this many buffered bytes are treated equally, and are evicted last.
"""
FORGET_S: Final = 60.0
"""An allowance resets its eviction counts after this long without an eviction."""
REMEMBERED_SOURCES: Final = 4_096
"""Maximum number of addresses whose evictions an allowance remembers."""
REVIEW_S: Final = 1.0
"""Interval at which the node rechecks the credentials of all reservations, and writes evictions to
the audit log.
"""
AUDITED_SOURCES: Final = 10
"""Maximum number of addresses with an audit line of their own in one review."""


class _Share:
    """The reservations of one address in one allowance, oldest first."""

    __slots__ = ("reservations", "used")

    def __init__(self, evictions: int) -> None:
        self.reservations: OrderedDict[Reservation, None] = OrderedDict()
        self.used = evictions
        """The total amount of the address's reservations, plus its count of recent evictions at the
        time when this share was created.
        """


class Allowance:
    """The amount of one resource that all strangers (callers without a valid credential) may hold
    together.
    """

    def __init__(
        self, resource: str, limit: int, fair_share: int, on_evicted: Callable[[str, str], None]
    ) -> None:
        """`on_evicted` gets the name of the resource and the source of each evicted reservation."""
        self.resource, self.limit = resource, limit
        self.used = self.evictions = 0
        self._fair_share, self._on_evicted = fair_share, on_evicted
        self._amounts: OrderedDict[Reservation, int] = OrderedDict()
        self._shares: dict[str, _Share] = {}
        self._over_share: dict[str, _Share] = {}
        """The shares that are larger than `fair_share`."""
        self._evicted: OrderedDict[str, int] = OrderedDict()
        """The number of recent evictions by address, with the latest address last."""
        self._evicted_at = -inf
        self._is_due = False

    def record(self, reservation: Reservation, amount: int) -> None:
        """Set the amount that a reservation holds. If the total then exceeds the limit,
        reservations are evicted in the next event loop iteration.
        """
        before, source = self._amounts.get(reservation, 0), reservation.source
        if amount == before:
            return
        if (share := self._shares.get(source)) is None:
            if monotonic() - self._evicted_at > FORGET_S:
                self._evicted.clear()
            share = self._shares[source] = _Share(self._evicted.get(source, 0))
        self.used += amount - before
        share.used += amount - before
        if amount:
            self._amounts[reservation], share.reservations[reservation] = amount, None
        else:
            del self._amounts[reservation], share.reservations[reservation]
        if share.reservations and share.used > self._fair_share:
            self._over_share[source] = share
        else:
            self._over_share.pop(source, None)
        if not share.reservations:
            del self._shares[source]
        if self.used > self.limit and not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._enforce_later)

    def is_over_share(self, source: str) -> bool:
        return source in self._over_share

    def has_evicted(self, source: str) -> bool:
        """Return whether this allowance has recently evicted a reservation of an address."""
        return source in self._evicted

    def enforce(self) -> None:
        """Evict reservations until the use is within the limit."""
        while self.used > self.limit:
            self.make_room()

    def make_room(self, newcomer: Reservation | None = None) -> bool:
        """Evict one reservation, but not `newcomer`. Return False if there is no other."""
        while len(self._amounts) > (newcomer in self._amounts):
            others = (
                it
                for it in self._over_share.values()
                if len(it.reservations) > (newcomer in it.reservations)
            )
            largest = max(others, key=lambda share: share.used, default=None)
            reservation = next(iter(self._amounts if largest is None else largest.reservations))
            reservation.review()  # this node may have learned the caller's token in the meantime
            if reservation.is_stranger:
                self._count_eviction(reservation.source)
                reservation.evict()
                return True
        return False

    def _count_eviction(self, source: str) -> None:
        self.evictions += 1
        self._evicted[source], self._evicted_at = self._evicted.pop(source, 0) + 1, monotonic()
        if len(self._evicted) > REMEMBERED_SOURCES:
            self._evicted.popitem(last=False)
        self._on_evicted(self.resource, source)

    def _enforce_later(self) -> None:
        self._is_due = False
        self.enforce()


class Reservation:
    """Tracks the resources of one connection or call, which count against an allowance while the
    caller has no valid credential. The owner must call `close` when the connection or call ends.
    """

    __slots__ = (
        "_address",
        "_allowance",
        "_bytes",
        "_end",
        "_strangers",
        "_was_over_share",
        "credential",
        "is_stranger",
        "source",
    )

    def __init__(
        self,
        strangers: Strangers,
        allowance: Allowance,
        address: str,
        credential: Credential,
        evict: Callable[[], None],
    ) -> None:
        """`evict` must end the connection or the call."""
        self._strangers, self._allowance, self._address = strangers, allowance, address
        self.credential, self._was_over_share = credential, False
        self._end: Callable[[], None] | None = evict
        self.is_stranger, self.source, self._bytes = False, "", 0
        strangers.track(self)
        self.review()

    def present(self, credential: Credential) -> None:
        """Replace the credential that determines whether the caller is a stranger."""
        self.credential = credential
        self.review()

    def review(self, includes: Callable[[Credential], bool] | None = None) -> None:
        """Check again whether the caller is a stranger. `includes` is an optional cached version of
        `Strangers.includes`.
        """
        if self in self._strangers.reservations:
            self._count(is_stranger=(includes or self._strangers.includes)(self.credential))

    def hold(self, size: int) -> None:
        """Record that the node keeps `size` bytes for this reservation."""
        self._bytes = size
        if self.is_stranger:
            self._strangers.buffers.record(self, size)

    def add(self, size: int) -> None:
        """Count more bytes of a stranger's call. They count until the call ends, because its
        handler may keep them.
        """
        if self.is_stranger:
            self.hold(self._bytes + size)

    def is_over_share(self) -> bool:
        """Return whether the caller is a stranger whose address holds more than its fair share. The
        work of such a caller gets a low priority.
        """
        if not self.is_stranger:
            return self._was_over_share  # the end of its call can wait too
        calls = self._strangers.calls
        return self._allowance.is_over_share(self.source) or calls.is_over_share(self.source)

    def evict(self) -> None:
        """End the connection or the call."""
        end = self._end
        self.close()
        if end is not None:
            end()

    def close(self) -> None:
        self._end, self._was_over_share = None, self.is_over_share()
        self._strangers.reservations.discard(self)
        self._count(is_stranger=False)

    def _count(self, *, is_stranger: bool) -> None:
        if is_stranger != self.is_stranger:
            self.is_stranger, self.source = is_stranger, self.source or source_of(self._address)
            self._allowance.record(self, int(is_stranger))
            self._strangers.buffers.record(self, self._bytes if is_stranger else 0)


class Strangers:
    """A node's limits on the connections, calls and buffers of unauthenticated callers."""

    def __init__(self, gateway: Gateway, limits: ServiceLimits) -> None:
        self._gateway, self._access_controller, self._limits = (
            gateway,
            gateway.access_controller,
            limits,
        )
        self.allowances: dict[str, Allowance] = {}
        self.calls = self._allow("calls", limits.stranger_calls, FAIR_SHARE_COUNT)
        self.buffers = self._allow("buffer_bytes", limits.stranger_bytes, FAIR_SHARE_BYTES)
        self.reservations: set[Reservation] = set()
        """All open reservations. Those of authenticated users are included, because a credential
        can expire or be revoked.
        """
        self.connections: dict[int, Reservation] = {}
        """The reservations of the open connections, by file descriptor."""
        self._evicted: Counter[tuple[str, str]] = Counter()
        self._reviewing = Job(gateway.scheduler, Priority.BACKGROUND, self._review)
        self._unreviewed: list[Reservation] = []

    @property
    def are_refused(self) -> bool:
        """Whether access control is enforced. Otherwise nobody is a stranger."""
        return self._access_controller.mode is Mode.ON

    def includes(self, credential: Credential) -> bool:
        """Return whether a credential's bearer is a stranger in this node's present state."""
        return self._access_controller.mode is Mode.ON and not self.is_valid(credential)

    def is_valid(self, credential: Credential) -> bool:
        """Return whether a credential identifies a user whom this node serves."""
        controller = self._access_controller
        if credential.is_recovery or credential == controller.recovery:
            return True
        if credential.is_derived:  # a node whose logins have a lifetime does not accept it
            credential = self._gateway.admitted(credential)
        node = controller.node
        rights = credential.rights(node.store.access, node.unix_ms)
        return rights is not None and not node.serving.is_locked

    def call(self, address: str, credential: Credential, evict: Callable[[], None]) -> Reservation:
        """Return the reservation of a new call."""
        return Reservation(self, self.calls, address, credential, evict)

    def listener(self, name: str, limit: int) -> ListenerAllowance:
        """Return the allowance of a listener that accepts up to `limit` connections."""
        most = min(limit, self._limits.stranger_connections)
        return ListenerAllowance(self, self._allow(f"{name}_connections", most, FAIR_SHARE_COUNT))

    def reservation_of(self, transport: asyncio.BaseTransport) -> Reservation:
        """Return a connection's reservation. A connection that no listener has admitted gets a
        reservation that is already closed.
        """
        sock = transport.get_extra_info("socket")
        if sock is None or (reservation := self.connections.get(sock.fileno())) is None:
            reservation = self.call("", ABSENT, transport.close)
            reservation.close()
        return reservation

    def error(self, outcome: Outcome) -> CallError:
        """Return the error of an evicted call."""
        text = "the call was ended, because callers without a valid credential hold too many calls"
        advice = "send a valid credential, or retry later"
        return CallError(Reason.OVERLOAD, outcome, f"{text} or bytes on this node", advice=advice)

    def track(self, reservation: Reservation) -> None:
        """Add a new reservation to those whose credentials are rechecked periodically."""
        self.reservations.add(reservation)
        self._reviewing.wake_in(REVIEW_S)

    def _allow(self, resource: str, limit: int, fair_share: int) -> Allowance:
        self.allowances[resource] = allowance = Allowance(
            resource, limit, fair_share, self._on_evicted
        )
        return allowance

    def _on_evicted(self, resource: str, source: str) -> None:
        self._evicted[resource, source] += 1

    def _review(self) -> bool:
        reservations, includes = self._unreviewed, cache(self.includes)
        if not reservations:
            self._audit()
            if self.are_refused or any(each.used for each in self.allowances.values()):
                reservations += self.reservations
        while reservations:
            reservations.pop().review(includes)
            if reservations and self._gateway.scheduler.should_yield():
                return True
        if self.reservations or self._evicted:
            self._reviewing.wake_in(REVIEW_S)
        return False

    def _audit(self) -> None:
        """Summarize the evictions, so that a flood cannot displace other lines of the audit log."""
        lines: Counter[tuple[str, str]] = Counter()
        for rank, ((resource, source), count) in enumerate(self._evicted.most_common()):
            lines[resource, source if rank < AUDITED_SOURCES else ""] += count
        self._evicted.clear()
        for (resource, source), count in lines.items():
            self._access_controller.audit.record(
                Event.REFUSAL,
                Reason.OVERLOAD.value,
                user="",
                address=source,
                reason="evicted, because callers without a valid credential hold too much",
                resource=resource,
                count=count,
            )


class ListenerAllowance:
    """The strangers' allowance at one listener (`kvraft.net.client_listener.ConnectionLimit`)."""

    def __init__(self, strangers: Strangers, allowance: Allowance) -> None:
        self._strangers, self._allowance = strangers, allowance
        self._reservations = strangers.connections

    @property
    def strangers(self) -> int:
        return self._allowance.used

    def admit(
        self, descriptor: int, address: str, evict: Callable[[], None], *, is_full: bool
    ) -> bool:
        reservation = Reservation(self._strangers, self._allowance, address, ABSENT, evict)
        if is_full and not self._allowance.make_room(reservation):
            reservation.close()
            return False
        self._reservations[descriptor] = reservation
        return True

    def is_over_share(self, descriptor: int) -> bool:
        return descriptor in self._reservations and self._reservations[descriptor].is_over_share()

    def is_returning(self, descriptor: int) -> bool:
        reservation = self._reservations.get(descriptor)
        return reservation is not None and self._allowance.has_evicted(reservation.source)

    def forget(self, descriptor: int) -> None:
        self._reservations.pop(descriptor).close()
