"""Bounds what strangers can hold on a node: connections, calls and buffered bytes.

A stranger is a caller without a valid credential while access control is on. Each connection and
each call is a `Claim`, which counts against an `Allowance` for as long as its caller is a stranger.
The node adds the use of the allowances to its own limits, so strangers take no room from users.

A full allowance never refuses the newcomer, which may be a probe, a login, or a user whose token
this node does not know yet. It evicts the oldest claim of the address that holds the most. An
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
from kvraft.core.access_commands import Mode
from kvraft.core.commands import Outcome, Reason
from kvraft.scheduler import Job, Priority

MODEST_CLAIMS: Final = 4
"""Addresses with up to this many connections or calls count as equal, and give way last."""
MODEST_BYTES: Final = 64 << 10
"""The same threshold for buffered bytes."""
FORGET_S: Final = 60.0
"""An allowance forgets all evictions after this long without another."""
REMEMBERED_SOURCES: Final = 4_096
"""Maximum number of addresses whose evictions an allowance remembers."""
REVIEW_S: Final = 1.0
"""Interval at which the node judges all claims again, and writes evictions to the audit log."""
AUDITED_SOURCES: Final = 10
"""Maximum number of addresses with an audit line of their own in one review."""


class _Share:
    """The claims of one address in one allowance, oldest first."""

    __slots__ = ("claims", "used")

    def __init__(self, evictions: int) -> None:
        self.claims: OrderedDict[Claim, None] = OrderedDict()
        self.used = evictions
        """The sum of the claims, and of the address's evictions before it held any of them."""


class Allowance:
    """The amount of one resource that all strangers together may hold."""

    def __init__(
        self, resource: str, limit: int, modest: int, on_evicted: Callable[[str, str], None]
    ) -> None:
        """`on_evicted` gets the name of the resource and the source of each evicted claim."""
        self.resource, self.limit = resource, limit
        self.used = self.evictions = 0
        self._modest, self._on_evicted = modest, on_evicted
        self._amounts: OrderedDict[Claim, int] = OrderedDict()
        self._shares: dict[str, _Share] = {}
        self._crowding: dict[str, _Share] = {}
        """The shares that are larger than `modest`."""
        self._evicted: OrderedDict[str, int] = OrderedDict()
        """The number of recent evictions by address, with the latest address last."""
        self._evicted_at = -inf
        self._is_due = False

    def record(self, claim: "Claim", amount: int) -> None:
        """Set a claim's amount. Any excess is evicted in the next event loop iteration."""
        before, source = self._amounts.get(claim, 0), claim.source
        if amount == before:
            return
        if (share := self._shares.get(source)) is None:
            if monotonic() - self._evicted_at > FORGET_S:
                self._evicted.clear()
            share = self._shares[source] = _Share(self._evicted.get(source, 0))
        self.used += amount - before
        share.used += amount - before
        if amount:
            self._amounts[claim], share.claims[claim] = amount, None
        else:
            del self._amounts[claim], share.claims[claim]
        if share.claims and share.used > self._modest:
            self._crowding[source] = share
        else:
            self._crowding.pop(source, None)
        if not share.claims:
            del self._shares[source]
        if self.used > self.limit and not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._enforce_later)

    def is_crowded_by(self, source: str) -> bool:
        return source in self._crowding

    def enforce(self) -> None:
        """Evict claims until the use is within the limit."""
        while self.used > self.limit:
            self.make_room()

    def make_room(self, newcomer: "Claim | None" = None) -> bool:
        """Evict one claim, but not `newcomer`. Return False if there is no other claim."""
        while len(self._amounts) > (newcomer in self._amounts):
            others = (
                it for it in self._crowding.values() if len(it.claims) > (newcomer in it.claims)
            )
            largest = max(others, key=lambda share: share.used, default=None)
            claim = next(iter(self._amounts if largest is None else largest.claims))
            claim.review()  # this node may have learned the caller's token in the meantime
            if claim.is_stranger:
                self._count_eviction(claim.source)
                claim.evict()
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


class Claim:
    """One connection or call. Its owner must call `close` when it ends."""

    __slots__ = (
        "_address",
        "_allowance",
        "_bytes",
        "_end",
        "_strangers",
        "_was_crowding",
        "credential",
        "is_stranger",
        "source",
    )

    def __init__(
        self,
        strangers: "Strangers",
        allowance: Allowance,
        address: str,
        credential: Credential,
        evict: Callable[[], None],
    ) -> None:
        """`evict` must end the connection or the call."""
        self._strangers, self._allowance, self._address = strangers, allowance, address
        self.credential, self._was_crowding = credential, False
        self._end: Callable[[], None] | None = evict
        self.is_stranger, self.source, self._bytes = False, "", 0
        strangers.track(self)
        self.review()

    def present(self, credential: Credential) -> None:
        """Replace the credential by which the caller is judged."""
        self.credential = credential
        self.review()

    def review(self, includes: Callable[[Credential], bool] | None = None) -> None:
        """Judge the caller again. `includes` is a cached form of `Strangers.includes`."""
        if self in self._strangers.claims:
            self._count(is_stranger=(includes or self._strangers.includes)(self.credential))

    def hold(self, size: int) -> None:
        """Record that the node keeps `size` bytes for this claim."""
        self._bytes = size
        if self.is_stranger:
            self._strangers.buffers.record(self, size)

    def add(self, size: int) -> None:
        """Count more bytes of a stranger's call. They count until the call ends, because its
        handler may keep them.
        """
        if self.is_stranger:
            self.hold(self._bytes + size)

    def is_crowding(self) -> bool:
        """Return whether the caller is one of many strangers at its address, and so can wait."""
        if not self.is_stranger:
            return self._was_crowding  # the end of its call can wait too
        calls = self._strangers.calls
        return self._allowance.is_crowded_by(self.source) or calls.is_crowded_by(self.source)

    def evict(self) -> None:
        """End the connection or the call."""
        end = self._end
        self.close()
        if end is not None:
            end()

    def close(self) -> None:
        self._end, self._was_crowding = None, self.is_crowding()
        self._strangers.claims.discard(self)
        self._count(is_stranger=False)

    def _count(self, *, is_stranger: bool) -> None:
        if is_stranger != self.is_stranger:
            self.is_stranger, self.source = is_stranger, self.source or source_of(self._address)
            self._allowance.record(self, int(is_stranger))
            self._strangers.buffers.record(self, self._bytes if is_stranger else 0)


