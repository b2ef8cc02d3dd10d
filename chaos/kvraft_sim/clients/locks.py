"""Simulated clients that use locks, both correctly and incorrectly."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from kvraft.core.format.commands import (
    Acquire,
    Confirm,
    Delete,
    Fence,
    GuardPrefix,
    LeaseGrant,
    LeaseKeepAlive,
    LockMode,
    Mutation,
    Outcome,
    Put,
    Reason,
    Release,
    Request,
    Txn,
)
from kvraft.core.format.results import (
    AcquireResult,
    GuardResult,
    LeaseResult,
    LockRequestState,
    Refused,
)
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.streams.locks import Waiter
from kvraft_client._policy.failures import Effect
from kvraft_client._policy.leases import LeaseClock, LeaseState
from kvraft_client._policy.locks import Acquisition, Ending, Granted, Queued, Step
from kvraft_client._policy.locks import LockRequestState as ClientState
from kvraft_sim.checks.leases import Holder, LeaseChecks
from kvraft_sim.checks.model import ModelChecks
from kvraft_sim.clients.mutations import MutationSender, Sent
from kvraft_sim.cluster.client_network import Answering, Serve
from kvraft_sim.cluster.client_process import Answered, ClientProcess
from kvraft_sim.cluster.handlers import CallResult, Reply, application, view
from kvraft_sim.cluster.node import SimulatedNode

# -- A lock acquisition stream between a client and a node
# The stream closes when the client cancels it. If the client stops polling, the server treats the
# connection as broken and also closes the stream.


SILENCE_S = 2.5
"""If a client does not poll its lock stream for this many seconds, the simulated server treats the
connection as broken.
"""

News = AcquireResult | Refused | None
"""An update on the state of a lock request, or None if nothing has changed."""


class ServedAcquisition:
    """The server side of the stream on which a client waits for a lock."""

    def __init__(self, node: SimulatedNode, name: str) -> None:
        self._node = node
        self._store = application(node)
        self._name = name
        self._done: Answering[CallResult[News]] | None = None
        self._asked = 0
        self.waiter: Waiter | None = None

    def next(self, deadline: float, done: Answering[CallResult[News]]) -> None:
        """Send the client the next state change of its lock request, or None if nothing changes
        before the deadline.
        """
        node, self._done = self._node, done
        self._asked += 1
        self.on_news()
        assert node.process is not None
        if self._done is not None:
            left = max(0.0, deadline - node.clock.read())
            node.after(node.process, left, partial(self._late, self._asked))
        node.after(node.process, SILENCE_S, partial(self._silent, self._asked))

    def on_news(self) -> None:
        """Send the latest state of the lock request, if the state has changed and the client is
        waiting for an update.
        """
        waiter = self.waiter
        if waiter is None or self._done is None:
            return
        news = waiter.take()
        if news is not None:
            if news.standing is not LockRequestState.QUEUED:
                waiter.finish()
                self.close()
            self._answer(news)
        elif isinstance(waiter.ended, Answer):
            assert isinstance(waiter.ended.result, Refused), waiter.ended
            self.close()
            self._answer(waiter.ended.result)
        elif waiter.ended is not None:
            self.close()
            self._answer(waiter.ended)

    def close(self) -> None:
        """Close the stream."""
        if self._store.served.get(self._name) is self:
            del self._store.served[self._name]
        if self.waiter is not None:
            self.waiter.close()

    def _late(self, asked: int) -> None:
        if asked == self._asked and self._done is not None:
            self._answer(None)

    def _silent(self, asked: int) -> None:
        if asked == self._asked:
            self.close()

    def _answer(self, news: News | RequestFailure) -> None:
        done, self._done = self._done, None
        assert done is not None
        if isinstance(news, RequestFailure):
            done(news)
        else:
            done(Reply(news, self._node.name, self._store.term, self._store.machine.store.index))


def acquiring(command: Acquire) -> Serve[CallResult[News]]:
    """Return a handler that opens a lock acquisition stream and sends its first response."""
    return partial(_acquire, command)


def _acquire(
    command: Acquire, node: SimulatedNode, deadline: float, done: Answering[CallResult[News]]
) -> None:
    store, name = application(node), _name(command)
    before = store.served.get(name)
    served = ServedAcquisition(node, name)
    waiter = store.locks.acquire(command, deadline, served.on_news)
    if isinstance(waiter, RequestFailure):
        done(waiter)
        return
    served.waiter = waiter
    if isinstance(before, ServedAcquisition):
        before.close()
    store.served[name] = served
    served.next(deadline, done)


def following(command: Acquire) -> Serve[CallResult[News]]:
    """Return a request handler that waits for the next update on a lock acquisition stream."""
    return partial(_follow, command)


def _follow(
    command: Acquire, node: SimulatedNode, deadline: float, done: Answering[CallResult[News]]
) -> None:
    served = application(node).served.get(_name(command))
    if isinstance(served, ServedAcquisition):
        served.next(deadline, done)
    else:
        done(RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "the stream is broken"))


def hanging_up(command: Acquire) -> Serve[CallResult[News]]:
    """Return a request handler that closes a lock request's stream. This simulates a client that
    cancels its gRPC call.
    """
    return partial(_hang_up, command)


def _hang_up(
    command: Acquire, node: SimulatedNode, _deadline: float, done: Answering[CallResult[News]]
) -> None:
    store = application(node)
    served = store.served.get(_name(command))
    if isinstance(served, ServedAcquisition):
        served.close()
    done(Reply(None, node.name, store.term, store.machine.store.index))


def _name(command: Acquire) -> str:
    return f"lock {command.key!r}"


# -- Acquiring and releasing locks, with the client's real policy
#
# A client records its lock requests in storage that survives a crash. After a restart, the client
# can resume a request with the same idempotency key.


ATTEMPT_S = 1.5
"""Time limit of one request, in seconds."""
AGAIN = (0.1, 0.5)
"""Range of polling intervals, in seconds, for a client that waits for a lock without a stream."""
KEEP_POLL_S = 0.3
"""Maximum delay, in seconds, until the task that renews a lease notices that the client no longer
needs the lease.
"""


@dataclass(slots=True)
class UnreleasedLocks:
    """A client's unreleased lock requests. This record survives a crash of the client."""

    open: dict[bytes, Acquire] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Held:
    """The locks that one lock request has acquired, with their fencing tokens and lease."""

    command: Acquire
    fences: tuple[Fence, ...]
    lease_id: int


