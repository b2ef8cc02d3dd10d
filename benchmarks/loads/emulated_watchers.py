"""A program with thousands of emulated watchers, which prints the same lines as `idle_clients`.

Real clients need too much processor time to fail over together in one process. An emulated watcher
takes its decisions from the client's own `_policy`, and replaces only the I/O around them. It
stands for a process with one client and one watch, without a proxy.

The arguments are the endpoints, the number of watchers, and optionally the files of `TLS_PARTS`.
"""

import asyncio
import gc
import ssl
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import random
from secrets import token_hex
from time import monotonic as now

import uvloop

from benchmarks.loads.idle_clients import KEY, TLS_PARTS, run_all
from benchmarks.loads.light_grpc import Connection, RefusedError
from kvraft.v1 import cluster_pb2, watch_pb2
from kvraft_client._async.connecting import PROBE_LIMITS
from kvraft_client._async.recovery import PROBE_PATIENCE
from kvraft_client._backends.aio import QUIET_S, is_port_down
from kvraft_client._policy.endpoints import Endpoints
from kvraft_client._policy.failures import Effect, Failure
from kvraft_client._policy.heartbeats import Origin, Pulses
from kvraft_client._policy.outage import CheckPermit, CheckSchedule, Finding, Outage
from kvraft_client._policy.retry import Attempts
from kvraft_client._policy.silence import BACKOFF_SHORT_S, POLL_S, STATUS_LIMIT_S, Doubt
from kvraft_client._policy.watches import OUTAGE_S, WATCH_RETRY
from kvraft_client._wire.responses import report_from
from kvraft_client._wire.rpc import STATUS, WATCH
from tests.support.net.listeners import context_of

FAILURES = (RefusedError, ConnectionError, TimeoutError)
STARTING = asyncio.Semaphore(16)


async def _own_iteration() -> None:
    """Wait for a loop iteration in which few other watchers start a request.

    Thousands of starts in one iteration would take seconds. All requests would then time out
    because of this process, however soon the nodes respond, and start again together.
    """
    async with STARTING:
        await asyncio.sleep(0)