class Strangers:
    """The allowances of one node."""

    def __init__(self, gateway: Gateway, limits: ServiceLimits) -> None:
        self._gateway, self._access_controller, self._limits = (
            gateway,
            gateway.access_controller,
            limits,
        )
        self.allowances: dict[str, Allowance] = {}
        self.calls = self._allow("calls", limits.stranger_calls, MODEST_CLAIMS)
        self.buffers = self._allow("buffer_bytes", limits.stranger_bytes, MODEST_BYTES)
        self.claims: set[Claim] = set()
        """All open claims, including those of users, whose credentials can end."""
        self.connections: dict[int, Claim] = {}
        """The claims of the open connections, by file descriptor."""
        self._evicted: Counter[tuple[str, str]] = Counter()
        self._reviewing = Job(gateway.scheduler, Priority.BACKGROUND, self._review)
        self._unreviewed: list[Claim] = []

    @property
    def are_refused(self) -> bool:
        """Whether access control is enforced. Otherwise nobody is a stranger."""
        return self._access_controller.mode is Mode.ON

    def includes(self, credential: Credential) -> bool:
        """Return whether a credential's bearer is a stranger in this node's present state."""
        return self._access_controller.mode is Mode.ON and not self.is_valid(credential)

    def is_valid(self, credential: Credential) -> bool:
        """Return whether a credential identifies a user whom this node serves."""
        keeper = self._access_controller
        if credential.is_recovery or credential == keeper.recovery:
            return True
        if credential.is_derived:  # a node whose logins have a lifetime does not accept it
            credential = self._gateway.admitted(credential)
        node = keeper.node
        rights = credential.rights(node.machine.access, node.unix_ms)
        return rights is not None and not node.serving.is_locked

    def call(self, address: str, credential: Credential, evict: Callable[[], None]) -> Claim:
        """Return the claim of a new call."""
        return Claim(self, self.calls, address, credential, evict)

    def listener(self, name: str, limit: int) -> "Entrance":
        """Return the allowance of a listener that accepts up to `limit` connections."""
        most = min(limit, self._limits.stranger_connections)
        return Entrance(self, self._allow(f"{name}_connections", most, MODEST_CLAIMS))

    def claim_of(self, transport: asyncio.BaseTransport) -> Claim:
        """Return the claim of a connection. It is closed unless a listener has admitted it."""
        sock = transport.get_extra_info("socket")
        if sock is None or (claim := self.connections.get(sock.fileno())) is None:
            claim = self.call("", ABSENT, transport.close)
            claim.close()
        return claim

    def error(self, outcome: Outcome) -> CallError:
        """Return the error of an evicted call."""
        text = "the call was ended, because callers without a valid credential hold too many calls"
        advice = "send a valid credential, or retry later"
        return CallError(Reason.OVERLOAD, outcome, f"{text} or bytes on this node", advice=advice)

    def track(self, claim: Claim) -> None:
        """Review a new claim regularly."""
        self.claims.add(claim)
        self._reviewing.wake_in(REVIEW_S)

    def _allow(self, resource: str, limit: int, modest: int) -> Allowance:
        self.allowances[resource] = allowance = Allowance(resource, limit, modest, self._on_evicted)
        return allowance

    def _on_evicted(self, resource: str, source: str) -> None:
        self._evicted[resource, source] += 1

    def _review(self) -> bool:
        claims, includes = self._unreviewed, cache(self.includes)
        if not claims:
            self._audit()
            if self.are_refused or any(each.used for each in self.allowances.values()):
                claims += self.claims
        while claims:
            claims.pop().review(includes)
            if claims and self._gateway.scheduler.should_yield():
                return True
        if self.claims or self._evicted:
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


class Entrance:
    """The strangers' allowance at one listener (`kvraft.net.client_listener.Admission`)."""

    def __init__(self, strangers: Strangers, allowance: Allowance) -> None:
        self._strangers, self._allowance = strangers, allowance
        self._claims = strangers.connections

    @property
    def strangers(self) -> int:
        return self._allowance.used

    def admit(
        self, descriptor: int, address: str, evict: Callable[[], None], *, is_full: bool
    ) -> bool:
        claim = Claim(self._strangers, self._allowance, address, ABSENT, evict)
        if is_full and not self._allowance.make_room(claim):
            claim.close()
            return False
        self._claims[descriptor] = claim
        return True

    def is_crowding(self, descriptor: int) -> bool:
        return descriptor in self._claims and self._claims[descriptor].is_crowding()

    def forget(self, descriptor: int) -> None:
        self._claims.pop(descriptor).close()
