# Generated from _async/recovery.py by scripts/generate_sync_client.py: do not edit.
"""Pauses a client's calls during an outage, and checks in the background whether the nodes are
back.

This module does the I/O; `_policy.outage` makes the decisions.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from kvraft_client._backends import threads as backend
from kvraft_client._backends.outage_checks import SharedTurns, turns_for
from kvraft_client._config.connection import CLOSE_TIMEOUT_S, ClientConfig
from kvraft_client._policy.outage import Finding, Outage, Turn
from kvraft_client._policy.retry import Attempts, Failure
from kvraft_client._process.uwsgi import is_uwsgi_master
from kvraft_client.errors import KvraftError

_LOG = logging.getLogger("kvraft_client")

HOLD_MAX_S = 10.0
"""Maximum time for which a call waits at once for an outage to end. A wait that reaches this limit
counts as a failed attempt.
"""


class Recovering(Protocol):
    """The client internals that `Recovery` needs. Implemented by `Caller`."""

    config: ClientConfig
    lock: Any
    nesting: backend.Nesting
    now: Callable[[], float]

    @property
    def uniform(self) -> Callable[[], float]:
        """The source of random numbers in [0, 1)."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses of the endpoints that the client currently uses."""

    @property
    def preferred(self) -> str:
        """The endpoint that most probably belongs to the leader."""

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed."""

    def greet(self, address: str, patience: float = 1.0) -> None:
        """Ask an endpoint for its status, and record the result in the client's `Recovery`."""

    def disconnect(self, address: str) -> None:
        """Close the channel to an endpoint, unless it is connected or a call is using it."""


