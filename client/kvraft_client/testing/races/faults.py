"""The faults that the race finder injects, and the steps at which each of them can fall."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Literal, NamedTuple

import grpc

from kvraft.v1 import error_pb2
from kvraft_client._policy.failures import Effect
from kvraft_client._wire.pipeline import DETAILS_KEY, CallFailed

FaultName = Literal[
    "lost_response", "lost_request", "late_request", "unavailable", "expire", "stall", "crash"
]
STALL_MAX_S = 3_600.0
"""A stall outlasts all locks, and the other leases whose TTL is below this limit. Longer TTLs are
retention periods, such as those of idempotency keys.
"""


class Injection(NamedTuple):
    """A fault at one step."""

    name: FaultName
    leases: frozenset[int] | None = None
    """The leases that end. None stands for the function's own leases at the time of the fault."""
    is_applied: bool = False
    """Whether the store executes the call before the fault."""
    is_noticed: bool = True
    """Whether the client knows of a stall as soon as the function continues. Otherwise the stall
    falls after the function's last look at its lock.
    """
    stall_s: float | None = None
    """The length of a stall. None stands for the longest TTL of the leases that end."""

    @property
    def is_variant(self) -> bool:
        """Whether this is one of the further forms of a stall or a crash."""
        return self.leases is not None and self.name != "expire"


class Holdings(NamedTuple):
    """The leases of a function's clients, by ID."""

    own: frozenset[int]
    ttl_keys: frozenset[int]
    """The part of `own` that writes with a TTL have created."""
    of_setup: frozenset[int]
    """The leases of the TTL keys that the setup has written."""
    ending_within: Mapping[float, frozenset[int]]
    """For each TTL of all these leases, the leases that a stall of that length ends."""


_AT_CALL = {
    "!lost_response": Injection("lost_response", is_applied=True),
    "!lost_request": Injection("lost_request"),
    "!stall": Injection("stall"),
    "!stall_after": Injection("stall", is_applied=True),
    "!crash": Injection("crash"),
    "!crash_after": Injection("crash", is_applied=True),
    "!late_request": Injection("late_request"),
    "!unavailable": Injection("unavailable"),
}
"""The injections by their words in a replay."""
BORROWED = "!stall+client"
ANY_EXPIRY = "!expire:"
"""The start of the words of the expiries that can fall before any call."""
UNREPORTED = "!unreported:"
"""The start of the word for a function that runs without `ProtectionLost`."""
AFTER_CALL = ("!stall_after", "!crash_after")
"""The words of the injections that can also fall before the code that follows the call."""


def before_call(
    effect: Effect, holdings: Holdings, expiries: Sequence[frozenset[int]]
) -> dict[str, Injection]:
    """Return the injections that can make a difference at a call, by their words. `expiries` has
    the leases that end with each TTL key that the call names.
    """
    useless = set() if holdings.own else {"!stall", "!stall_after"}
    if effect is Effect.READ:
        useless |= {"!lost_request", "!crash_after", "!late_request"}
    found = {word: each for word, each in _AT_CALL.items() if word not in useless}
    for at, leases in enumerate(expiries):
        found[f"!expire+{at + 1}" if at else "!expire"] = Injection("expire", leases)
    return found | dict(_variants(holdings))


def before_code(holdings: Holdings, *, follows_read: bool) -> dict[str, Injection]:
    """Return the injections before a function's code resumes, by their words."""
    own = holdings.own
    found = {"!stall": Injection("stall", own)} if own else {}
    if own - holdings.ttl_keys:
        found["!stall+unnoticed"] = Injection("stall", own, is_noticed=False)
    found |= {"!crash": Injection("crash", own), **dict(_variants(holdings))}
    found |= _short_stalls("!stall", holdings, is_noticed=False)
    if follows_read and not (own or holdings.of_setup):
        del found["!crash"]  # It ends no lease, and so has the outcome of a crash before the read.
    return found


def of_borrowed_client(holdings: Holdings, number: int) -> dict[str, Injection]:
    """Return the stalls of a function that has yet to make a call with a client of the setup."""
    leases, word = holdings.own | holdings.of_setup, f"{BORROWED}{number}"
    found = {word: Injection("stall", leases)} if leases else {}
    if holdings.own:
        found[f"{word}+unnoticed"] = Injection("stall", leases, is_noticed=False)
    for is_noticed in (True, False):
        found |= _short_stalls(word, holdings, is_noticed=is_noticed, offered=leases)
    return found


def _variants(holdings: Holdings) -> Iterator[tuple[str, Injection]]:
    if holdings.of_setup:
        yield "!stall+setup", Injection("stall", holdings.own | holdings.of_setup)
        yield "!crash+setup", Injection("crash", holdings.own | holdings.of_setup)
    if holdings.ttl_keys:
        yield "!crash+keys", Injection("crash", holdings.own - holdings.ttl_keys)
    yield from _short_stalls("!stall", holdings, is_noticed=True).items()


def _short_stalls(
    word: str, holdings: Holdings, *, is_noticed: bool, offered: frozenset[int] | None = None
) -> dict[str, Injection]:
    """Return the stalls that the leases with longer TTLs survive. `offered` has the leases of the
    stall that `word` itself stands for, by default the function's own.
    """
    seen = {holdings.own | holdings.of_setup, offered or holdings.own}
    found, suffix = {}, "" if is_noticed else "+unnoticed"
    for stall_s, leases in sorted(holdings.ending_within.items()):
        if leases not in seen and (is_noticed or leases & (holdings.own - holdings.ttl_keys)):
            stall = Injection("stall", leases, is_noticed=is_noticed, stall_s=stall_s)
            found[f"{word}+{stall_s:g}s{suffix}"] = stall
        seen.add(leases)
    return found


def error_of(name: FaultName) -> CallFailed:
    """Return the error with which a fault ends a call."""
    info = error_pb2.ErrorInfo(reason="UNKNOWN_RESULT", domain="kvraft")
    if name == "unavailable":
        info.reason, info.metadata["outcome"] = "NO_QUORUM", "NOT_APPLIED"
    status = error_pb2.ErrorStatus()
    status.details.add(type_url="/google.rpc.ErrorInfo", value=info.SerializeToString())
    trailer = [(DETAILS_KEY, status.SerializeToString())]
    return CallFailed(grpc.StatusCode.UNAVAILABLE, "the race finder dropped a message", trailer)
