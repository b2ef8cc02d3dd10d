"""Explains a rejected TTL in the units that people use, with advice that fits the TTL."""

from collections.abc import Iterator

from kvraft.api.common.errors import CallError
from kvraft.core.format.commands import (
    Acquire,
    Command,
    CompareAndSet,
    LeaseGrant,
    Put,
    Request,
    Txn,
    Update,
)
from kvraft.core.format.limits import CHANGEABLE, ApplyLimits
from kvraft.formats.duration import duration_text


def explained_ttl(error: CallError, command: Command, limits: ApplyLimits) -> CallError:
    """Return the TTL_OUT_OF_RANGE error of a command with a new text.

    The state machine's own text cannot change, because it is stored in the replicated state. That
    text stays if the limits now allow all TTLs of the command, as they may for a replayed error.
    """
    ttls_ms = [*_ttls_ms(command)]
    least, most, ceiling = limits.ttl_min_ms, limits.ttl_max_ms, CHANGEABLE["ttl_max_ms"][1]
    if (ttl_ms := min(ttls_ms, default=least)) < least:
        fact, advice = f"is below the minimum of {duration_text(least)}", "use a longer TTL"
    elif (ttl_ms := max(ttls_ms, default=most)) > most:
        fact = f"exceeds the maximum of {duration_text(most)}"
        advice = (
            "use a shorter TTL, or raise the maximum with "
            f"`kvraft limits set ttl_max_ms={duration_text(ttl_ms)}`"
            if ttl_ms <= ceiling
            else f"use a shorter TTL, because no cluster allows more than {duration_text(ceiling)}"
        )
    else:
        return error
    fact = f"the TTL of {duration_text(ttl_ms)} {fact}"
    return CallError(error.reason, error.outcome, fact, advice=advice, more=error.more)


def _ttls_ms(command: object) -> Iterator[int]:
    match command:
        case Request():
            yield from _ttls_ms(command.mutation)
        case Txn():
            for operation in (*command.then, *command.orelse):
                yield from _ttls_ms(operation)
        case Put() | CompareAndSet() | Update() | LeaseGrant() | Acquire():
            if command.ttl_ms is not None:
                yield command.ttl_ms
