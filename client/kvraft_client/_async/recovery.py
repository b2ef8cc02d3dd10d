"""Pauses a client's calls during an outage, and checks in the background whether the nodes are
back.

This module does the I/O; `_policy.outage` makes the decisions.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from math import inf

from kvraft_client._async.optional_tasks import OptionalTasks
from kvraft_client._backends import aio as backend
from kvraft_client._backends.client_state import ClientState
from kvraft_client._backends.outage_checks import SharedSchedule, schedule_for
from kvraft_client._policy.failures import Failure
from kvraft_client._policy.links import SLOW_REQUEST_S
from kvraft_client._policy.outage import CheckPermit, Finding, Outage
from kvraft_client._policy.retry import Attempts
from kvraft_client._process.uwsgi import is_uwsgi_master

PROBE_PATIENCE = 2.0
"""The factor by which a probe's timeout is longer during an outage."""
SLOW_CHECK_PAUSE_S = 15.0
"""Interval between the checks that allow for a slow link, in a client that has found a near node.
Its link may have changed, or only distant nodes may be left.
"""
HOLD_MAX_S = 10.0
"""Maximum time for which a call waits at once for an outage to end. A wait that reaches this limit
counts as a failed attempt.
"""


class Recovery:
    """Pauses one client's calls during an outage, while a background task checks the endpoints.

    The checks run in a task of their own, so that they do not depend on the timeouts of the calls.
    The task runs only while calls are waiting. The clients of a process share the checks of
    endpoints. Each client's task polls for a permit, so no client ever depends on another client's
    thread or event loop to wake it.
    """

    def __init__(
        self,
        state: ClientState,
        nesting: backend.Nesting,
        probe: Callable[[str, float], Awaitable[None]],
        disconnect: Callable[[str], Awaitable[None]],
    ) -> None:
        """`probe` reports its result to `failed` or `served`. `disconnect` closes the channel to an
        endpoint, unless it is connected or a call is using it.
        """
        self._state = state
        self._probe, self._disconnect = probe, disconnect
        self.outage = Outage()
        """The client's recent failures. Protected by the Caller's lock, like the other attributes.
        """
        self._schedule: SharedSchedule | None = None
        self._waiting: dict[backend.Event, None] = {}
        """One event for each waiting call, in order of arrival."""
        self._is_wanted = self._has_checked = False
        self._slow_check_at = -inf
        self._tasks = OptionalTasks(state, nesting, "kvraft recovery")
        self._checker: object | None = None
        """Identifies the task that checks the endpoints. None if there is no such task."""

    def failed(self, failure: Failure, now: float) -> None:
        """Record a failed attempt. Must be called with the Caller's lock held."""
        self.outage.failed(failure, now)
        if not self.outage.failures:
            self.served()

    def served(self) -> None:
        """End the outage, if there is one. Must be called with the Caller's lock held."""
        if self.outage.failures and self.outage.is_on(self._state.addresses):
            self._state.endpoints.expect_crowd(self._state.now())
        self.outage.failures.clear()
        self._schedule = None
        self.wake()

    def wake(self) -> None:
        """Let every waiting call make one attempt."""
        for each in list(self._waiting):
            each.set()

    async def hold(self, attempts: Attempts, until: float) -> Failure | None:
        """Wait during an outage until an attempt may succeed, at most until the time `until`.

        Return the cause of the outage if the wait timed out and the outage continues, and otherwise
        None.
        """
        woken = backend.Event()
        try:
            with self._state.lock:
                if not (self.outage.holds(attempts, self._state.addresses) and self._want_checks()):
                    return None
                self._waiting[woken] = None
            self._tasks.start()
            if attempts.interrupt is not None:
                attempts.interrupt()
            left_s = min(until, attempts.retry_deadline) - self._state.now()
            if await backend.wait(woken, min(left_s, HOLD_MAX_S)):
                return None
            with self._state.lock:
                is_on = self.outage.is_on(self._state.addresses)
                return self.outage.cause(self._state.addresses) if is_on else None
        finally:
            self._waiting.pop(woken, None)

    def defers_poll(self) -> bool:
        """Return whether endpoint discovery should skip its next poll of the member list. During an
        outage, the client polls at most once after each of its endpoint checks.
        """
        with self._state.lock:
            has_checked, self._has_checked = self._has_checked, False
            is_checked = self.outage.is_on(self._state.addresses) and self._want_checks()
        self._tasks.start()
        return is_checked and self._checker is not None and not has_checked

    async def stop(self) -> None:
        """Wake the waiting calls of a closed client, and wait briefly for the task to exit."""
        self.wake()
        await self._tasks.stop()

    def _want_checks(self) -> bool:
        """Add the background task that checks the endpoints, or keep it running. Return False if
        no such task can run, so that the calls must check the endpoints themselves.
        """
        if self._state.is_closed or self._state.config.memory is not None or is_uwsgi_master():
            return False
        self._is_wanted = True
        self._tasks.reap()
        if self._checker is None:
            schedule = self._schedule = self._schedule or schedule_for(
                self._state.config, self.outage
            )
            checker = object()
            self._tasks.add(partial(self._run, schedule, checker), partial(self._retire, checker))
            self._checker = checker
        return True

    async def _run(self, schedule: SharedSchedule, checker: object) -> None:
        with schedule.lock:
            schedule.clients += 1
        try:
            while self._should_continue(checker):
                await self._ask_for_permit(schedule)
                if self.outage.failures:
                    await self._tasks.sleep(
                        schedule.pause_s(self._state.now(), self._state.uniform())
                    )
        except Exception:
            with self._state.lock:
                self.served()
            raise
        finally:
            with schedule.lock:
                schedule.clients -= 1

    def _should_continue(self, checker: object) -> bool:
        """Return whether the background task should keep checking the endpoints. It should if the
        outage continues and a call has waited since the task's previous iteration.
        """
        with self._state.lock:
            is_wanted, self._is_wanted = self._is_wanted or bool(self._waiting), False
            if is_wanted and not self._state.is_closed and self.outage.is_on(self._state.addresses):
                return True
            self._retire(checker)
            return False

    def _retire(self, checker: object) -> None:
        """Record that the background task has stopped checking the endpoints, and wake the calls
        that were waiting for its result.
        """
        if self._checker is checker:
            self._checker = None
            self.wake()

    async def _ask_for_permit(self, schedule: SharedSchedule) -> None:
        with self._state.lock:
            addresses = self._state.addresses
            unreached = self.outage.unreached(addresses)
        # A channel without a connection would keep reconnecting, and fail every call meanwhile.
        for address in unreached:
            await self._disconnect(address)
        with schedule.lock:
            permit = schedule.take(self._state.now(), addresses, unreached)
        if permit is None:
            return
        try:
            await self._use(schedule, permit)
        finally:
            self._has_checked = True
            with schedule.lock:
                schedule.finish(permit)

    async def _use(self, schedule: SharedSchedule, permit: CheckPermit) -> None:
        def report(address: str, finding: Finding) -> None:
            with schedule.lock:
                schedule.found(address, finding, self._state.now())

        config, begun = self._state.config, self._state.now()
        is_due = begun >= max(self.outage.first_at, self._slow_check_at) + SLOW_CHECK_PAUSE_S
        least_s = SLOW_REQUEST_S if is_due or self._state.endpoints.links.is_distant else 0.0
        port_s = max(least_s, config.retry.probe_s)
        # A custom network may not connect to the endpoint's address, for example with a proxy.
        checks_port = permit.checks_port and config.network is None
        tls = config.credentials is not None
        if checks_port and await backend.is_port_down(permit.address, port_s, tls=tls):
            finding = Finding.DOWN
        else:
            finding = await self._check(permit.address, least_s)
        if least_s and self._state.now() > begun + config.retry.probe_s:  # Refusals cost nothing.
            self._slow_check_at = self._state.now()
        report(permit.address, finding)
        # Also check the leader, so that the other clients connect to the leader directly.
        if finding is Finding.SERVING and (leader := self._state.preferred) != permit.address:
            report(leader, await self._check(leader, least_s))

    async def _check(self, address: str, least_s: float) -> Finding:
        """Ask an endpoint for its status."""
        await self._probe(address, max(least_s, PROBE_PATIENCE * self._state.config.retry.probe_s))
        failure = self.outage.failures.get(address)
        if failure is None:
            return Finding.SERVING
        if failure.reason is None:
            await self._disconnect(address)
            return Finding.FAILED
        self.wake()
        return Finding.NO_QUORUM
