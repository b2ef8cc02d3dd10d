"""One synchronous caller, as in a web worker: `sync_client kvraft|etcd ENDPOINT [CA CERT KEY]`.

The program prints a line when it is ready. It then reads lines with a warm-up time, a measuring
time, a workload, the time limit of a call and optionally a number of threads that share the
client. It answers each with a line of JSON.
"""

import json
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import grpc

from kvraft.cli.testing.workloads import value_of
from kvraft.etcd import kv_pb2, lease_pb2, lock_pb2
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft.etcd.lease_pb2_grpc import LeaseStub
from kvraft.etcd.lock_pb2_grpc import LockStub
from kvraft_client import (
    Client,
    Conflict,
    LockTimeout,
    OutcomeUnknown,
    Transaction,
    Unavailable,
    actions,
)
from kvraft_client._policy.contention import conflict_pause

TIMEOUT_S = 60.0
"""The timeout of a request. The limit of a workload applies only to waiting for other callers."""
WORK_S = 0.003
SESSION_TTL_S = 86_400
OWN, COUNTER, LOCK = b"own/%d" % os.getpid(), b"counter", b"lock"
ORDER = OWN + b"-order"
"""No key may begin with `OWN/`, because etcd would take it for a request of the lock `OWN`."""
VALUES = map(value_of, count())
GAVE_UP = Conflict, LockTimeout, OutcomeUnknown, Unavailable, TimeoutError
CALLS: Counter[str] = Counter()
"""How often the increment has been computed, under "runs"."""


def _incremented(value: bytes, work_s: float = 0.0) -> bytes:
    CALLS["runs"] += 1
    if work_s:
        time.sleep(work_s)
    return b"%d" % (int(value) + 1)


class Kvraft:
    def __init__(self, client: Client, own: bytes = OWN) -> None:
        self._kv, self._own, self._entry = client, own, client.put(own, next(VALUES))

    def cas(self, _limit_s: float) -> None:
        self._entry = self._kv.cas(self._own, next(VALUES), expect=self._entry)

    def lock(self, _limit_s: float) -> None:
        with self._kv.lock(OWN):
            pass

    def update(self, _limit_s: float) -> None:
        self._kv.update(COUNTER, actions.add(1))

    def modify(self, limit_s: float) -> None:
        self._kv.modify(COUNTER, _incremented, timeout=limit_s)

    def modify_own(self, _limit_s: float) -> None:
        self._kv.modify(OWN, lambda _: next(VALUES))

    def transact(self, _limit_s: float) -> None:
        def order(t: Transaction) -> None:
            t.put(COUNTER, _incremented(t.get(COUNTER).value))
            t.put(ORDER, next(VALUES))

        self._kv.run_transaction(order)

    def locked(self, limit_s: float, work_s: float = 0.0) -> None:
        with self._kv.lock(LOCK, wait=limit_s) as lock:
            self._kv.put(COUNTER, _incremented(self._kv.get(COUNTER).value, work_s), fence=lock)

    def modify_locked(self, limit_s: float, work_s: float = 0.0) -> None:
        self._kv.modify(COUNTER, partial(_incremented, work_s=work_s), lock=LOCK, timeout=limit_s)

    shortest = modify_locked


