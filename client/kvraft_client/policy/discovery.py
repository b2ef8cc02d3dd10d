"""Which endpoints a client uses that keeps up with the members.

An address is used only once a node of the client's cluster has answered there, and is given up only
for a list that a majority has confirmed. So neither an old list nor an address that cannot be
reached from here costs a call anything.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from kvraft_client.policy.retry import OTHER_CLUSTER, Failure

REFRESH_S = 3.0
"""Longest pause between two looks at the members. Replacing a member takes over a second, so of
three known members at least one is left at the next look.
"""
PAUSE_MIN_S = 0.25
"""Shortest pause, however many calls fail: about one election."""

_HINTS = frozenset({None, "NO_QUORUM", "NOT_LEADER", "SHUTTING_DOWN", OTHER_CLUSTER})

Names = Mapping[str, str | None]
"""By address: the name of the node that has answered there; None: none has."""


@dataclass(frozen=True, slots=True)
class Heard:
    """What the nodes say of the members."""

    confirmed: Mapping[str, str] | None = None
    """By name: the advertised endpoint, or "". None: no node reached a majority."""
    hearsay: Sequence[str] = ()
    """The endpoints that nodes without a majority know."""


def pause_s(uniform: float) -> float:
    """Return the seconds until the next look, which differ from client to client."""
    return REFRESH_S * (0.75 + uniform / 4)


def is_hint(failure: Failure) -> bool:
    """Whether a failure may mean that the members have changed."""
    return failure.reason in _HINTS


def to_check(given: Sequence[str], used: Names, heard: Heard) -> list[str]:
    """Return the addresses at which to ask who is there.

    The given ones are among them while a member is not reached otherwise.
    """
    if heard.confirmed is None:
        return [each for each in dict.fromkeys((*given, *heard.hearsay)) if not used.get(each)]
    reached = _of_members(given, used, heard.confirmed)
    is_missing = heard.confirmed.keys() - reached.values()
    wanted = (*(given if is_missing else ()), *heard.confirmed.values())
    return [each for each in dict.fromkeys(wanted) if each and each not in reached]


def to_use(given: Sequence[str], used: Names, heard: Heard, checked: Names) -> Names:
    """Return the endpoints to use from now on, at least one; `checked` have just answered."""
    every = {**used, **checked}
    if heard.confirmed is None:
        return every
    return _of_members(given, every, heard.confirmed) or every


def _of_members(given: Sequence[str], names: Names, members: Mapping[str, str]) -> Names:
    """Return the addresses that lead to members. A given one may be a proxy's; a member's last one
    holds while its present one is not known.
    """
    return {
        address: name
        for address, name in names.items()
        if name and name in members and (address in given or members[name] in (address, ""))
    }
