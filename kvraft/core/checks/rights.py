"""The rights of one user, compiled so that a check is one binary search."""

from bisect import bisect_right
from collections.abc import Collection, Iterable
from typing import NamedTuple

from kvraft.core.checks.field_checks import shown
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.commands import Reason
from kvraft.core.format.prefixes import prefix_end
from kvraft.core.format.results import Refused

Edges = dict[Verb, list[bytes]]
"""For each verb, the sorted names at which the granted ranges alternately start and end."""

_FIRST_NAME = b"\0"  # keys and lock names are never empty
UNRANGED = frozenset({Verb.OPERATE, Verb.ADMIN, Verb.BACKUP})


def compile_grants(grants: Iterable[Grant]) -> Edges:
    """Merge adjacent and overlapping grants."""
    edges: Edges = {verb: [] for verb in Verb}
    for verb, start, end in sorted(grants, key=lambda grant: grant.start):
        known = edges[verb]
        if len(known) & 1:  # an earlier range has no upper bound
            continue
        if known and start <= known[-1]:
            last = known.pop()
            known += () if end is None else (max(last, end),)
        else:
            known.append(b"" if start == _FIRST_NAME else start)
            known += () if end is None else (end,)
    return {verb: [b""] for verb in Verb} if edges[Verb.ADMIN] else edges


class Rights:
    """The permissions of one credential. They can change, so get this object again for each
    request.
    """

    __slots__ = ("credential", "edges", "expires_unix_ms", "is_admin", "user", "user_id")

    def __init__(self, user: str, user_id: int, edges: Edges, credential: int = 0) -> None:
        self.user, self.user_id, self.edges, self.credential = user, user_id, edges, credential
        self.expires_unix_ms = 0
        """The wall-clock time at which the credential expires, or 0 for never."""
        self.is_admin = bool(edges[Verb.ADMIN])

    def allows_key(self, verb: Verb, name: bytes) -> bool:
        """Return whether the verb is granted on one key or lock name."""
        return bisect_right(self.edges[verb], name) & 1 == 1

    def allows_keys(self, verb: Verb, names: Collection[bytes]) -> bool:
        """Return whether the verb is granted on each of one or more names."""
        edges = self.edges[verb]
        is_one_range = self.allows(verb, min(names), max(names) + b"\0")
        return is_one_range or all(bisect_right(edges, name) & 1 for name in names)

    def allows(self, verb: Verb, start: bytes = b"", end: bytes | None = None) -> bool:
        """Return whether the verb is granted on a whole range, by default on everything.

        An empty or reversed range needs the verb on `start`.
        """
        edges = self.edges[verb]
        at = bisect_right(edges, start)
        return at & 1 == 1 and (at == len(edges) or (end is not None and end <= edges[at]))

    def allows_any(self, verb: Verb) -> bool:
        """Return whether the verb is granted on at least one name."""
        return bool(self.edges[verb])

    def sees_key(self, key: bytes) -> bool:
        """Return whether a listing may show a key's name."""
        return self.allows_key(Verb.SEE, key) or self.allows_key(Verb.READ, key)

    def sees_lock(self, name: bytes) -> bool:
        """Return whether a listing may show a lock."""
        return self.allows_key(Verb.SEE, name) or self.allows_key(Verb.LOCK, name)

    def missing(self, requirement: Grant) -> Grant | None:
        """Return the first part of a range that is not granted, or None if all of it is."""
        verb, start, end = requirement
        if self.allows(verb, start, end):
            return None
        edges = self.edges[verb]
        at = bisect_right(edges, start)
        if at & 1:
            start, at = edges[at], at + 1
        if at < len(edges) and (end is None or edges[at] < end):
            end = edges[at]
        return Grant(verb, start, end)

    def grants(self) -> list[Grant]:
        """Return the merged grants of all the user's roles, by verb and then by start."""
        return [
            Grant(verb, edges[at], edges[at + 1] if at + 1 < len(edges) else None)
            for verb, edges in self.edges.items()
            for at in range(0, len(edges), 2)
        ]


class AccessDenial(NamedTuple):
    """Why access control refuses a request while the mode is ON."""

    refused: Refused
    """The error for the client. It mentions only names that the request itself contained."""
    requirement: Grant | None = None
    """The missing grant. None if the caller is invalid, or the denial concerns a lease, a session
    or another user's lock request.
    """


NO_CREDENTIAL = AccessDenial(
    Refused(
        Reason.UNAUTHENTICATED,
        "the request has no valid credential, which access control requires; send a token or a"
        " client certificate",
    )
)
INVALID_CREDENTIAL = AccessDenial(
    Refused(
        Reason.UNAUTHENTICATED,
        "the credential is no longer valid, because it has expired or was revoked, or its user is"
        " disabled; ask an administrator for a new credential",
    )
)


def lacks(rights: Rights, requirement: Grant) -> AccessDenial:
    """Return the denial for a request that needs a grant which the user's rights do not fully
    cover.
    """
    requirement = rights.missing(requirement) or requirement
    message = (
        f"permission denied: user {rights.user!r} lacks the right {described(requirement)}; ask an"
        " administrator to grant it"
    )
    return AccessDenial(Refused(Reason.PERMISSION_DENIED, message), requirement)


def described(grant: Grant) -> str:
    """Return a grant in words, such as "write on prefix 'item/'"."""
    verb, start, end = grant
    word = verb.name.lower()
    if verb in UNRANGED:
        return word
    if start <= _FIRST_NAME and end is None:
        return f"{word} on everything"
    if end == start + b"\0":
        return f"{word} on {shown(start)}"
    if end == prefix_end(start):
        return f"{word} on prefix {shown(start)}"
    if start <= _FIRST_NAME and end is not None:
        return f"{word} on everything before {shown(end)}"
    return f"{word} from {shown(start)}" + (" on" if end is None else f" up to {shown(end)}")
