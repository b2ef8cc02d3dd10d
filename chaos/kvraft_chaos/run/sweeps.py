"""Sweeps: probes that send every call of `quorum_calls` to a node while it is in a minority.

All calls start at the moment of the cut, when a deposed leader still believes that it leads. Each
call has its own task, so a call that waits for a leader delays no other. Any success is a
violation, so the responses need no model.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any, Self

from kvraft_chaos.checkers.probes import SWEEP_PREFIX
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS, NodeError, ObservedCluster
from kvraft_chaos.history.run_directory import Mark, Marks, RunError
from kvraft_chaos.run.probes import failed
from kvraft_chaos.run.quorum_calls import Fixture, Metadata, QuorumCall, quorum_calls
from kvraft_chaos.verdict.split_brain import minorities
from kvraft_chaos.workloads.perform import CALL_SECONDS
from kvraft_chaos.workloads.script import Answer, Call

PAUSE_SECONDS = 1.8
"""Pause before a call is repeated. The shortest partition gets each call twice."""
ETCD_CALL_SECONDS = 0.5
"""Timeout of etcd's calls, which a correct minority holds until their deadline."""
FIXTURE_TTL_MS = 60_000
"""The TTL of a fixture's lease. A minority expires no lease, however long the partition lasts."""
RENEW_SECONDS = 20.0
"""Interval at which a node's fixture is replaced, well before it expires."""
RETRY_SECONDS = 0.5
"""Pause after a failed attempt to create a fixture."""
FIXTURE_CALL_SECONDS = 5.0
"""Timeout of the calls that create or remove a fixture. It covers an election."""
ATTEMPTS = 10
"""Number of attempts to create a fixture before the faults begin."""

Recorded = Callable[[Call], Awaitable[Answer]]
"""Performs a call, and records it in the history."""


def obstacle(error: NodeError) -> str | None:
    """Return why the cluster will never allow a call, or None if the error may be temporary."""
    failure = error.failure
    if failure.is_denied:
        return "the credential lacks the rights"
    if failure.code == "UNIMPLEMENTED" or failure.reason == "UPGRADE_PENDING":
        return "the cluster's release lacks the calls"
    return None


@contextmanager
def _if_allowed() -> Iterator[None]:
    try:
        yield
    except NodeError as error:
        if obstacle(error) is None:
            raise


class Sweep:
    """The sweeps of one node. All methods run on one event loop."""

    def __init__(self, node: str, channel: Any, credential: Metadata = (), scope: str = "") -> None:
        """`channel` is an asyncio channel to the node. `scope` is the prefix of the run's keys."""
        self._channel, self._credential = channel, credential
        self._key = f"{SWEEP_PREFIX}{node}"
        self._prefixes = (f"{scope}{self._key}/{number}/".encode() for number in count())
        self._granted: list[Fixture] = []
        self._is_cut_off, self._is_used = asyncio.Event(), asyncio.Event()
        self.calls: dict[str, QuorumCall] = {}
        """The calls for the node's current fixture."""

    async def prepare(self) -> None:
        """Create the node's fixture. Raise NodeError if several attempts fail."""
        for _ in range(ATTEMPTS - 1):
            with suppress(NodeError):
                return await self._renew()
            await asyncio.sleep(RETRY_SECONDS)
        return await self._renew()

    async def forbidden(self) -> dict[str, str]:
        """Try each call on the healthy cluster; return those that it forbids, with the reasons."""
        found: dict[str, str] = {}

        async def attempt(call: QuorumCall) -> None:
            try:
                await self.send(call)
            except NodeError as error:
                if reason := obstacle(error):
                    found[call.name] = reason

        await self.prepare()
        for consumes in (False, True):
            calls = [each for each in self.calls.values() if each.consumes == consumes]
            await asyncio.gather(*map(attempt, calls))
        return found

    def set_cut_off(self, *, is_cut_off: bool) -> None:
        """Start or stop the calls, because the node has left or rejoined the majority."""
        if is_cut_off:
            self._is_cut_off.set()
        elif self._is_cut_off.is_set():
            self._is_cut_off.clear()
            self._is_used.set()  # a call that overlaps the heal may consume the fixture

    async def repeat(self, name: str, recording: Callable[[], Recorded]) -> None:
        """Repeat one call whenever the node is cut off, until the task is cancelled."""
        await self._is_cut_off.wait()
        recorded = recording()  # only now, so that the workload gets the lowest process numbers
        while await self._is_cut_off.wait():
            await recorded(Call(name, self._key, {"kind": self.calls[name].kind}))
            await asyncio.sleep(PAUSE_SECONDS)

    async def maintain(self) -> None:
        """Replace the fixture regularly and after each partition, until the task is cancelled."""
        pause_s = RENEW_SECONDS
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._is_used.wait()
            self._is_used.clear()
            pause_s = RETRY_SECONDS
            if not self._is_cut_off.is_set():
                with suppress(NodeError):
                    await self._renew()
                    pause_s = RENEW_SECONDS

    async def perform(self, call: Call) -> Answer:
        """Send the call that has the name `call.f`."""
        request = self.calls[call.f]
        timeout_s = ETCD_CALL_SECONDS if request.is_etcd else CALL_SECONDS
        try:
            await request.send(self._channel, self._credential, timeout_s)
        except NodeError as error:
            return failed(error)
        return Answer("ok", {})

    async def drop(self) -> None:
        """Revoke the fixtures' leases, which removes their keys and locks."""
        await asyncio.gather(*map(self._revoke, list(self._granted)))

    async def send(self, call: QuorumCall, **changes: Any) -> Any:
        """Send a call with some changed fields, without recording it."""
        changed = replace(call, fields={**call.fields, **changes})
        return await changed.send(self._channel, self._credential, FIXTURE_CALL_SECONDS)

    async def _renew(self) -> None:
        fixture = Fixture(next(self._prefixes))
        lease = await self.send(quorum_calls(fixture)["Lease.Grant"], ttl_ms=FIXTURE_TTL_MS)
        fixture = replace(fixture, lease_id=lease.lease_id)
        self._granted.append(fixture)
        calls = quorum_calls(fixture)
        await self.send(calls["KV.Put"])
        with _if_allowed():
            request = {"key": fixture.request_id, "names": [fixture.key]}
            acquired = await self.send(calls["Lock.Acquire"], **request)
            await self.send(calls["Lock.Confirm"])
            for fence in acquired.granted.fences:
                fixture = replace(fixture, token=fence.token)
        # etcd's Campaign would read the key back, which fails on a follower that has stale reads.
        # The run must still begin on such a node, so that it can report the bug.
        won = await self.send(calls["KV.Put"], key=fixture.leader.key)
        fixture = replace(fixture, elected_at=won.entry.create_revision)
        await self.send(calls["KV.Get"])  # a follower has now applied the writes above
        self.calls = quorum_calls(fixture)
        await asyncio.gather(*map(self._revoke, self._granted[:-1]))

    async def _revoke(self, fixture: Fixture) -> None:
        try:
            await self.send(quorum_calls(fixture)["Lease.Revoke"])
        except NodeError as error:
            if error.failure.reason != "LEASE_NOT_FOUND":
                return  # the next renewal tries again, and the lease expires in any case
        self._granted.remove(fixture)


