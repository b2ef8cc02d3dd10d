"""Keeps a client's endpoints in sync with the cluster's members, in the background.

This module does the I/O; `_policy.discovery` makes the decisions.
"""

import logging
import weakref
from collections.abc import Iterable
from functools import partial

from kvraft.v1 import cluster_pb2
from kvraft_client._async.monitor import EndpointMonitor, Source
from kvraft_client._backends import aio as backend
from kvraft_client._config.connection import is_endpoint
from kvraft_client._policy.failures import Failure
from kvraft_client._process.uwsgi import is_uwsgi_master
from kvraft_client._wire.rpc import MEMBERS, STATUS
lazy from kvraft_client._async.member_watches import MemberWatches
lazy from kvraft_client._policy import discovery as policy

_LOG = logging.getLogger("kvraft_client")


class Discovery:
    """Polls the member list every few seconds, and sooner after a failed call or after a node has
    announced a change.
    """

    def __init__(self, monitor: EndpointMonitor) -> None:
        # A weak reference, so that polling does not keep an unused client alive.
        self._monitor = weakref.ref(monitor)
        self._nesting, self._uniform = monitor.channels.nesting, monitor.state.uniform
        self._task: backend.Task | None = None
        self._is_started = self._is_running = False
        self._due, self._stopped = backend.Event(), backend.Event()
        self._watches = MemberWatches(monitor.channels.nesting, self._announced, self._due.set)
        self._listed: dict[str, None] = {}
        """The addresses in the last member list that a quorum confirmed, and in all member lists
        that nodes have pushed since. The client tries them if none of its endpoints has a quorum.
        """

    def start(self) -> None:
        """Start polling, unless already started."""
        if (monitor := self._monitor()) is None:
            return
        with monitor.state.lock:
            was_started, self._is_started = self._is_started, True
        if not was_started:
            try:
                self._task = backend.Task(self._run, "kvraft discovery")
            except BaseException:
                self._is_started = False
                raise

    def note(self, failure: Failure) -> None:
        """Refresh the member list early if a call's failure suggests that the membership has
        changed.
        """
        if policy.is_hint(failure):
            self._due.set()

    async def stop(self) -> None:
        """Stop polling the member list, and wait for the polling task to finish.

        The wait is skipped if this method runs inside another client call, for example in a signal
        handler. Waiting there could deadlock.
        """
        self._stopped.set()
        self._due.set()
        if self._task is not None and self._is_running and not self._nesting.inside:
            await self._task.stop()
            await self._watches.stop()

    def _announced(self, response: cluster_pb2.WatchMembersResponse) -> None:
        self._remember(response.endpoints.values(), response.header.cluster_id)
        self._due.set()

    def _remember(self, addresses: Iterable[str], cluster_id: int) -> None:
        monitor = self._monitor()
        if monitor is not None and cluster_id == monitor.state.cluster_id:
            with monitor.state.lock:
                self._listed.update(dict.fromkeys(filter(is_endpoint, addresses)))

    async def _run(self) -> None:
        self._is_running = True
        before = self._nesting.enter()
        try:
            while await self._poll_once():
                if not await backend.wait(self._stopped, policy.PAUSE_MIN_S):
                    pause_s = policy.pause_s(self._uniform()) - policy.PAUSE_MIN_S
                    await backend.wait(self._due, pause_s)
        finally:
            self._nesting.leave(before)
            self._is_running = False

    async def _poll_once(self) -> bool:
        """Refresh the member list once. Return False if the client was closed or
        garbage-collected.
        """
        self._due.clear()
        monitor = self._monitor()
        if monitor is None or monitor.state.is_closed:
            return False
        try:
            if not monitor.recovery.defers_poll():
                await self._refresh(monitor)
        except Exception as failed:  # noqa: BLE001 - the next poll may succeed
            _LOG.debug("could not refresh the member list: %s", failed)
        return not monitor.state.is_closed

    async def _refresh(self, monitor: EndpointMonitor) -> None:
        given, endpoints = monitor.state.config.endpoints, monitor.state.endpoints
        with monitor.state.lock:  # During an outage, the recovery checks these endpoints.
            down = monitor.recovery.outage.unreached(endpoints.addresses)
        for address in given:
            if not monitor.state.cluster_id and address not in down:
                await monitor.probe(address)
        cluster_id = monitor.state.cluster_id
        if not cluster_id:
            return
        reported = await self._report(monitor, cluster_id, down)
        with monitor.state.lock:
            asked = [
                it for it in policy.to_check(given, endpoints.names(), reported) if it not in down
            ]
        questions = [partial(_name_at, monitor, each, cluster_id) for each in asked]
        names = await backend.gather(questions) if questions else []
        checked = {address: name for address, name in zip(asked, names, strict=True) if name}
        with monitor.state.lock:
            before = endpoints.addresses
            if monitor.state.cluster_id == cluster_id:
                endpoints.use(policy.to_use(given, endpoints.names(), reported, checked))
            now = endpoints.addresses
        if now != before:
            _LOG.info("the endpoints in use are now %s", ", ".join(now))
        # Endpoints that were just dropped stay connected until the next poll, so that calls in
        # progress can finish.
        await monitor.channels.close_all_but({*before, *now})
        if not is_uwsgi_master():  # That process must not keep a stream open.
            self._watches.listen(monitor.channels.get(each) for each in now if each not in down)

    async def _report(
        self, monitor: EndpointMonitor, cluster_id: int, down: list[str]
    ) -> policy.MemberReport:
        """Fetch the member list. If no node can confirm the list with a quorum, return all
        unconfirmed member addresses that the client has heard of instead.
        """
        with monitor.state.lock:
            listed, self._listed = list(self._listed), {}
        try:
            reported = await self._ask_for_members(monitor, cluster_id, down)
            if reported.confirmed is None:
                with monitor.state.lock:
                    return policy.MemberReport(hearsay=[*reported.hearsay, *listed, *self._listed])
            listed = list(reported.confirmed.values())
            return reported
        finally:
            self._remember(listed, cluster_id)

    async def _ask_for_members(
        self, monitor: EndpointMonitor, cluster_id: int, down: list[str]
    ) -> policy.MemberReport:
        """Ask each endpoint in turn for the member list, until one returns a list confirmed by a
        quorum. The endpoints in `down` are skipped.
        """
        tried = list(down)
        hearsay: list[str] = []
        while True:
            with monitor.state.lock:
                address = monitor.state.endpoints.choose(monitor.state.now(), tried)
            if address is None:
                return policy.MemberReport(hearsay=hearsay)
            tried.append(address)
            for linearizable in (True, False):
                request = cluster_pb2.MembersRequest(linearizable=linearizable)
                answer = await monitor.ask(
                    address, MEMBERS, request, monitor.state.config.retry.attempt_s
                )
                if isinstance(answer, Failure):
                    monitor.failed(answer, Source.PROBE)
                    if answer.reason is not None:
                        # The node is up but has no quorum. Its local member list may still be
                        # useful.
                        continue
                elif answer.header.cluster_id == cluster_id:
                    if linearizable:
                        return policy.MemberReport(_advertised(answer))
                    hearsay += filter(None, _advertised(answer).values())
                break


def _advertised(answer: cluster_pb2.MembersResponse) -> dict[str, str]:
    return {
        each.name: each.endpoint if is_endpoint(each.endpoint) else "" for each in answer.members
    }


async def _name_at(monitor: EndpointMonitor, address: str, cluster_id: int) -> str | None:
    """Return the name of the node at an address, or None if no node of this cluster responds
    there.
    """
    request = cluster_pb2.StatusRequest()
    limit_s = monitor.state.endpoints.links.limit_s(address, monitor.state.config.retry.probe_s)
    answer = await monitor.ask(address, STATUS, request, limit_s)
    if isinstance(answer, Failure) or answer.header.cluster_id != cluster_id:
        return None
    return answer.header.node
