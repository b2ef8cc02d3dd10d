"""Converts between etcd's permissions and grants, and states the rights that etcd's reads need."""

from collections.abc import Iterable, Iterator
from typing import Final

from kvraft.core.checks.rights import AccessDenial, Rights, lacks
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.commands import Reason
from kvraft.core.format.etcd_commands import EtcdRange, EtcdTxn, bounds
from kvraft.core.format.results import Refused
from kvraft.core.view import StoreView
from kvraft.etcd.permission_pb2 import Permission

_ALL: Final = b"\0"
"""etcd's special key. As the start of a range, it means the lowest key; as the end, it means no
upper bound.
"""
VERBS: Final[dict[int, tuple[Verb, ...]]] = {
    Permission.READ: (Verb.READ,),
    Permission.WRITE: (Verb.WRITE,),
    Permission.READWRITE: (Verb.READ, Verb.WRITE),
}
_TYPES: Final = {frozenset(verbs): kind for kind, verbs in VERBS.items()}


def grants_on(key: bytes, range_end: bytes) -> dict[Verb, Grant]:
    """Return the grants to read and to write a range; none if etcd considers the range invalid."""
    start, end = bounds(key, range_end)
    if not key or start == end:
        return {}
    start = b"" if key == _ALL and range_end else start
    return {verb: Grant(verb, start, end) for verb in VERBS[Permission.READWRITE]}


def permissions_of(grants: Iterable[Grant]) -> list[Permission]:
    """Convert a role's grants to etcd permissions. Grants other than reading keys, writing keys and
    ADMIN are omitted, because etcd's API cannot express them.
    """
    ranges: dict[tuple[bytes, bytes | None], set[Verb]] = {}
    for verb, start, end in grants:
        if verb is Verb.ADMIN:
            return [Permission(permType=Permission.READWRITE, range_end=_ALL)]
        if verb in VERBS[Permission.READWRITE]:
            ranges.setdefault((start, end), set()).add(verb)
    return [
        Permission(
            permType=_TYPES[frozenset(verbs)],  # type: ignore[arg-type]  # a value of the enum
            key=start or _ALL,
            range_end=b"" if end == start + b"\0" else end or _ALL,
        )
        for (start, end), verbs in ranges.items()
    ]


def txn_denial(txn: EtcdTxn, _store: StoreView, rights: Rights) -> AccessDenial | None:
    """Return the denial, if any, for a read-only transaction. Both branches are checked, including
    all nested transactions.
    """
    needs = (Grant(Verb.READ, *each) for each in _ranges_of(txn))
    return next((lacks(rights, each) for each in needs if not rights.allows(*each)), None)


def _ranges_of(txn: EtcdTxn) -> Iterator[tuple[bytes, bytes | None]]:
    yield from (bounds(each.key, each.range_end) for each in txn.compares)
    for operation in txn.success + txn.failure:
        if isinstance(operation, EtcdTxn):
            yield from _ranges_of(operation)
        else:
            assert isinstance(operation, EtcdRange), "`apply` authorizes writes"
            yield bounds(operation.key, operation.range_end)


def lease_denial(lease_id: int, store: StoreView, rights: Rights) -> AccessDenial | None:
    """Check that the caller may see the names of all keys of a lease. The error names no key."""
    edges = (*rights.edges[Verb.READ], *rights.edges[Verb.SEE])
    if sees_all_keys(rights) or all(map(rights.sees_key, store.lease_samples(lease_id, edges))):
        return None
    text = f"permission denied: a lease has keys that user {rights.user!r} may not read"
    return AccessDenial(Refused(Reason.PERMISSION_DENIED, text))


def sees_all_keys(rights: Rights) -> bool:
    return rights.allows(Verb.READ) or rights.allows(Verb.SEE)
