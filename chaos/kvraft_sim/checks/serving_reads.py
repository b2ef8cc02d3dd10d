"""The calls by which a client can learn something from a node's local state."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from kvraft.core.view import StoreView
from kvraft.v1 import kv_pb2

SECRET: Final = b"secret"
"""A marker contained in every key, value and name that unauthenticated callers must not see."""
KEY: Final = SECRET + b"/0"
LEASE_ID: Final = 7

Fields = dict[str, Any]
_LOCAL: Final[Fields] = {"consistency": kv_pb2.CONSISTENCY_SERIALIZABLE}
_ALL: Final[Fields] = {"key": b"\0", "range_end": b"\0"}
_ALL_LOCAL: Final[Fields] = _ALL | {"serializable": True}


class Read(NamedTuple):
    """A request that changes nothing."""

    method: str
    """The gRPC path without its first slash."""
    fields: Callable[[StoreView], Fields] = lambda _: {}
    """Given the node's state machine, returns the fields of a request that the node can answer."""
    is_data: bool = True
    """Whether the read returns stored data. False for the status request, which a node answers even
    before it has caught up.
    """

    @property
    def is_etcd(self) -> bool:
        return not self.method.startswith("kvraft.")


def _oldest(state: StoreView) -> int:
    return max(state.history.compacted_revision, state.history.floor) + 1


GET: Final = Read("kvraft.v1.KVService/Get", lambda _: {"key": KEY} | _LOCAL)
BACKUP: Final = Read("kvraft.v1.ClusterService/Snapshot", lambda _: _LOCAL)
STATUS: Final = Read("kvraft.v1.ClusterService/Status", is_data=False)
ETCD_RANGE: Final = Read("etcdserverpb.KV/Range", lambda _: _ALL_LOCAL)
ETCD_WATCH: Final = Read("etcdserverpb.Watch/Watch", lambda _: {"create_request": _ALL})
READS: Final = (
    GET,
    Read(GET.method, lambda _: {"key": KEY}),
    Read(GET.method, lambda it: {"key": KEY, "revision": it.revision}),
    Read("kvraft.v1.KVService/List", lambda _: {"range": {}} | _LOCAL),
    Read("kvraft.v1.KVService/List", lambda it: {"range": {}, "revision": it.revision}),
    Read("kvraft.v1.WatchService/Watch", lambda _: {"range": {}}),
    Read("kvraft.v1.WatchService/Watch", lambda it: {"range": {}, "start_revision": _oldest(it)}),
    Read("kvraft.v1.WatchService/History", lambda _: {"ranges": [{}]}),
    Read("kvraft.v1.LeaseService/List"),
    Read("kvraft.v1.LeaseService/Describe", lambda _: {"lease_id": LEASE_ID}),
    Read("kvraft.v1.LockService/List"),
    Read("kvraft.v1.ClusterService/Contention"),
    Read("kvraft.v1.ClusterService/ListGuards"),
    Read("kvraft.v1.ClusterService/ListInvariants"),
    Read("kvraft.v1.AccessService/ListUsers"),
    Read("kvraft.v1.AccessService/ListRoles"),
    Read("kvraft.v1.AccessService/ListQuotas"),
    Read("kvraft.v1.AccessService/AccessStatus"),
    BACKUP,
    STATUS,
    ETCD_RANGE,
    Read(ETCD_RANGE.method, lambda _: {"key": KEY, "serializable": True}),
    Read(ETCD_RANGE.method, lambda it: _ALL_LOCAL | {"revision": it.revision}),
    Read("etcdserverpb.KV/RangeStream", lambda _: _ALL_LOCAL),
    Read("etcdserverpb.KV/Txn", lambda _: {"success": [{"request_range": _ALL_LOCAL}]}),
    ETCD_WATCH,
    Read(ETCD_WATCH.method, lambda it: {"create_request": _ALL | {"start_revision": _oldest(it)}}),
    Read("etcdserverpb.Lease/LeaseLeases"),
    Read("etcdserverpb.Lease/LeaseTimeToLive", lambda _: {"ID": LEASE_ID, "keys": True}),
    Read("etcdserverpb.Maintenance/HashKV"),
    Read("etcdserverpb.Maintenance/Snapshot"),
    Read("etcdserverpb.Maintenance/Status", is_data=False),
    Read("v3electionpb.Election/Leader", lambda _: {"name": SECRET}),
    Read("v3electionpb.Election/Observe", lambda _: {"name": SECRET}),
)