class Recovery:
    """Pauses one client's calls during an outage, while a background task checks the endpoints.

    The checks run in a task of their own, so that they do not depend on the timeouts of the calls.
    The task runs only while calls are waiting. The clients of a process take turns to check
    endpoints. Each client's task polls for its turn, so no client ever depends on another client's
    thread or event loop to wake it.
    """

    def __init__(self) -> None:
        self.outage = Outage()
        """The client's recent failures. Protected by the Caller's lock, like the other attributes.
        """
        self._turns: SharedTurns | None = None
        self._waiting: dict[backend.Event, None] = {}
        """One event for each waiting call, in order of arrival."""
        self._is_wanted = self._had_turn = False
        self._ended: backend.Event | None = None
        """The event that the running task sets when it exits. None if no task is running."""
        self._task: backend.Task | None = None
        self._stopped = backend.Event()

    def failed(self, failure: Failure, now: float) -> None:
        """Record a failed attempt. Must be called with the Caller's lock held."""
        self.outage.failed(failure, now)
        if not self.outage.failures:
            self.served()

    def served(self) -> None:
        """End the outage, if there is one. Must be called with the Caller's lock held."""
        self.outage.failures.clear()
        self._turns = None
        self.wake()

    def wake(self) -> None:
        """Let every waiting call make one attempt."""
        for each in list(self._waiting):
            each.set()

    def hold(self, caller: Recovering, attempts: Attempts, until: float) -> Failure | None:
        """Wait during an outage until an attempt may succeed, at most until the time `until`.

        Return the cause of the outage if the wait timed out and the outage continues, and otherwise
        None.
        """
        woken = backend.Event()
        try:
            with caller.lock:
                if not (self.outage.holds(attempts, caller.addresses) and self._start(caller)):
                    return None
                self._waiting[woken] = None
            if attempts.interrupt is not None:
                attempts.interrupt()
            left_s = min(until, attempts.retry_deadline) - caller.now()
            if backend.wait(woken, min(left_s, HOLD_MAX_S)):
                return None
            with caller.lock:
                is_on = self.outage.is_on(caller.addresses)
                return self.outage.cause(caller.addresses) if is_on else None
        finally:
            self._waiting.pop(woken, None)

    def defers_poll(self, caller: Recovering) -> bool:
        """Return whether endpoint discovery should skip its next poll of the member list. During an
        outage, the client polls at most once after each of its endpoint checks.
        """
        with caller.lock:
            had_turn, self._had_turn = self._had_turn, False
            return self.outage.is_on(caller.addresses) and self._start(caller) and not had_turn

    def stop(self, caller: Recovering) -> None:
        """Wake the waiting calls of a closed client, and wait briefly for the task to exit."""
        self._stopped.set()
        self.wake()
        ended = self._ended
        if ended is not None and not caller.nesting.inside:
            backend.wait(ended, CLOSE_TIMEOUT_S)

    def _start(self, caller: Recovering) -> bool:
        """Start the background task that checks the endpoints, or keep it running. Return False if
        no such task can run, so that the calls must check the endpoints themselves.
        """
        if caller.is_closed or caller.config.memory is not None or is_uwsgi_master():
            return False
        self._is_wanted = True
        if self._task is None or self._task.is_done:
            turns = self._turns = self._turns or turns_for(caller.config, self.outage)
            ended = backend.Event()
            try:
                task = backend.Task(partial(self._run, caller, turns, ended), "kvraft recovery")
            except KvraftError:  # The process cannot start another thread.
                return False
            self._task, self._ended = task, ended
        return True

    def _run(self, caller: Recovering, turns: SharedTurns, ended: backend.Event) -> None:
        before = caller.nesting.enter()
        with turns.lock:
            turns.clients += 1
        try:
            while self._goes_on(caller):
                self._ask_for_turn(caller, turns)
                if self.outage.failures:
                    backend.wait(self._stopped, turns.pause_s(caller.now(), caller.uniform()))
        except Exception as failed:  # noqa: BLE001 - the calls meet the same error, and raise it
            _LOG.debug("could not check the endpoints: %s", failed)
            with caller.lock:
                self.served()
        finally:
            with turns.lock:
                turns.clients -= 1
            with caller.lock:
                if self._ended is ended:
                    self._retire()
            caller.nesting.leave(before)
            ended.set()

    def _goes_on(self, caller: Recovering) -> bool:
        """Return whether the background task should keep checking the endpoints. It should if the
        outage continues and a call has waited since the task's previous iteration.
        """
        with caller.lock:
            is_wanted, self._is_wanted = self._is_wanted or bool(self._waiting), False
            if is_wanted and not caller.is_closed and self.outage.is_on(caller.addresses):
                return True
            self._retire()
            return False

    def _retire(self) -> None:
        """Record that the background task has stopped checking the endpoints, and wake the calls
        that were waiting for its result.
        """
        self._task = self._ended = None
        self.wake()

    def _ask_for_turn(self, caller: Recovering, turns: SharedTurns) -> None:
        with caller.lock:
            addresses = caller.addresses
            unreached = self.outage.unreached(addresses)
        # A channel without a connection would keep reconnecting, and fail every call meanwhile.
        for address in unreached:
            caller.disconnect(address)
        with turns.lock:
            turn = turns.take(caller.now(), addresses, unreached)
        if turn is None:
            return
        try:
            self._use(caller, turns, turn)
        finally:
            self._had_turn = True
            with turns.lock:
                turns.finish(turn)

    def _use(self, caller: Recovering, turns: SharedTurns, turn: Turn) -> None:
        def report(address: str, finding: Finding) -> None:
            with turns.lock:
                turns.found(address, finding, caller.now())

        config = caller.config
        # A custom network may not connect to the endpoint's address, for example with a proxy.
        checks_port = turn.checks_port and config.network is None
        tls = config.credentials is not None
        if checks_port and backend.is_port_down(turn.address, config.retry.probe_s, tls=tls):
            report(turn.address, Finding.DOWN)
            return
        finding = self._check(caller, turn.address)
        report(turn.address, finding)
        # Also check the leader, so that the other clients connect to the leader directly.
        if finding is Finding.SERVING and (leader := caller.preferred) != turn.address:
            report(leader, self._check(caller, leader))

    def _check(self, caller: Recovering, address: str) -> Finding:
        """Ask an endpoint for its status."""
        caller.greet(address, patience=2.0)
        failure = self.outage.failures.get(address)
        if failure is None:
            return Finding.SERVING
        if failure.reason is None:
            caller.disconnect(address)
            return Finding.FAILED
        self.wake()
        return Finding.NO_QUORUM