class Etcd:
    """Blocking stubs. All locks share a lease, so a lock cycle has two commits, as on kvraft."""

    def __init__(self, channel: grpc.Channel, own: bytes = OWN) -> None:
        self._own = own
        self._kv, self._leases, self._locks = KVStub(channel), LeaseStub(channel), LockStub(channel)
        self._lease, self._revision = self._grant(), 0
        self.cas(TIMEOUT_S)

    def cas(self, _limit_s: float) -> None:
        response = self._put_if(_unchanged(self._own, self._revision), self._own, next(VALUES))
        assert response.succeeded, "unexpected conflict on a key that has only one writer"
        self._revision = response.header.revision

    def lock(self, limit_s: float) -> None:
        with self._holding(OWN, limit_s):
            pass

    def modify(self, limit_s: float, also: Callable[[], list[Any]] = list) -> None:
        """Retry like `Client.modify`: first at once, and then after a pause and a new read."""
        deadline, entry, conflicts = time.monotonic() + limit_s, self._counter(), 0
        read = kv_pb2.RequestOp(request_range=kv_pb2.RangeRequest(key=COUNTER))
        while time.monotonic() < deadline:
            unchanged = _unchanged(COUNTER, entry.mod_revision)
            puts = [_put(COUNTER, _incremented(entry.value)), *also()]
            request = kv_pb2.TxnRequest(compare=[unchanged], success=puts, failure=[read])
            response = self._kv.Txn(request, TIMEOUT_S)
            if response.succeeded:
                return
            (entry,) = response.responses[0].response_range.kvs
            if conflicts:
                left_s = max(0.0, deadline - time.monotonic())
                time.sleep(min(conflict_pause(conflicts, random.random()), left_s))
                entry = self._counter()
            conflicts += 1
        raise TimeoutError

    update = modify  # etcd cannot compute a value

    def transact(self, limit_s: float) -> None:
        """The same retry loop, whose transaction also writes an order."""
        self.modify(limit_s, lambda: [_put(ORDER, next(VALUES))])

    def locked(self, limit_s: float, work_s: float = 0.0) -> None:
        with self._holding(LOCK, limit_s) as key:
            fence = kv_pb2.Compare(target=kv_pb2.Compare.VERSION, key=key, version=1)
            response = self._put_if(fence, COUNTER, _incremented(self._counter().value, work_s))
            assert response.succeeded, "the lock was lost"

    modify_locked = locked  # the usual way with etcd

    def shortest(self, limit_s: float, work_s: float = 0.0) -> None:
        """Save steps by hand: read without a quorum, and delete the lock's key in the write."""
        key = self._acquire(LOCK, limit_s)
        value = _incremented(self._counter(serializable=True).value, work_s)
        put = _put(COUNTER, value)
        unlock = kv_pb2.RequestOp(request_delete_range=kv_pb2.DeleteRangeRequest(key=key))
        fence = kv_pb2.Compare(target=kv_pb2.Compare.VERSION, key=key, version=1)
        response = self._kv.Txn(
            kv_pb2.TxnRequest(compare=[fence], success=[put, unlock]), TIMEOUT_S
        )
        assert response.succeeded, "the lock was lost"

    @contextmanager
    def _holding(self, name: bytes, limit_s: float) -> Iterator[bytes]:
        yield (key := self._acquire(name, limit_s))
        self._locks.Unlock(lock_pb2.UnlockRequest(key=key), TIMEOUT_S)

    def _acquire(self, name: bytes, limit_s: float) -> Any:
        deadline = time.monotonic() + limit_s
        try:
            return self._locks.Lock(lock_pb2.LockRequest(name=name, lease=self._lease), limit_s).key
        except grpc.RpcError as error:
            if time.monotonic() < deadline:  # a timeout can also arrive as CANCELLED
                raise
            # etcd may have granted the lock just as the call timed out.
            self._leases.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=self._lease), TIMEOUT_S)
            self._lease = self._grant()
            raise TimeoutError from error

    def _grant(self) -> int:
        return self._leases.LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=SESSION_TTL_S), TIMEOUT_S).ID

    def _counter(self, *, serializable: bool = False) -> Any:
        request = kv_pb2.RangeRequest(key=COUNTER, serializable=serializable)
        return self._kv.Range(request, TIMEOUT_S).kvs[0]

    def _put_if(self, test: kv_pb2.Compare, key: bytes, value: bytes) -> Any:
        request = kv_pb2.TxnRequest(compare=[test], success=[_put(key, value)])
        return self._kv.Txn(request, TIMEOUT_S)


