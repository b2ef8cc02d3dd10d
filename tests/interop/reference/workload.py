"""Keeps a reference client busy with all that it offers, and checks the results."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

from kvraft.v1.kv_pb2 import CompareAndSetRequest, GetRequest, PutRequest, UpdateRequest
from tests.harness.waiting import own_time, until
from tests.interop.reference.client import ReferenceClient

TTL_MS = 10_000
SLOWEST_S = 6.0
"""The limit of a call while a majority is healthy."""
INCREMENTERS = 4
PAUSE_S = 0.03
"""Between the steps of a thread, so that the nodes keep a share of the processors."""


class Workload:
    """The workloads with one `prefix` share a register and a lock. No call may fail."""

    def __init__(
        self, client: ReferenceClient, prefix: str, history, *, only_increments: bool = False
    ) -> None:
        self.client, self._prefix, self._history = client, prefix, history
        self._other_steps = [] if only_increments else [self._swap, self._hold_the_lock]
        self._counter = f"{prefix}{client.language}/counter".encode()
        self.increments: list[int] = []
        """The counter's value in each response."""
        self.holds: list[tuple[int, int]] = []
        """The fencing token of each hold of the lock, and the number that it wrote."""
        self.slowest: tuple[float, str] = (0.0, "")
        self._steps = Counter()
        self._is_over = threading.Event()

    def __enter__(self):
        self._lease = self.client.lease(TTL_MS)
        lease_id = self._lease.response().lease_id
        self._leased = PutRequest(key=self._counter + b"/alive", lease_id=lease_id)
        revision = self._call(self._leased).header.revision
        self._watch = self.client.watch(key=self._counter, start_revision=revision + 1)
        steps = [*[self._increment] * INCREMENTERS, *self._other_steps]
        self._pool = ThreadPoolExecutor(len(steps))
        self._threads = [self._pool.submit(self._repeat, *each) for each in enumerate(steps)]
        return self

    def __exit__(self, *_) -> None:
        self._is_over.set()
        self._pool.shutdown()
        for thread in self._threads:
            thread.result()

    def await_progress(self) -> None:
        """Wait until each thread has begun and finished a step, and the watch has followed."""
        before = self._steps.copy()

        def has_advanced() -> bool:
            for thread in self._threads:
                assert not thread.done(), repr(thread.exception())
            return all(self._steps[it] > before[it] + 1 for it in range(len(self._threads)))

        until(has_advanced, what=f"the {self.client.language} client makes progress")
        count = len(self.increments)
        self._timed("the watch", lambda: until(lambda: self._watch.events.qsize() >= count))

    def node(self) -> str:
        """Return the name of the node that the client uses."""
        return self._call(GetRequest(key=self._counter)).header.node

    def surplus(self) -> int:
        """Return by how much the counter exceeds the acknowledged increments, after the block."""
        return int(self._call(GetRequest(key=self._counter)).entry.value) - len(self.increments)

    def check(self) -> None:
        """Check the counter, the watch and the lease, after the block."""
        assert self.surplus() == 0, "an increment was lost or repeated"
        expected = list(range(1, len(self.increments) + 1))
        assert sorted(self.increments) == expected
        assert [int(self._watch.response().entry.value) for _ in expected] == expected
        assert self._watch.events.empty()
        assert self._lease.events.empty(), self._lease.error()
        assert self._call(GetRequest(key=self._leased.key)).entry.lease_id == self._leased.lease_id

    def _repeat(self, number: int, step) -> None:
        while not self._is_over.wait(PAUSE_S):
            step()
            self._steps[number] += 1

    def _timed(self, what: str, wait):
        began, result = own_time(), wait()
        self.slowest = max(self.slowest, (own_time() - began, what))
        return result

    def _call(self, request):
        return self._timed(type(request).__name__, lambda: self.client.call(request))

    def _increment(self) -> None:
        response = self._call(UpdateRequest(key=self._counter, actions=[{"add": 1}]))
        self.increments.append(int(response.entry.value))

    def _swap(self) -> None:
        key, value = f"{self._prefix}seat", uuid4().hex
        with self._history.call("get", key) as call:
            old = self._call(GetRequest(key=key.encode())).entry.value
            call.result = {"value": old or None}
        expect = {"value": old} if old else {"absent": True}
        with self._history.call("cas", key, {"value": value, "expect": expect}) as call:
            request = CompareAndSetRequest(key=key.encode(), value=value.encode(), expect=expect)
            call.result = {"succeeded": self._call(request).succeeded}

    def _hold_the_lock(self) -> None:
        name = f"{self._prefix}report"
        lock = self.client.lock(name, TTL_MS)
        (fence,) = self._timed("Lock", lock.response).fences
        number = int(self._call(GetRequest(key=name.encode())).entry.value or 0) + 1
        self._call(PutRequest(key=name.encode(), value=b"%d" % number, fences=[fence]))
        self.holds.append((fence.token, number))
        self._timed("Revoke", self.client.revoke(lock).response)
        assert lock.error().reason != "LEASE_LOST"