class LockHolder:
    """Acquires and releases locks for one client process."""

    def __init__(
        self,
        process: ClientProcess,
        sending: MutationSender,
        notebook: UnreleasedLocks,
        watches: tuple[ModelChecks, LeaseChecks],
    ) -> None:
        self.process = process
        self._sending = sending
        self._notebook = notebook
        self._model, self._leases = watches
        self._kept: dict[int, None] = {}
        self._earlier = frozenset(notebook.open)
        """Idempotency keys of the lock requests that were made before this client restarted. The
        client no longer knows when the leases of those requests started.
        """
        self._now: Callable[[], float] = process.now

    def crash(self) -> None:
        """Stop tracking this client's leases, because its process has crashed."""
        for lease_id in self._kept:
            self._leases.holders.pop(lease_id, None)
        self._kept.clear()

    async def acquire(self, command: Acquire, patience: float, *, streamed: bool) -> Held | None:
        """Request locks, and wait until the request is granted, rejected or cancelled, or until
        `patience` seconds have passed.
        """
        self._notebook.open[command.key] = command
        begun = self._now()
        wait_s = None if command.wait_ms is None else command.wait_ms / 1000.0
        ttl_s = None if command.ttl_ms is None else command.ttl_ms / 1000.0
        policy = Acquisition(begun, wait_s=wait_s, patience_s=patience, own_ttl_s=ttl_s)
        ask = self._ask_on_stream if streamed else self._ask
        while True:
            news = await ask(command, begun, begun + patience, policy)
            if isinstance(news, Refused):
                self._notebook.open.pop(command.key, None)
                return None
            if news is not None:
                self._keep_own(command, news, begun)
                step = policy.answered(_word(news), self._now())
                if step is Step.HOLD:
                    tokens = tuple(each.token for each in news.fences)
                    self._model.check_tokens(command.key, tokens)
                    return Held(command, news.fences, news.lease_id)
                if step is not Step.FOLLOW:
                    self._notebook.open.pop(command.key, None)
                    return None
            if self._now() >= begun + patience:
                return None
            if news is None or not streamed:
                await self.process.sleep(self.process.rng.between(*AGAIN))

    async def _ask(
        self, command: Acquire, _begun: float, until: float, _policy: Acquisition
    ) -> AcquireResult | Refused | None:
        limit = max(0.1, min(ATTEMPT_S, until - self._now()))
        sent = await self._sending.without_identity(command, Effect.REPEATABLE, limit)
        if sent is None:
            return None
        assert isinstance(sent.result, AcquireResult | Refused)
        return sent.result

    async def _ask_on_stream(
        self, command: Acquire, begun: float, until: float, policy: Acquisition
    ) -> AcquireResult | Refused | None:
        """Send a lock request on a stream, and read updates until the request is no longer waiting
        in the queue. Return None if the stream breaks or the wait times out.
        """
        serve, limit = acquiring(command), max(0.1, min(ATTEMPT_S, until - self._now()))
        outcome = await self.process.call(Effect.REPEATABLE, serve, limit)
        if not isinstance(outcome, Answered):
            return None
        news, node = outcome.reply.value, outcome.reply.node
        while not isinstance(news, Refused) and (
            news is None or news.standing is LockRequestState.QUEUED
        ):
            if news is not None:
                policy.answered(_word(news), self._now())
                self._keep_own(command, news, begun)
            if self._now() >= until:
                await self.process.ask(node, hanging_up(command), ATTEMPT_S)
                return None
            response = await self.process.ask(node, following(command), ATTEMPT_S)
            if not isinstance(response, Reply):
                return None
            news = response.value
        return news

    async def confirm(self, held: Held) -> bool:
        """Tell the server that the client has received a lock grant. Return False if the server
        responds that the client does not hold the lock.
        """
        confirm = Confirm(held.command.key)
        sent = await self._sending.without_identity(confirm, Effect.REPEATABLE, ATTEMPT_S)
        if sent is None:
            return True
        response = sent.result
        return isinstance(response, AcquireResult) and response.standing is LockRequestState.GRANTED

    async def release(self, command: Acquire, *, by: Fence | None = None) -> bool:
        """Release the locks or cancel the wait, and revoke the lease if the request created one.
        Return False if the server did not respond.
        """
        end_lease = command.ttl_ms is not None
        release = Release(None if by else command.key, by, end_lease)
        sent = await self._sending.without_identity(release, Effect.REPEATABLE, ATTEMPT_S)
        if sent is not None and by is None:
            self._notebook.open.pop(command.key, None)
        return sent is not None

    def keeps(self, lease_id: int) -> bool:
        """Whether this client is still renewing the lease."""
        return lease_id in self._kept

    def stop_renewing(self, lease_id: int) -> None:
        self._kept.pop(lease_id, None)
        self._leases.holders.pop(lease_id, None)

    async def grant(self, ttl_ms: int) -> int | None:
        """Create a lease that several locks can share, and start renewing it."""
        sent = await self._sending.without_identity(LeaseGrant(ttl_ms), Effect.MUTATION, ATTEMPT_S)
        if sent is None or not isinstance(sent.result, LeaseResult):
            return None
        lease_id = sent.result.lease_id
        self._leases.acknowledged(lease_id, ttl_ms, sent.sent_true, sent.index)
        self._begin_keeping(lease_id, ttl_ms, sent.sent_at)
        return lease_id

    def _keep_own(self, command: Acquire, news: AcquireResult, begun: float) -> None:
        ttl_ms, lease_id = command.ttl_ms, news.lease_id
        if ttl_ms is None or not lease_id or lease_id in self._kept:
            return
        if command.key in self._earlier:
            self.process.begin(self._revive(lease_id))
        else:
            self._begin_keeping(lease_id, ttl_ms, begun)

    async def _revive(self, lease_id: int) -> None:
        sent_at = self._now()
        outcome = await self._sending.without_identity(
            LeaseKeepAlive(lease_id), Effect.REPEATABLE, ATTEMPT_S
        )
        if (
            outcome is not None
            and isinstance(outcome.result, LeaseResult)
            and not self.keeps(lease_id)
        ):
            self._begin_keeping(lease_id, outcome.result.ttl_ms, sent_at)

    def _begin_keeping(self, lease_id: int, ttl_ms: int, sent_at: float) -> None:
        self._kept[lease_id] = None
        self.process.begin(self._keep(lease_id, ttl_ms, sent_at))

    async def _keep(self, lease_id: int, ttl_ms: int, sent_at: float) -> None:
        now = self._now
        clock = LeaseClock(ttl_ms / 1000.0, sent_at)
        self._leases.holders[lease_id] = Holder(clock, now)
        while lease_id in self._kept and clock.state(now()) is not LeaseState.LOST:
            wait = clock.next_renewal() - now()
            if wait > 0:
                await self.process.sleep(min(wait, KEEP_POLL_S) + 1e-4)
            else:
                await self._renew(clock, lease_id)
        self.stop_renewing(lease_id)

    async def _renew(self, clock: LeaseClock, lease_id: int) -> None:
        now, renewal = self._now, LeaseKeepAlive(lease_id)
        limit = max(0.01, min(clock.attempt_s, clock.remaining_s(now())))
        outcome = await self._sending.without_identity(renewal, Effect.REPEATABLE, limit, limit)
        if outcome is None:
            clock.renewal_failed(now())
        elif isinstance(outcome.result, LeaseResult):
            ttl_ms = outcome.result.ttl_ms
            clock.renewed(outcome.sent_at, ttl_ms / 1000.0, now())
            self._leases.acknowledged(lease_id, ttl_ms, outcome.sent_true, outcome.index)
        else:
            clock.ended()

    async def write(self, mutation: Mutation, fences: tuple[Fence, ...]) -> Sent | None:
        """Send a write with fencing tokens. The write randomly uses a session, an idempotency key,
        or no deduplication.
        """
        rng = self.process.rng
        seconds = rng.between(0.5, 3.0)
        match rng.below(4):
            case 0 if fences:
                whole = Request(mutation, fences=fences)
                return await self._sending.without_identity(whole, Effect.MUTATION, seconds)
            case 1:
                return await self._sending.under_key(mutation, None, seconds, fences)
            case _:
                return await self._sending.in_session(mutation, None, seconds, fences)

    def unreleased(self) -> list[Acquire]:
        """Return the unreleased lock requests, including requests made before the last restart."""
        return list(self._notebook.open.values())