def _unchanged(key: bytes, revision: int) -> kv_pb2.Compare:
    return kv_pb2.Compare(target=kv_pb2.Compare.MOD, key=key, mod_revision=revision)


def _put(key: bytes, value: bytes) -> kv_pb2.RequestOp:
    return kv_pb2.RequestOp(request_put=kv_pb2.PutRequest(key=key, value=value))


def repeat(operation: Callable[[], None], warm_s: float, seconds: float) -> dict[str, Any]:
    """Return the latencies of the calls that succeeded within the measuring time. Of all calls,
    return the longest latency, how many succeeded, gave up, and had an unknown outcome, and how
    often they computed the increment.
    """
    CALLS.clear()
    begun, took_ms = time.monotonic() + warm_s, []
    succeeded = gave_up = unknown = slowest_ms = 0
    while (sent := time.monotonic()) < begun + seconds:
        try:
            operation()
        except GAVE_UP as error:
            gave_up += 1
            unknown += isinstance(error, OutcomeUnknown)
        else:
            succeeded += 1
            if begun <= (now := time.monotonic()) < begun + seconds:
                took_ms.append((now - sent) * 1_000)
        slowest_ms = max(slowest_ms, round((time.monotonic() - sent) * 1_000))
    counts = {"succeeded": succeeded, "gave_up": gave_up, "unknown": unknown, "runs": CALLS["runs"]}
    return {"took_ms": took_ms, "slowest_ms": slowest_ms, **counts}


def repeat_in_threads(operations: list[Callable[[], None]], *times: float) -> dict[str, Any]:
    """Like `repeat`, with one thread for each operation."""
    with ThreadPoolExecutor(len(operations)) as pool:
        reports = list(pool.map(lambda operation: repeat(operation, *times), operations))
    counts = ("succeeded", "gave_up", "unknown")
    return {
        "took_ms": [each for report in reports for each in report["took_ms"]],
        "slowest_ms": max(report["slowest_ms"] for report in reports),
        **{name: sum(report[name] for report in reports) for name in counts},
    }


def _connect(kind: str, endpoint: str, files: tuple[str, ...]) -> Callable[..., Any]:
    """Return a function that makes a caller with its own key, on one shared connection."""
    if kind != "etcd":
        tls = dict(zip(("ca", "cert", "key"), files, strict=False))
        return partial(Kvraft, Client(endpoint, timeout=TIMEOUT_S, **tls))
    if not files:
        return partial(Etcd, grpc.insecure_channel(endpoint))
    ca, cert, key = (Path(each).read_bytes() for each in files)
    return partial(Etcd, grpc.secure_channel(endpoint, grpc.ssl_channel_credentials(ca, key, cert)))


def main(kind: str, endpoint: str, *files: str) -> None:
    new_caller = _connect(kind, endpoint, files)
    store, callers = new_caller(), []
    operations = {
        "cas": store.cas,
        "lock": store.lock,
        "update": store.update,
        "modify": store.modify,
        "transact": store.transact,
        "locked": store.locked,
        "locked-work": partial(store.locked, work_s=WORK_S),
        "modify-locked": store.modify_locked,
        "modify-locked-work": partial(store.modify_locked, work_s=WORK_S),
        "shortest-work": partial(store.shortest, work_s=WORK_S),
    }
    print(json.dumps("ready"), flush=True)
    for warm_s, seconds, workload, limit_s, *more in map(str.split, sys.stdin):
        threads = int(more[0]) if more else 1
        times = float(warm_s), float(seconds)
        if threads == 1:
            report = repeat(partial(operations[workload], float(limit_s)), *times)
        else:
            callers += [new_caller(b"%s-%d" % (OWN, it)) for it in range(len(callers), threads)]
            calls = [partial(getattr(each, workload), float(limit_s)) for each in callers]
            report = repeat_in_threads(calls, *times)
        print(json.dumps(report), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
