"""The calls whose responses are recorded: every method in every situation, and some sequences."""

from itertools import count
from typing import NamedTuple

from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.outcomes import RequestFailure
from tests.support.nodes.samples import ETCD_PREFIX, KEY, METHODS, sample

NO_SPACE = RequestFailure(Reason.NO_SPACE, Outcome.NOT_APPLIED, "scripted failure")
TIMED_OUT = RequestFailure(Reason.DEADLINE, Outcome.UNKNOWN, "scripted failure")
UNDECODABLE = b"\x0a\xff"
STALE_FENCE = ("kvraft-fence", "app/l=1")
KV, LEASE, LOCK = (f"/kvraft.v1.{name}Service/" for name in ("KV", "Lease", "Lock"))
ETCD, ETCD_LEASE = "/etcdserverpb.KV/", "/etcdserverpb.Lease/"
BIG = {"key": b"big/", "range_end": b"big0"}
BIG_KEYS = 3_000


class Call(NamedTuple):
    path: str
    label: str
    request: dict | bytes
    user: str | None = "admin"
    metadata: tuple = ()
    failure: RequestFailure | None = None
    """The replica's answer to every write and every read barrier of the call."""
    responses: int = 1
    """Number of responses after which the client cancels a stream that does not end."""


def situations(path, numbers):
    for label, options in (
        ("without a credential", {"user": None}),
        ("without the right", {"user": "nobody"}),
        ("for another cluster", {"metadata": (("kvraft-cluster", "other"),)}),
        ("with a stale fence", {"metadata": (STALE_FENCE,)}),
        ("on a full node", {"failure": NO_SPACE}),
        ("timed out", {"failure": TIMED_OUT}),
        ("typical", {}),
    ):
        # Repeated wrong passwords are delayed, and the next login is refused meanwhile.
        if label == "typical" or not path.endswith(("/Login", "/Authenticate")):
            yield Call(path, label, sample(path, next(numbers)), **options)
    yield Call(path, "undecodable", UNDECODABLE)


def keys():
    yield Call(KV + "Put", "with the previous value", {**KEY, "return_previous": True})
    yield Call(KV + "Put", "without a key", {})
    yield Call(KV + "Put", "too large", {**KEY, "value": b"v" * (3 << 20)})
    yield Call(KV + "Put", "with an unknown feature", {**KEY, "must_understand": ["teleport"]})
    yield Call(KV + "Put", "with an unknown lease", {**KEY, "lease_id": 5})
    once = {**KEY, "value": b"once", "identity": {"idempotency_key": b"i" * 16}}
    yield Call(KV + "Put", "with a request ID", once)
    yield Call(KV + "Put", "repeated", once)
    yield Call(KV + "CompareAndSet", "conflict", {**KEY, "expect": {"absent": True}})
    yield Call(KV + "Get", "in the future", {**KEY, "revision": 999_999})
    yield Call(KV + "Get", "serializable", {**KEY, "consistency": "CONSISTENCY_SERIALIZABLE"})
    yield Call(ETCD + "Put", "with the previous value", {**KEY, "prev_kv": True})
    yield Call(ETCD + "Put", "without a key", {})
    yield Call(ETCD + "Put", "with an unknown lease", {**KEY, "lease": 5})
    yield Call(ETCD + "Range", "in the future", {**KEY, "revision": 999_999})
    watch = {"prefix": b"app/", "start_revision": 1}
    yield Call("/kvraft.v1.WatchService/Watch", "from the past", watch, responses=2)
    create = {"create_request": {**ETCD_PREFIX, "start_revision": 1, "prev_kv": True}}
    yield Call("/etcdserverpb.Watch/Watch", "from the past", create, responses=2)


def long_responses():
    for value in b"a" * 200, b"b" * 200:
        for first in range(0, BIG_KEYS, 100):
            puts = [{"key": b"big/%05d" % it, "value": value} for it in range(first, first + 100)]
            yield Call(KV + "Txn", "", {"then": [{"put": each} for each in puts]})
    past = BIG_KEYS // 100 + 5
    yield Call(KV + "List", "large", {"prefix": b"big/"})
    yield Call(KV + "List", "large, in the past", {"prefix": b"big/", "revision": past})
    yield Call(KV + "Get", "in the past", {"key": b"big/02999", "revision": past})
    for method in "Range", "RangeStream":
        yield Call(ETCD + method, "large", BIG)
        yield Call(ETCD + method, "large, in the past", {**BIG, "revision": past})
    yield Call(ETCD + "Range", "count only", {**BIG, "count_only": True})
    order = {"sort_order": "DESCEND", "sort_target": "MOD", "limit": 2, "keys_only": True}
    yield Call(ETCD + "Range", "sorted", {**BIG, **order})
    steps = [{"request_put": {"key": b"big/x"}}, {"request_range": BIG}]
    yield Call(ETCD + "Txn", "a write and a large range", {"success": steps})
    yield Call(ETCD + "DeleteRange", "large", {**BIG, "prev_kv": True})
    yield Call(ETCD + "Compact", "to the past", {"revision": past + 1})
    yield Call(ETCD + "Range", "compacted", {**BIG, "revision": past})


def leases_and_locks():
    yield Call(LEASE + "Grant", "with an ID", {"lease_id": 7, "ttl_ms": 600_000})
    yield Call(LEASE + "Grant", "too short", {"ttl_ms": 1})
    yield Call(KV + "Put", "with a lease", {**KEY, "lease_id": 7})
    yield Call(LEASE + "KeepAlive", "of a live lease", {"lease_id": 7})
    yield Call(LEASE + "Describe", "of a live lease", {"lease_id": 7})
    lock = {"names": [b"app/l"], "lease_id": 7, "wait_ms": 0}
    yield Call(LOCK + "Acquire", "free", {**lock, "key": b"1" * 16})
    yield Call(LOCK + "Acquire", "held", {**lock, "key": b"2" * 16})
    yield Call(LOCK + "Confirm", "held", {"key": b"1" * 16})
    yield Call(LOCK + "Describe", "held", {"name": b"app/l"})
    yield Call(LOCK + "Release", "held", {"key": b"1" * 16})
    yield Call(LEASE + "Revoke", "of a live lease", {"lease_id": 7})
    yield Call(ETCD_LEASE + "LeaseGrant", "with an ID", {"ID": 8, "TTL": 600})
    yield Call(ETCD_LEASE + "LeaseGrant", "again", {"ID": 8, "TTL": 600})
    yield Call(ETCD_LEASE + "LeaseKeepAlive", "of a live lease", {"ID": 8})
    yield Call("/v3lockpb.Lock/Lock", "free", {"name": b"app/m", "lease": 8})
    yield Call("/v3electionpb.Election/Campaign", "alone", {"name": b"app/v", "lease": 8})
    yield Call("/v3electionpb.Election/Leader", "elected", {"name": b"app/v"})
    yield Call(ETCD_LEASE + "LeaseTimeToLive", "of a live lease", {"ID": 8, "keys": True})
    yield Call(ETCD_LEASE + "LeaseRevoke", "of a live lease", {"ID": 8})


def every_method():
    numbers = count(1)
    yield Call(KV + "Put", "", {"key": b"app/e/1", "value": b"leader"})
    for path in sorted(METHODS, key=lambda path: path.endswith("/AuthDisable")):
        yield from situations(path, numbers)


SCRIPTS = {each.__name__: each for each in (every_method, keys, long_responses, leases_and_locks)}
"""Each script runs on a new node. Calls without a label only prepare the state."""