class Watcher:
    def __init__(self, addresses: list[str], tls: ssl.SSLContext | None) -> None:
        self._tls, self._endpoints = tls, Endpoints(addresses, QUIET_S)
        self._connections: dict[str, Connection] = {}
        self._probes: dict[str, asyncio.Task[bool]] = {}
        self._questions: dict[str, asyncio.Task[None]] = {}
        self._request, self._stretch = watch_pb2.WatchRequest(key=KEY), 1.0
        self._attempts, self._outage = self._new_attempts(), Outage()

    def _new_attempts(self) -> Attempts:
        return Attempts(Effect.READ, now(), OUTAGE_S, WATCH_RETRY)

    def _connection(self, address: str) -> Connection:
        if address not in self._connections or self._connections[address].is_closed:
            is_slow = self._endpoints.links.is_slow(address)
            self._connections[address] = Connection(address, self._tls, is_slow=is_slow)
        return self._connections[address]

    async def run(self, ready: Callable[[], None]) -> None:
        endpoints, asked = self._endpoints, set()
        while True:
            await self._await_recovery()
            await _own_iteration()
            address = self._attempts.endpoint(endpoints, now())
            is_ready = self._connection(address).is_ready
            try:
                if address not in asked and endpoints.wants_probe(
                    address, now(), ready=is_ready, mutation=False
                ):
                    if (reached := await self._reach(address)) == address:
                        asked.add(address)
                        continue
                    address = reached
                await self._watch(address, ready)
            except FAILURES as error:
                asked.clear()
                reason = "OVERLOAD" if isinstance(error, RefusedError) else None
                failure = Failure("UNAVAILABLE", "", address, sent=False, reason=reason)
                self._outage.failed(failure, now())
                if not is_ready:
                    endpoints.links.failed(failure)
                endpoints.attempt_failed(failure, now(), random)
                await asyncio.sleep(self._attempts.failed(failure, endpoints, now(), random) or 0)

    async def _await_recovery(self) -> None:
        """During an outage, check one endpoint at a time."""
        outage, addresses, schedule = (
            self._outage,
            self._endpoints.addresses,
            CheckSchedule(self._outage),
        )
        while outage.is_on(addresses):
            await _own_iteration()
            if permit := schedule.take(now(), addresses, outage.unreached(addresses)):
                schedule.found(permit.address, await self._check(permit), now())
                schedule.finish(permit)
            if outage.failures:
                await asyncio.sleep(schedule.pause_s(now(), random()))

    async def _check(self, permit: CheckPermit) -> Finding:
        tls = self._tls is not None
        if permit.checks_port and await is_port_down(permit.address, WATCH_RETRY.probe_s, tls=tls):
            return Finding.DOWN
        if not await self._probe(permit.address, WATCH_RETRY.probe_s * PROBE_PATIENCE):
            return Finding.FAILED
        self._endpoints.expect_crowd(now())
        return Finding.SERVING

    async def _status(self, address: str, limit_s: float) -> cluster_pb2.StatusResponse:
        endpoints, sent_at, limit = self._endpoints, now(), f"{limit_s * 1_000:.0f}m"
        with self._connection(address).call(STATUS, b"", grpc_timeout=limit) as call:
            async with asyncio.timeout(limit_s):
                status: cluster_pb2.StatusResponse = await call.read()
        endpoints.observed(address, status.header.node, status.header.raft_term, now())
        endpoints.pace(address).measured(sent_at, now())
        endpoints.links.measured(address, now() - sent_at)
        self._outage.failures.clear()
        endpoints.leader_is(status.leader or None, status.header.raft_term, status.leader_endpoint)
        return status

    async def _probe(self, address: str, limit_s: float) -> bool:
        try:
            await self._status(address, limit_s)
        except FAILURES:
            return False
        self._endpoints.redials(address).trust()
        return True

    async def _reach(self, address: str) -> str:
        """Probe an endpoint, and return it or an earlier one, whichever responds first."""
        self._endpoints.probing(address, now())
        limit_s = self._attempts.probe_limit(now(), self._endpoints.patience(random()))
        self._probes = {key: it for key, it in self._probes.items() if not it.done()}
        if address not in self._probes:
            continues = not self._connection(address).is_ready
            dial_s = self._endpoints.links.limit_s(address, PROBE_LIMITS * WATCH_RETRY.probe_s)
            own_s = dial_s if continues else limit_s
            self._probes[address] = asyncio.create_task(self._probe(address, own_s))
        async with asyncio.timeout(limit_s):
            while not self._probes[address].done():
                running = [it for it in self._probes.values() if not it.done()]
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                for each, probe in self._probes.items():
                    if probe.done() and probe.result():
                        return each
        raise TimeoutError

    async def _watch(self, address: str, ready: Callable[[], None]) -> None:
        origin = Origin(Pulses(address, now), now)
        metadata = {"kvraft_heartbeats": token_hex(8)}
        check = asyncio.create_task(self._listen(address, origin))
        try:
            with self._connection(address).call(WATCH, self._request, **metadata) as call:
                while True:
                    if origin.received(response := await call.read()):
                        continue
                    if not self._request.HasField("start_revision"):
                        ready()
                    self._request.start_revision = response.revision + 1
                    self._attempts = self._new_attempts()
                    if response.events:
                        print(now(), flush=True)
                    for each in self._connections.keys() - {address}:  # gRPC's idle timeout
                        self._connections.pop(each).close()
        finally:
            check.cancel()

    async def _listen(self, address: str, origin: Origin) -> None:
        """Ask the node and the witnesses whenever a heartbeat is missed."""
        endpoints = self._endpoints
        while True:
            pulse, contact_at = origin.pulse, max(origin.opened_at, origin.pulse.contact_at)
            if pulse.node:
                self._stretch = pulse.stretch
            quiet_s = pulse.quiet_s if pulse.node else POLL_S * self._stretch
            due_at = endpoints.pace(address).due_at(contact_at, quiet_s)
            due_at = min(due_at, contact_at + quiet_s + BACKOFF_SHORT_S)
            if due_at > now() or not (doubt := endpoints.doubt(address, "", pulse.term, now())):
                await asyncio.sleep(max(due_at - now(), 0.01))
                continue
            doubt.stretch = self._stretch
            while not doubt.is_cleared(origin.pulse.contact_at):
                await _own_iteration()
                doubt.asked(now())
                busy = {key for key, it in self._questions.items() if not it.done()}
                witness = doubt.witness(now(), endpoints.witnesses({address, *busy}))
                for each in {address, witness or address} - busy:
                    collecting = self._collect_status(each, address, origin, doubt)
                    self._questions[each] = asyncio.create_task(collecting)
                await asyncio.sleep(doubt.pause_s(now()))

    async def _collect_status(self, asked: str, address: str, origin: Origin, doubt: Doubt) -> None:
        sent_at = now()
        with suppress(*FAILURES):
            report = report_from(await self._status(asked, STATUS_LIMIT_S))
            judge = doubt.answered if asked == address else doubt.testified
            if asked == address and report.leader is not None:
                origin.pulse.contact_at = now()
            if judge(report, sent_at, now()) and not doubt.is_cleared(origin.pulse.contact_at):
                doubt.clear()
                self._endpoints.left(address, now())
                self._connection(address).close()


async def _run(
    tls: ssl.SSLContext | None, endpoints: str, number: int, ready: Callable[[], None]
) -> None:
    # Vary the order of the followers, so that the result does not depend on the next election.
    leader, *followers = endpoints.split(",")
    addresses = [leader, *(reversed(followers) if number % 2 else followers)]
    await Watcher(addresses, tls).run(ready)


if __name__ == "__main__":
    gc.disable()  # A collection would stall all watchers at once, unlike in a real fleet.
    files = dict(zip(TLS_PARTS, sys.argv[3:], strict=False))
    context = context_of(files, "h2") if files else None
    uvloop.run(run_all(partial(_run, context, sys.argv[1]), int(sys.argv[2])))
