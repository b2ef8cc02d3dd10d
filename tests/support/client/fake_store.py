"""The state that fake nodes share: a real node in memory, whose clock the test controls."""

import asyncio
import queue
import threading
from contextlib import suppress
from dataclasses import replace
from functools import cache, wraps
from unittest.mock import patch

from google.protobuf.message_factory import GetMessageClass

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.execution.methods import path_of
from kvraft.api.services import SERVICES, Services
from kvraft.core.format.limits import ApplyLimits, RequestLimits
from kvraft.node.in_memory import InMemoryEnvironment, MemoryNode, SimulatedEnvironment
from kvraft.scheduling.scheduler import Scheduler
from kvraft.v1 import kv_pb2, lease_pb2, lock_pb2
from tests.support.core.states import alter

METHODS = {
    GetMessageClass(method.input_type): method
    for service in SERVICES.values()
    for method in service.methods
}
"""The methods of the API, by the class of their request."""
ALL = 1_000_000


class StoppedClock(InMemoryEnvironment):
    """Only `advance` moves the time, so no lease expires because the machine is busy."""

    limits = SimulatedEnvironment.limits

    def __init__(self, replica, log):
        super().__init__(replica, log)
        self.unix_time = lambda: 0.0
        self.scheduler = Scheduler(self.now, self._loop.call_soon, self._loop.call_later)

    def now(self):
        return self._mark[0]

    def start(self):
        self.iterate()

    def on_submit(self):
        self.wake()

    def iterate(self):
        super().iterate()
        if not self._replica.idle:
            self.wake()


@cache
def _loop():
    """Return the event loop of all stores. A store has no periodic timer, and needs no closing."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="fake-stores", daemon=True).start()
    return loop


def _on_loop(method):
    """Make a method run on the stores' event loop, while its caller waits."""

    @wraps(method)
    def call(*arguments, **options):
        async def run():
            return method(*arguments, **options)

        return asyncio.run_coroutine_threadsafe(run(), _loop()).result(60)

    return call


class FakeStore:
    """Executes requests with the real services. All methods may be called from any thread."""

    def __init__(self, cluster_id=7):
        self.cluster_id, self.term = cluster_id, 1
        self.leader, self.leader_endpoint = "n1", ""
        self.wipe()

    def responses(self, request, context=None):
        """Yield the responses to a request, and None during pauses. An error aborts `context`."""
        method, answers = METHODS[type(request)], queue.SimpleQueue()

        async def serve():
            call = self._node.serve(path_of(method), answers.put)
            call.on_request(request.SerializeToString())
            call.on_request(None)
            if getattr(request, "wait_ms", 0):
                _loop().call_later(request.wait_ms / 1000, self._end_wait, request.key)
            return await call.run()

        served = asyncio.run_coroutine_threadsafe(serve(), _loop())
        served.add_done_callback(answers.put)
        try:
            while (answer := _poll(answers)) is not served:
                yield answer and GetMessageClass(method.output_type).FromString(answer)
        finally:
            served.cancel()
        if (error := served.result()) is not None:
            assert context is not None, error
            context.set_trailing_metadata(error.trailer)
            context.abort(error.code, error.details)

    def _end_wait(self, key):
        """Move the clock to the deadline of a lock request, if the request is still queued."""
        environment = self._node.environment
        for _, each in list(self._node.store.locks.items()):
            if each.key == key and each.wait_deadline_ms is not None:
                environment.advance((each.wait_deadline_ms + 1) / 1000 - environment.now())

    def execute(self, request, context=None):
        """Return the first response to a request."""
        return next(filter(None, self.responses(request, context)))

    # -- changes that bypass the nodes and their scripts

    @_on_loop
    def wipe(self, page=3):
        """Start with an empty state. Pages are short, so that tests read several of them."""
        with patch("kvraft.node.in_memory.secrets", randbits=lambda _: 1):  # sessions count from 1
            self._node = node = MemoryNode(StoppedClock)
        alter(node.machine, limits=replace(node.store.limits, ttl_min_ms=1))  # for quick tests
        limits = ServiceLimits(lease_page=2, lock_page=page)
        node.services = Services(node, requests=RequestLimits(page_entries=page), limits=limits)

    @_on_loop
    def limit(self, **limits):
        """Set fields of `ApplyLimits`, also to values that an operator cannot choose."""
        alter(self._node.machine, limits=replace(self._node.store.limits, **limits))

    def advance(self, seconds):
        """Move the clock, and apply a log entry with the new time."""
        _on_loop(self._node.environment.advance)(seconds)
        self.execute(kv_pb2.DeleteRequest(key=b"absent"))

    def set_time(self, time):
        """Set the leader's wall clock, which stands still."""
        self._node.environment.unix_time = time.timestamp

    def put(self, key, value, **fields):
        return self.execute(kv_pb2.PutRequest(key=key, value=value, **fields)).entry

    def grant(self, lease_id, ttl_ms):
        self.execute(lease_pb2.GrantRequest(lease_id=lease_id, ttl_ms=ttl_ms))

    def end_leases(self):
        for lease_id in self.leases:
            _on_loop(self._node.end_lease)(lease_id)

    def release(self, key, *, end_lease=False):
        self.execute(lock_pb2.ReleaseRequest(key=key, end_lease=end_lease))

    def compact(self):
        """Forget the history up to the current revision."""
        self.limit(history_bytes=0)
        self.advance(0)  # each log entry trims the history
        self.limit(history_bytes=ApplyLimits().history_bytes)

    # -- copies of the state

    @property
    def revision(self):
        return self._node.store.revision

    @property
    def session_count(self):
        return len(self._node.store.sessions)

    @property
    @_on_loop
    def entries(self):
        return {
            key: self._node.store.keys.entry(key) for key in self._node.store.keys.names(b"", ALL)
        }

    @property
    @_on_loop
    def leases(self):
        """The TTL of each lease, by its ID."""
        return {each.lease_id: each.ttl_ms for each in self._node.store.list_leases(0, ALL)[0]}

    @property
    @_on_loop
    def lock_requests(self):
        """The granted and the queued lock requests, oldest first."""
        return [each for _, each in self._node.store.locks.items()]


def _poll(answers):
    with suppress(queue.Empty):
        return answers.get(timeout=0.02)
    return None
