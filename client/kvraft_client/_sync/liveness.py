# Generated from _async/liveness.py by scripts/generate_sync_client.py: do not edit.
"""Finds silent and deposed nodes, and moves the client's calls and streams away from them.

This module does the I/O; `_policy.silence` makes the decisions.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from math import inf
from sys import is_finalizing
from weakref import WeakMethod

import grpc

from kvraft.v1 import cluster_pb2
from kvraft_client._sync.monitor import EndpointMonitor, Source
from kvraft_client._sync.optional_tasks import OptionalTasks
from kvraft_client._policy.failures import Failure
from kvraft_client._policy.silence import (
    BALANCER_DIAL_S,
    HEARTBEAT_S,
    OVERDUE_S,
    STATUS_DUE_S,
    STATUS_LIMIT_S,
    STREAM_DIAL_S,
    UNREACHABLE_PAUSE_S,
    Doubt,
    Verdict,
)
from kvraft_client._process.uwsgi import is_uwsgi_master
from kvraft_client._wire.responses import report_from
from kvraft_client._wire.rpc import STATUS

_LOG = logging.getLogger("kvraft_client")
_REQUEST = cluster_pb2.StatusRequest()


class Liveness:
    """Checks the endpoints of overdue calls, and sends heartbeats for watches and lock waits.

    A client whose calls are answered promptly, and which has no stream, runs no task here. The
    client's lock protects all attributes.
    """

    def __init__(self, monitor: EndpointMonitor) -> None:
        self._monitor, self._state, self._channels = monitor, monitor.state, monitor.channels
        self._pinned: Counter[str] = Counter()
        self._streams: dict[int, tuple[str, WeakMethod[Callable[[], None]]]] = {}
        self._numbers = count(1)
        self._doubts: dict[str, Doubt] = {}
        self._asked_at: dict[str, float] = {}
        """The send time of the status request in flight to each endpoint."""
        self._tasks = OptionalTasks(self._state, self._channels.nesting, "kvraft liveness")
        self._heart: int | None = None
        """Identifies the task that sends the heartbeats. None if there is no such task."""
        self._unreachable_at = -inf

    def follow(self, address: str, interrupt: Callable[[], None]) -> int:
        """Keep checking the endpoint of a stream, and return a number for `unfollow`.

        `interrupt` is the stream's method that fails its read. It does not keep the stream alive.
        """
        if not self._is_enabled():
            return 0
        with self._state.lock:
            number = next(self._numbers)
            self._streams[number] = address, WeakMethod(interrupt)
            if self._heart is None:
                self._heart = number
                self._tasks.add(partial(self._beat, number), partial(self._end_beats, number))
        self._tasks.start()
        return number

    def unfollow(self, number: int) -> None:
        """Record that a stream has ended. This method takes no lock, so any code may call it."""
        self._streams.pop(number, None)

    @contextmanager
    def pinned(self, address: str) -> Iterator[None]:
        """Keep an endpoint's connection open for a request that no other node can answer, such as
        a write without a request ID.
        """
        with self._state.lock:
            self._pinned[address] += 1
        try:
            yield
        finally:
            with self._state.lock:
                self._pinned[address] -= 1

    def check(self, address: str) -> None:
        """Check the endpoint of an overdue call."""
        if self._is_enabled():
            with self._state.lock:
                self._doubt(address)
            self._tasks.start()

    def stop(self) -> None:
        """Wait briefly for the tasks of a closed client to exit."""
        self._tasks.stop()

    def _is_enabled(self) -> bool:
        """An in-memory store has no other node, and uWSGI's master must not run threads."""
        config = self._state.config
        is_real = config.memory is None and config.simulated is None
        return is_real and not (self._state.is_closed or is_uwsgi_master() or is_finalizing())

    def _followed(self) -> dict[str, dict[int, Callable[[], None]]]:
        """Return the `interrupt` methods of the open streams, by endpoint and number."""
        found: dict[str, dict[int, Callable[[], None]]] = {}
        for number, (address, reference) in self._streams.copy().items():
            if (interrupt := reference()) is None:
                self.unfollow(number)
            else:
                found.setdefault(address, {})[number] = interrupt
        return found

    def _beat(self, heart: int) -> None:
        """Send the heartbeats, until the client has no stream."""
        state, pause_s = self._state, 0.0
        while self._tasks.sleep(pause_s):
            with state.lock:
                due = [(state.endpoints.check_at(it, HEARTBEAT_S), it) for it in self._followed()]
                if not due or not self._is_enabled():
                    self._end_beats(heart)  # Do so now, before another stream can be added.
                    return
                due_at, address = min(due)
                pause_s = min(due_at - state.now(), HEARTBEAT_S)
                if pause_s > 0:
                    continue
                self._ask(address)
            self._tasks.start()
            if self._tasks.sleep(STATUS_DUE_S):
                with state.lock:
                    if address in self._asked_at:
                        self._doubt(address)
                self._tasks.start()
            pause_s = HEARTBEAT_S - STATUS_DUE_S

    def _end_beats(self, heart: int) -> None:
        if self._heart == heart:
            self._heart = None

    def _doubt(self, address: str) -> None:
        """Begin the check of an endpoint, unless one is in progress."""
        state = self._state
        if address in self._doubts:
            return
        # During an outage, `Recovery` checks the endpoints for the calls, at a limited rate.
        if self._monitor.recovery.outage.is_on(state.addresses) and address not in self._followed():
            return
        if (doubt := state.endpoints.doubt(address, state.now())) is None:
            return
        doubt.asked(self._asked_at.get(address, inf))
        self._tasks.add(
            partial(self._examine, address, doubt), partial(self._doubts.pop, address, None)
        )
        self._doubts[address] = doubt

    def _examine(self, address: str, doubt: Doubt) -> None:
        """Ask an endpoint and the witnesses in rounds, until the doubt is settled."""
        state, pause_s = self._state, 0.0
        if address not in self._asked_at:
            pause_s = max(0.0, state.endpoints.check_at(address, OVERDUE_S) - state.now())
        while True:
            wakes_at = state.now() + pause_s
            if not self._tasks.sleep(pause_s):
                return
            with state.lock:
                doubt.overslept(state.now() - wakes_at)
                if not self._is_open(address, doubt):
                    return
                self._ask_round(address, doubt)
                pause_s = doubt.pause_s(state.now())
            self._tasks.start()

    def _is_open(self, address: str, doubt: Doubt) -> bool:
        """Return whether an endpoint is still in doubt, and anything waits for its response."""
        if doubt.is_cleared(self._state.endpoints.heard_at(address)) or not self._is_enabled():
            return False
        channel = self._channels.main.get(address)
        return (channel is not None and channel.has_calls) or address in self._followed()

    def _ask_round(self, address: str, doubt: Doubt) -> None:
        now = self._state.now()
        self._ask(address)
        busy = {*self._doubts, *self._asked_at}
        if witness := doubt.witness(now, self._state.endpoints.witnesses(busy)):
            self._ask(witness)
        is_alone = len(self._state.addresses) == 1
        after_s = BALANCER_DIAL_S if is_alone else STREAM_DIAL_S
        if (is_alone or address in self._followed()) and doubt.starts_dial(now, after_s):
            self._tasks.add(partial(self._dial, address, doubt), lambda: None)

    def _ask(self, address: str) -> None:
        """Send a status request, unless one is in flight."""
        if address not in self._asked_at:
            now = self._asked_at[address] = self._state.now()
            self._tasks.add(partial(self._hear, address, now), partial(self._asked_at.pop, address))
            if address in self._doubts:
                self._doubts[address].asked(now)

    def _hear(self, address: str, sent_at: float) -> None:
        """Get the status of an endpoint, and judge it as evidence about every node in doubt."""
        state = self._state
        status = self._monitor.ask(address, STATUS, _REQUEST, STATUS_LIMIT_S)
        with state.lock:
            if isinstance(status, Failure):
                self._monitor.failed(status, Source.CHECK)
                return
            if not self._monitor.status(address, status, sent_at, Source.CHECK):
                return
            report, now = report_from(status), state.now()
            if report.leader is None and address in self._followed():
                self._doubt(address)
            verdicts = [
                (each, doubt, (doubt.answered if each == address else doubt.testified))
                for each, doubt in self._doubts.items()
            ]
            judged = [(each, doubt, judge(report, sent_at, now)) for each, doubt, judge in verdicts]
            if any(verdict for _, _, verdict in judged):
                self._avoid_slower_than(sent_at)
        self._tasks.start()
        for each, doubt, verdict in judged:
            self._leave(each, doubt, verdict)

    def _avoid_slower_than(self, sent_at: float) -> None:
        """Keep the calls and streams that move now away from witnesses that may be silent too."""
        for address, asked_at in self._asked_at.items():
            if asked_at < sent_at and address not in self._doubts:
                self._state.endpoints.failed(address, self._state.now(), 1.0)

    def _dial(self, address: str, doubt: Doubt) -> None:
        """Ask a silent endpoint for its status on a new connection."""
        state, sent_at = self._state, self._state.now()
        channel = self._channels.open_extra(address)
        try:
            status = channel.unary(STATUS, _REQUEST, state.config.retry.probe_s)
        except grpc.RpcError:
            with state.lock:
                doubt.dialed(None, state.now())
            return
        finally:
            self._channels.close_extra(channel)
        with state.lock:
            if status.header.cluster_id != state.cluster_id:
                return
            doubt.dialed(status.header.node, state.now())
            verdict = doubt.testified(report_from(status), sent_at, state.now())
        self._leave(address, doubt, verdict)

    def _leave(self, address: str, doubt: Doubt, verdict: Verdict | None) -> None:
        """Make the streams of an endpoint resume elsewhere, and the calls too if its node is
        silent. A node without a leader answers its calls itself, with their exact outcomes.
        """
        state = self._state
        with state.lock:
            now = state.now()
            if verdict is None or doubt.is_cleared(state.endpoints.heard_at(address)):
                return
            interrupts = self._followed().get(address, {})
            if verdict is Verdict.UNREACHABLE:
                if not interrupts or now < self._unreachable_at + UNREACHABLE_PAUSE_S:
                    return
                self._unreachable_at = now
            state.endpoints.left(address, now)
            channels = []
            if verdict is not Verdict.SILENT:
                doubt.clear()
            elif not self._pinned[address]:
                doubt.clear()
                channels = self._channels.remove(address)
        if interrupts or channels:
            _LOG.info("leaving the node at %s, because %s", address, verdict.value)
        for number, interrupt in interrupts.items():
            self.unfollow(number)  # The program may not be reading the stream.
            interrupt()
        self._channels.close_removed(channels, "the node has stopped responding")