def _word(news: AcquireResult) -> ClientState:
    """Convert a lock response from the server's type to the client library's type."""
    if news.standing is LockRequestState.QUEUED:
        return Queued(news.place, news.position, news.holders, news.lease_id)
    if news.standing is LockRequestState.GRANTED:
        fences = tuple((each.lock, each.token) for each in news.fences)
        return Granted(news.place, fences, news.lease_id)
    assert news.ending is not None, "ended for a reason"
    return Ending[news.ending.name]


# -- A mix of correct and incorrect uses


LOCKS = (b"lock/0", b"lock/1", b"lock/2")
COUNTED, CAPACITY = b"lock/n", 2
COUNTER, COUNTER_LOCK = b"f/0", b"lock/f"
GUARDED = (b"p/0", b"p/1")
"""Keys that can be written only while holding the lock of the same name."""
GUARDS = (GuardPrefix(b"f/", COUNTER_LOCK), GuardPrefix(b"p/", per_key=True))
"""The key prefixes that can be written only while holding a lock. They stay the same for the whole
run.
"""
TASKS = 2
"""Number of concurrent tasks per client. Each task is a separate lock owner."""
PAUSE = (0.2, 1.5)
"""Minimum and maximum pause between two lock operations of a task, in seconds."""
TTL_MS = (1_000, 3_000)
WAIT_MS = (200, 2_500)
PATIENCE = (0.5, 4.0)
"""Range of timeouts, in seconds, after which the client stops waiting for a lock. This timeout is
independent of the timeout that the client sends to the server.
"""
HOLD = (0.0, 0.6)
"""Minimum and maximum time for which a client holds a lock, in seconds."""
MIX: dict[str, int] = {
    "count": 7,
    "exclusive": 3,
    "shared": 4,
    "counted": 3,
    "all": 2,
    "nested": 4,
    "cancelled": 2,
    "per_key": 2,
    "unfenced": 1,
    "stale": 1,
    "borrowed": 1,
}
NO_OWNER, TRIES, SHARED_LEASE, STREAMED, FORGETFUL = 0.2, 0.15, 0.4, 0.5, 0.12
"""The probabilities that a lock request:

- has no owner name (`NO_OWNER`)
- does not wait if the lock is taken (`TRIES`)
- shares its lease with other locks (`SHARED_LEASE`)
- waits on a stream (`STREAMED`)
- is abandoned by its client without being confirmed or released (`FORGETFUL`)
"""