class Sweeps:
    """The sweeps of all nodes, which run on an event loop while another thread injects faults."""

    def __init__(
        self,
        cluster: ObservedCluster,
        marks: Marks,
        loop: asyncio.AbstractEventLoop,
        recording: Callable[[Sweep, str], Recorded],
        scope: str,
    ) -> None:
        """`recording` creates a process of the history, given a sweep and its node."""
        self._cluster, self._marks, self._loop = cluster, marks, loop
        self._recording, self._scope = recording, scope
        self._voters = cluster.voters()
        self._sweeps: dict[str, Sweep] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._channels = AsyncExitStack()
        self.skipped: dict[str, str] = {}
        """The names of the calls that the cluster forbids, each with the reason."""

    def __enter__(self) -> Self:
        try:
            asyncio.run_coroutine_threadsafe(self._start(), self._loop).result()
        except RunError:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_exc: object) -> None:
        asyncio.run_coroutine_threadsafe(self._stop(), self._loop).result()

    def on_mark(self, mark: Mark) -> None:
        """Follow the records of cut links."""
        if mark.type == "links":
            groups = minorities(self._cluster.names, self._voters, mark.value)
            for node, sweep in self._sweeps.items():
                is_cut_off = any(node in group for group in groups)
                self._loop.call_soon_threadsafe(partial(sweep.set_cut_off, is_cut_off=is_cut_off))

    async def _start(self) -> None:
        cluster, access = self._cluster, self._cluster.access
        for node in cluster.names:
            opened = access.async_channel(cluster.direct_address(node), CHANNEL_OPTIONS)
            channel = await self._channels.enter_async_context(opened)
            self._sweeps[node] = Sweep(node, channel, access.metadata, self._scope)
        if cluster.operated_at is not None:  # the run's own nodes allow every call
            with suppress(NodeError):  # `_start_on` meets the same error, and reports it
                self.skipped = await self._sweeps[cluster.names[0]].forbidden()
        for reason in sorted({*self.skipped.values()}):
            names = ", ".join(sorted(name for name, it in self.skipped.items() if it == reason))
            self._marks.add("note", "probes", detail=f"skipped {names}, because {reason}")
        await asyncio.gather(*map(self._start_on, cluster.names))

    async def _start_on(self, node: str) -> None:
        sweep = self._sweeps[node]
        try:
            await sweep.prepare()
        except NodeError as error:
            if self._cluster.operated_at is None:  # only an existing cluster can have quotas
                raise RunError(f"the probes of {node} could not be set up: {error}") from error
            detail = f"skipped the sweeps of {node}, because their setup failed: {error}"
            self._marks.add("note", "probes", detail=detail)
            return
        names = [name for name in sweep.calls if name not in self.skipped]
        work = [sweep.repeat(name, partial(self._recording, sweep, node)) for name in names]
        self._tasks += map(asyncio.create_task, (*work, sweep.maintain()))

    async def _stop(self) -> None:
        async with self._channels:
            for task in self._tasks:
                task.cancel()
            ends = await asyncio.gather(*self._tasks, return_exceptions=True)
            await asyncio.gather(*(sweep.drop() for sweep in self._sweeps.values()))
        for error in ends:
            if isinstance(error, Exception):
                raise RunError(f"a probe failed: {error!r}") from error
