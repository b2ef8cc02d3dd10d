"""Seeded random requests over a few keys, for the differential test."""

import random

from kvraft.etcd import lease_pb2
from kvraft.etcd.kv_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from tests.compat.store_pair import ALL_KEYS, StorePair, txn

KEYS = (
    *(b"\0", b"\0\0", b"job", b"job\0", b"job/", b"job/1", b"job/10", b"job/2", b"job0"),
    *(b"seat", b"seat/a", b"seat/\xff", "zü".encode(), b"\xff", b"\xff\xff"),
)
PREFIXES = ((b"job", b"joc"), (b"job/", b"job0"), (b"seat/", b"seat0"), (b"none", b"nonf"))
VALUES = (b"", b"\0", b"2", b"10", b"free", b"freed", b"\xff\x80", b'{"price": 2.50}')
LEASES = (1 << 40, (1 << 40) + 1, (1 << 63) - 1)
BOUNDS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


class RandomSteps:
    def __init__(self, pair: StorePair, seed: int) -> None:
        self._pair, self._random = pair, random.Random(seed)
        self._pick = self._random.choice

    def run(self, steps: int) -> None:
        pair = self._pair
        weights = {
            lambda: pair.call(self._put(self._pick(KEYS))): 22,
            lambda: pair.call(self._range()): 22,
            lambda: pair.call(self._delete(self._any_span())): 4,
            lambda: pair.call(self._transaction()): 26,
            lambda: pair.call(self._lease_request()): 14,
            lambda: pair.compact(self._revision()): 2,
            self._watch: 7,
            pair.cancel_a_watch: 2,
            pair.compare_events: 1,
        }
        for step in self._random.choices(list(weights), list(weights.values()), k=steps):
            step()
        pair.compare_events()
        pair.call(RangeRequest(**ALL_KEYS))

    def _rng(self, probability: float) -> bool:
        return self._random.random() < probability

    def _revision(self) -> int:
        """Return a recent revision, or one beside the current or the compacted revision."""
        now, compacted = self._pair.revision, self._pair.compacted
        center = self._pick((now, compacted or now, now - 5, now - self._random.randrange(30)))
        return max(1, center + self._pick((-1, 0, 1)))

    def _bounded_span(self) -> dict:
        ordered = sorted(self._random.sample(KEYS, 2))
        key, end = self._pick(((self._pick(KEYS), b""), self._pick(PREFIXES), ordered))
        return {"key": key, "range_end": end}

    def _any_span(self) -> dict:
        if self._rng(0.7):
            return self._bounded_span()
        key = self._pick(KEYS)
        return self._pick((ALL_KEYS, *({"key": key, "range_end": e} for e in (b"\0", b"job/1"))))

    def _range(self) -> RangeRequest:
        request = RangeRequest(
            **self._any_span(),
            **{bound: self._revision() for bound in BOUNDS if self._rng(0.1)},
            revision=self._revision() if self._rng(0.25) else 0,
            limit=self._pick((0, 0, 0, 0, -1, 1, 2, 4)),
            keys_only=self._rng(0.15),
            count_only=self._rng(0.1),
            serializable=self._rng(0.1),
        )
        if self._rng(0.5):
            request.sort_target, request.sort_order = self._pick(range(5)), self._pick(range(3))
        if request.sort_target and not request.sort_order:
            request.limit = 0  # etcd would apply the limit before it sorts
        if request.sort_target == RangeRequest.VALUE:
            request.keys_only = False  # the response would not show which keys are tied
        return request

    def _put(self, key: bytes) -> PutRequest:
        value = {"ignore_value": True} if self._rng(0.06) else {"value": self._pick(VALUES)}
        lease = self._pick((*[{}] * 12, {"ignore_lease": True}, *({"lease": n} for n in LEASES)))
        return PutRequest(key=key, prev_kv=self._rng(0.5), **value, **lease)

    def _delete(self, span: dict) -> DeleteRangeRequest:
        return DeleteRangeRequest(**span, prev_kv=self._rng(0.5))

    def _compare(self) -> Compare:
        target, name, operand = self._pick(
            (
                (Compare.VERSION, "version", self._pick(range(-1, 4))),
                (Compare.CREATE, "create_revision", self._pick((0, self._revision()))),
                (Compare.MOD, "mod_revision", self._pick((0, self._revision()))),
                (Compare.VALUE, "value", self._pick(VALUES)),
                (Compare.LEASE, "lease", self._pick((0, *LEASES))),
            )
        )
        span = self._any_span() if self._rng(0.3) else {"key": self._pick(KEYS)}
        given = {} if self._rng(0.05) else {name: operand}
        return Compare(target=target, result=self._pick(range(4)), **span, **given)

    def _transaction(self) -> TxnRequest:
        """Return a transaction that writes no key twice, which etcd does not always detect."""
        put_keys = self._random.sample(KEYS, 3)
        is_read_only = self._rng(0.2)

        def operations(unused, may_nest):
            for kind in self._random.choices("rrrpppddt", k=self._pick(range(5))):
                if kind == "r" or is_read_only:
                    yield self._range()
                elif kind == "p" and unused:
                    yield self._put(unused.pop())
                elif kind == "d":
                    key, end = (span := self._bounded_span()).values()
                    if not any(each == key or key < each < end for each in put_keys):
                        yield self._delete(span)
                elif may_nest:
                    yield branches(unused, unused, may_nest=False)

        def branches(*unused, may_nest):
            compare = [self._compare() for _ in range(self._pick((0, 1, 1, 1, 2)))]
            return txn(*(list(operations(each, may_nest)) for each in unused), compare)

        return branches([*put_keys], [*put_keys], may_nest=True)

    def _lease_request(self):
        lease = self._pick(LEASES)
        return self._pick(
            (
                *[lease_pb2.LeaseGrantRequest(ID=lease, TTL=self._pick((1000, 100_000)))] * 3,
                lease_pb2.LeaseRevokeRequest(ID=lease),
                lease_pb2.LeaseKeepAliveRequest(ID=lease),
                lease_pb2.LeaseTimeToLiveRequest(ID=lease, keys=self._rng(0.7)),
                lease_pb2.LeaseLeasesRequest(),
            )
        )

    def _watch(self) -> None:
        self._pair.watch(
            **self._any_span(),
            start_revision=self._revision() if self._rng(0.6) else 0,
            filters=[each for each in (0, 1) if self._rng(0.15)],
            watch_id=self._random.randrange(1000, 1 << 60) if self._rng(0.2) else 0,
            **{flag: self._rng(0.4) for flag in ("prev_kv", "progress_notify", "fragment")},
        )