class LockWorkload:
    """Runs the random lock operations of one client process."""

    def __init__(self, holder: LockHolder, life: int, kinds: Sequence[str]) -> None:
        """Prepare the tasks that run lock operations. `life` is a number that is unique to this
        client process, and `kinds` lists the operations to choose from.
        """
        self._holder = holder
        self._process = holder.process
        self._rng = holder.process.rng
        self._life = life
        self._kinds = kinds
        self._number = 0
        self._lease: int | None = None
        self._stopped = False
        self._doings: dict[str, Callable[[bytes], Awaitable[object]]] = {
            kind: getattr(self, f"_{kind}") for kind in MIX
        }

    def start(self) -> None:
        """Resume unreleased lock requests, and start the lock tasks."""
        for command in self._holder.unreleased():
            self._process.begin(self._come_back(command))
        for number in range(TASKS):
            self._process.begin(self._work(f"{self._process.name}/{number}".encode()))

    def stop(self) -> None:
        """Stop starting new lock operations."""
        self._stopped = True

    def crash(self) -> None:
        """Stop immediately, as after `kill -9`."""
        self._process.kill()
        self._holder.crash()

    async def _work(self, owner: bytes) -> None:
        rng = self._rng
        while not self._stopped and not await self._guard():
            await self._process.sleep(rng.between(*PAUSE))
        while not self._stopped:
            await self._process.sleep(rng.between(*PAUSE))
            await self._doings[rng.pick(self._kinds)](owner)

    async def _guard(self) -> bool:
        """Configure the key prefixes that require a lock for writing, and return whether this
        succeeded. Clients must do this before they increment the shared counter.
        """
        response = [await self._holder.write(each, ()) for each in GUARDS]
        return all(each is not None and isinstance(each.result, GuardResult) for each in response)

    async def _come_back(self, command: Acquire) -> None:
        """Resume a lock request that the client made before it restarted.

        If the lock is granted, hold it for a while and release it.
        """
        held = await self._holder.acquire(command, self._patience(), streamed=self._draw(STREAMED))
        if held is not None:
            await self._hold(held)
        elif self._draw(0.5):
            await self._holder.release(command)

    async def _exclusive(self, owner: bytes) -> None:
        await self._use((self._rng.pick(LOCKS),), owner)

    async def _shared(self, owner: bytes) -> None:
        await self._use((self._rng.pick(LOCKS),), owner, LockMode.SHARED)

    async def _counted(self, owner: bytes) -> None:
        await self._use((COUNTED,), owner, LockMode.COUNTED, CAPACITY)

    async def _all(self, owner: bytes) -> None:
        names = tuple(sorted(self._rng.sample(LOCKS, 2 + self._rng.below(2))))
        await self._use(names, owner)

    async def _nested(self, owner: bytes) -> None:
        """Take two locks one after the other in random order, which can cause a deadlock."""
        first, second = self._rng.sample(LOCKS, 2)
        held = await self._take((first,), owner)
        if held is not None:
            await self._use((second,), owner)
            await self._hold(held)

    async def _cancelled(self, owner: bytes) -> None:
        """Request a lock and cancel the request. The cancellation may reach the server first."""
        command = await self._command((self._rng.pick(LOCKS),), owner)
        self._process.begin(self._ignore(command))
        await self._process.sleep(self._rng.spread(0.0001, 0.3))
        await self._holder.release(command)

    async def _ignore(self, command: Acquire) -> None:
        await self._holder.acquire(command, 0.5, streamed=self._draw(STREAMED))

    async def _per_key(self, owner: bytes) -> None:
        """Lock a key that requires its own lock for writing, and then modify the key. Some writes
        are transactions that also write a second such key without holding its lock.
        """
        key = self._rng.pick(GUARDED)
        held = await self._take((key,), owner)
        if held is None:
            return
        other = self._rng.pick(GUARDED)
        whole = Txn(None, (Put(key, b"1"), Put(other, b"1"))) if other != key else Delete(key)
        await self._holder.write(self._rng.pick((Put(key, b"0"), whole)), held.fences)
        await self._let_go(held)

    async def _unfenced(self, _owner: bytes) -> None:
        await self._holder.write(Put(self._rng.pick((COUNTER, *GUARDED)), b"-1"), ())

    async def _stale(self, owner: bytes) -> None:
        """Write with the fencing token of a shared lock or of an already released lock. The server
        must reject the write.
        """
        mode = self._rng.pick((LockMode.SHARED, LockMode.EXCLUSIVE))
        held = await self._take((COUNTER_LOCK,), owner, mode)
        if held is None:
            return
        is_over = mode is LockMode.SHARED or await self._holder.release(held.command)
        # This write must use an invalid fencing token. Skip it if releasing the lock got no
        # response, because the token may then still be valid.
        if is_over:
            await self._holder.write(Put(COUNTER, b"-1"), held.fences)
        await self._let_go(held)

    async def _borrowed(self, owner: bytes) -> None:
        """Write with a fencing token that belongs to a different lock."""
        held = await self._take((self._rng.pick(LOCKS),), owner)
        if held is not None:
            fences = tuple(Fence(COUNTER_LOCK, each.token) for each in held.fences)
            await self._holder.write(Put(COUNTER, b"-1"), fences)
            await self._let_go(held)

    async def _count(self, owner: bytes) -> None:
        """Increment the shared counter by reading it, pausing, and writing it back. This is correct
        only if the lock really excludes other writers.
        """
        held = await self._take((COUNTER_LOCK,), owner)
        if held is None:
            return
        seen = await self._process.call(
            Effect.READ, view(lambda state: state.keys.entry(COUNTER)), 2.0
        )
        if isinstance(seen, Answered):
            entry = seen.reply.value
            if self._draw(0.12):
                self._holder.stop_renewing(held.lease_id)
                await self._process.sleep(self._rng.between(1.0, 4.5))
            await self._process.sleep(self._rng.random() * 0.1)
            value = 1 if entry is None else int(entry.value) + 1
            await self._holder.write(Put(COUNTER, str(value).encode()), held.fences)
        await self._let_go(held)

    async def _use(
        self,
        names: tuple[bytes, ...],
        owner: bytes,
        mode: LockMode = LockMode.EXCLUSIVE,
        capacity: int = 1,
    ) -> None:
        held = await self._take(names, owner, mode, capacity)
        if held is not None:
            await self._hold(held)

    async def _take(
        self,
        names: tuple[bytes, ...],
        owner: bytes,
        mode: LockMode = LockMode.EXCLUSIVE,
        capacity: int = 1,
    ) -> Held | None:
        command = replace(await self._command(names, owner), mode=mode, capacity=capacity)
        held = await self._holder.acquire(command, self._patience(), streamed=self._draw(STREAMED))
        if held is None and self._draw(0.7):
            await self._holder.release(command)
        return held

    async def _hold(self, held: Held) -> None:
        if self._draw(FORGETFUL):
            if held.command.ttl_ms is not None:
                self._holder.stop_renewing(held.lease_id)
            return
        await self._holder.confirm(held)
        await self._process.sleep(self._rng.between(*HOLD))
        await self._let_go(held)

    async def _let_go(self, held: Held) -> None:
        by = self._rng.pick(held.fences) if self._draw(0.1) else None
        await self._holder.release(held.command, by=by)
        if held.command.ttl_ms is not None:
            self._holder.stop_renewing(held.lease_id)

    async def _command(self, names: tuple[bytes, ...], owner: bytes) -> Acquire:
        rng = self._rng
        self._number += 1
        key = f"{self._process.name}/{self._life}/{self._number}".encode()
        ttl_ms: int | None = rng.integer(*TTL_MS)
        lease_id: int | None = None
        if self._draw(SHARED_LEASE):
            if self._lease is None or not self._holder.keeps(self._lease) or self._draw(0.1):
                self._lease = await self._holder.grant(rng.integer(*TTL_MS))
            if self._lease is not None:
                lease_id, ttl_ms = self._lease, None
        wait_ms: int | None = rng.integer(*WAIT_MS) if self._draw(0.6) else None
        if self._draw(TRIES):
            wait_ms = 0
        owner = b"" if self._draw(NO_OWNER) else owner
        return Acquire(key, names, lease_id=lease_id, ttl_ms=ttl_ms, owner=owner, wait_ms=wait_ms)

    def _patience(self) -> float:
        return self._rng.between(*PATIENCE)

    def _draw(self, share: float) -> bool:
        return self._rng.happens(share)
