"""The faults that the race finder injects."""

from collections.abc import Collection
from typing import Literal, NamedTuple

import grpc

from kvraft.v1 import error_pb2
from kvraft_client._policy.retry import Effect
from kvraft_client._wire.pipeline import DETAILS_KEY, CallFailed

FaultName = Literal["lost_response", "lost_request", "stall", "crash"]
STALL_MAX_S = 3_600.0
"""A stall outlasts all locks, and the other leases whose TTL is below this limit. Longer TTLs are
retention periods, such as those of idempotency keys.
"""


class Injection(NamedTuple):
    """A fault at one call."""

    name: FaultName
    is_applied: bool
    """Whether the store executes the call before the fault."""


INJECTIONS = {
    "!lost_response": Injection("lost_response", is_applied=True),
    "!lost_request": Injection("lost_request", is_applied=False),
    "!stall": Injection("stall", is_applied=False),
    "!stall_after": Injection("stall", is_applied=True),
    "!crash": Injection("crash", is_applied=False),
    "!crash_after": Injection("crash", is_applied=True),
}
"""The injections by their words in a replay."""


def possible(names: Collection[str], effect: Effect, *, has_leases: bool) -> list[str]:
    """Return the words of the injections that can make a difference at a call."""
    useless = set() if has_leases else {"!stall", "!stall_after"}
    if effect is Effect.READ:
        useless |= {"!lost_request", "!crash_after"}
    return [word for word, each in INJECTIONS.items() if each.name in names and word not in useless]


def no_response() -> CallFailed:
    """Return the error of a call whose request or response was lost."""
    info = error_pb2.ErrorInfo(reason="UNKNOWN_RESULT", domain="kvraft")
    status = error_pb2.ErrorStatus()
    status.details.add(type_url="/google.rpc.ErrorInfo", value=info.SerializeToString())
    trailer = [(DETAILS_KEY, status.SerializeToString())]
    return CallFailed(grpc.StatusCode.UNAVAILABLE, "the race finder dropped a message", trailer)
