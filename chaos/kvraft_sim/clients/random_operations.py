"""The random operations of simulated clients: reads, writes, transactions and leases."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import cast

from kvraft.core.format.commands import (
    Action,
    ActionKind,
    Command,
    CompareAndSet,
    Delete,
    DeleteRange,
    Expect,
    Get,
    GetRange,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Mutation,
    Operation,
    Put,
    Reason,
    Request,
    SetInvariant,
    Txn,
    Update,
)
from kvraft.core.format.conditions import (
    All,
    AnyOf,
    Clause,
    Condition,
    Exact,
    Not,
    Operator,
    Target,
)
from kvraft.core.format.results import KeyValue, LeaseResult, Page, Refused, Result
from kvraft.core.view import StoreView
from kvraft_client._policy.failures import Effect
from kvraft_client._policy.leases import LeaseClock, LeaseState
from kvraft_sim.checks.leases import Holder, LeaseChecks, granted_by
from kvraft_sim.checks.model import ModelChecks
from kvraft_sim.checks.past_reads import get_at, page_at
from kvraft_sim.clients.mutations import MutationSender, Sent
from kvraft_sim.cluster.application import Bounds
from kvraft_sim.cluster.applied_log import MutationTally, effects
from kvraft_sim.cluster.client_process import Answered, ClientProcess, Failed
from kvraft_sim.cluster.handlers import hash_state, view
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.runtime.scheduler import Promise

# -- Client profiles: the operation mix of a run
#
# Each run uses a different operation mix. With a fixed mix, combinations of rare operations would
# almost never occur.


ANY_NODE = (0.1, 0.25, 0.7)
"""Fraction of mutations that clients send to a random node, to test forwarding by followers. Each
run picks one of these values.
"""
READ_ANYWHERE = (0.25, 0.7, 0.95)
"""Fraction of reads that clients send to a random node, to test follower reads. Each run picks one
of these values.
"""
LARGE = (0.0, 0.0, 0.02, 0.15)
"""Fraction of writes that have a large value, to reach the size limits for batches and messages.
Each run picks one of these values.
"""
LARGE_DIGITS = (100, 540)
"""Minimum and maximum length of a large value, in bytes. A transaction with four such values must
fit in the smallest AppendEntries size limit that any run uses.
"""
MIX: dict[str, int] = {
    "get": 28,
    "get_past": 5,
    "put": 10,
    "put_ttl": 5,
    "put_lease": 6,
    "put_keep": 2,
    "put_if": 5,
    "cas": 11,
    "delete": 3,
    "delete_if": 2,
    "delete_range": 1,
    "list_page": 4,
    "list_past": 1,
    "count": 4,
    "append": 1,
    "edit_json": 2,
    "be_first": 1,
    "highest": 1,
    "transfer": 6,
    "write_two": 3,
    "invariant": 1,
    "clear_up": 4,
    "close_sessions": 1,
    "short_session": 1,
    "grant": 4,
    "keep_alive": 2,
    "describe": 2,
    "state_hash": 1,
}
"""Relative frequency of each client operation. In addition to these operations, background tasks
renew and revoke leases.
"""


@dataclass(frozen=True, slots=True)
class ClientProfile:
    """The operation mix that the clients of one run use."""

    kinds: tuple[str, ...]
    """The names of the client operations to choose from. Each name is repeated in proportion to its
    frequency.
    """
    any_node: float
    read_anywhere: float
    large: float


def draw_profile(seed: int) -> ClientProfile:
    """Return the random operation mix for a seed."""
    rng = RandomStream(seed, "habits")
    return ClientProfile(rng.mix(MIX), rng.pick(ANY_NODE), rng.pick(READ_ANYWHERE), rng.pick(LARGE))


class Numbers:
    """Generates unique numeric values for writes."""

    def __init__(self, rng: RandomStream, large: float) -> None:
        """Create a generator of values. `large` is the fraction of values that are made large by
        padding them with leading zeros.
        """
        self._rng = rng
        self._large = large
        self.last = 0

    def next(self) -> bytes:
        """Return the next unique number, encoded as bytes."""
        self.last += 1
        return str(self.last).encode()

    def value(self) -> bytes:
        """Return the next unique number, occasionally padded with leading zeros to make a large
        value.
        """
        value = self.next()
        if self._large and self._rng.happens(self._large):
            return value.zfill(self._rng.integer(*LARGE_DIGITS))
        return value


# -- Updates, transactions and conditions
#
# Each group of keys below is used by a different kind of write.


KEYS = tuple(f"k{number:02}".encode() for number in range(12))
BANK = b"acct/"
ACCOUNTS = tuple(BANK + str(number).encode() for number in range(4))
DEPOSIT = 100
"""Opening balance of each account in the bank transfer workload."""
COUNTERS = (b"c/0", b"c/1")
WORDS, DOCUMENT, HIGHEST = b"a/0", b"j/0", b"h/0"
FIRSTS = tuple(f"b/{number}".encode() for number in range(8))
"""Keys that can be written only once, because a constraint on the server makes them immutable."""
AMOUNT = 60
"""Maximum amount of a transfer between two test accounts. It exceeds half the opening balance, so
many transfers fail for lack of funds.
"""

Send = Callable[[Mutation, Condition | None], Awaitable[object]]


class Changes:
    """Generates updates, conditional writes and transactions."""

    def __init__(
        self,
        rng: RandomStream,
        numbers: Numbers,
        seen: Mapping[bytes, KeyValue | None],
        send: Send,
    ) -> None:
        """Create a generator of writes. `seen` holds the latest value and revision that the client
        has seen for each key.
        """
        self._rng = rng
        self._numbers = numbers
        self._seen = seen
        self._send = send
        self._is_open = False
        """Whether the test accounts are funded and protected against overdrafts, so that transfers
        can start.
        """

    async def open_bank(self) -> None:
        """Deposit the opening balances, unless another client has already done so. Then set the
        server-side constraint that forbids negative balances.
        """
        nobody = Clause(ACCOUNTS[0], Target.EXISTS, Operator.EQ, (False,))
        deposits = tuple(Put(key, str(DEPOSIT).encode()) for key in ACCOUNTS)
        funded = await self._send(Txn(nobody, deposits), None)
        self._is_open = await self.invariant() and funded is not None

    async def invariant(self) -> bool:
        """Set two server-side constraints: account balances must not be negative, and the
        write-once keys are immutable.
        """
        response = await self._send(SetInvariant(BANK, is_prefix=True, minimum=0), None)
        await self._send(SetInvariant(b"b/", is_prefix=True, immutable=True), None)
        return response is not None

    async def count(self) -> None:
        """Increment a counter."""
        key = self._rng.pick(COUNTERS)
        condition = None
        if self._rng.happens(0.3):
            bound = self._rng.below(40)
            condition = Clause(key, Target.NUMBER, Operator.GE, (bound,))
        await self._send(Update(key, (Action(ActionKind.ADD, 1),)), condition)

    async def append(self) -> None:
        """Append a unique word to a shared key."""
        word = b";" + self._numbers.next()
        await self._send(Update(WORDS, (Action(ActionKind.APPEND, word),)), None)

    async def edit_json(self) -> None:
        """Increment a number in a JSON document, and record a unique ID of this edit."""
        number = self._numbers.next()
        actions = (
            Action(ActionKind.JSON_ADD, Exact("0.10"), "/sum"),
            Action(ActionKind.JSON_SET, number + b".50", "/last"),
        )
        await self._send(Update(DOCUMENT, actions), None)

    async def be_first(self) -> None:
        """Try to write a write-once key."""
        key, value = self._rng.pick(FIRSTS), self._numbers.next()
        if self._rng.happens(0.5):
            await self._send(Update(key, (Action(ActionKind.SET_IF_ABSENT, value),)), None)
        else:
            await self._send(Put(key, value), None)

    async def highest(self) -> None:
        """Set a key to the maximum of its current value and a new number."""
        number = int(self._numbers.next())
        await self._send(Update(HIGHEST, (Action(ActionKind.MAX, number),)), None)

    async def put_if(self) -> None:
        """Write a key under a random condition, which may also refer to other keys."""
        key = self._rng.pick(KEYS)
        await self._send(Put(key, self._numbers.value()), self._condition(key))

    async def delete_if(self) -> None:
        """Delete a key under a random condition."""
        key = self._rng.pick(KEYS)
        await self._send(Delete(key), self._condition(key))

    def _condition(self, key: bytes) -> Condition:
        rng = self._rng
        clause = self._clause(key)
        match rng.below(5):
            case 0:
                return All((clause, self._clause(rng.pick(KEYS))))
            case 1:
                return AnyOf((clause, self._clause(rng.pick(KEYS))))
            case 2:
                return Not(clause)
            case _:
                return clause

    def _clause(self, key: bytes) -> Clause:
        seen, rng = self._seen.get(key), self._rng
        if seen is None:
            return Clause(key, Target.VERSION, Operator.EQ, (0,))
        match rng.below(4):
            case 0 if seen.version % 2 and seen.value.isdigit():  # an error with leading zeros
                return Clause(key, Target.NUMBER, Operator.EQ, (int(seen.value),))
            case 0:
                return Clause(key, Target.VALUE, Operator.EQ, (seen.value,))
            case 1:
                return Clause(key, Target.VERSION, Operator.EQ, (seen.version,))
            case 2:
                return Clause(b"k", Target.COUNT, Operator.LT, (rng.below(len(KEYS)),))
            case _:
                return Clause(key, Target.MOD_REVISION, Operator.EQ, (seen.mod_revision,))

    async def transfer(self) -> None:
        """Transfer money between two accounts. An overdraft is prevented either by the
        transaction's condition or by the server-side constraint on balances.
        """
        if not self._is_open:
            await self.open_bank()
            return
        rng = self._rng
        source, target = rng.sample(ACCOUNTS, 2)
        amount = 1 + rng.below(AMOUNT)
        take = Update(source, (Action(ActionKind.ADD, -amount),))
        give = Update(target, (Action(ActionKind.ADD, amount),))
        enough = Clause(source, Target.NUMBER, Operator.GE, (amount,))
        moves: tuple[Operation, ...] = (take, give, Get(target))
        match rng.below(4):
            case 0:
                txn = Txn(None, (Txn(enough, moves, (Get(source),)),))
            case 1:
                # Deposit first, and then withdraw without checking the balance. If the withdrawal
                # overdraws the account, the server must roll back the deposit too.
                txn = Txn(None, (give, take, Get(source)))
            case _:
                txn = Txn(enough, moves, (Get(source), Get(target)))
        await self._send(txn, None)

    async def write_two(self) -> None:
        """Write two keys in one revision, and read them in the same transaction."""
        one, other = self._rng.sample(KEYS, 2)
        writes = (
            Put(one, self._numbers.value()),
            Put(other, self._numbers.value()),
            Get(one),
            GetRange(KEYS[0], None, 3),
        )
        await self._send(Txn(self._condition(one), writes, (Get(one), Get(other))), None)


# -- Reads, now and at a past revision, checked against the log


PAGE_ENTRIES = 5
"""Page size of list requests. It is small so that a listing needs several pages."""
PAGE_BYTES = 1 << 20
TIMEOUT = (0.5, 4.0)
"""Range of client call timeouts, in seconds."""
BACK = 90
"""Maximum number of revisions by which a historical read goes back. The limit is high enough that
some reads hit compacted revisions.
"""


class Reads:
    """Sends the read requests of one client process, and checks their results."""

    def __init__(
        self,
        process: ClientProcess,
        tally: MutationTally,
        model: ModelChecks,
        seen: dict[bytes, KeyValue | None],
        *,
        anywhere: float,
    ) -> None:
        """Create a reader. Every entry that is read is stored in `seen`. `anywhere` is the fraction
        of reads that are sent to a random node.
        """
        self._process = process
        self._rng = process.rng
        self._tally = tally
        self._model = model
        self._seen = seen
        self._anywhere = anywhere

    async def ask[T](self, query: Callable[[StoreView], T]) -> Answered[T] | Failed:
        """Run a linearizable read on the node that the client would choose, or on a random node."""
        seconds = self._rng.between(*TIMEOUT)
        if self._rng.happens(self._anywhere):
            return await self._process.once(view(query), seconds)
        return await self._process.call(Effect.READ, view(query), seconds)

    async def get(self) -> None:
        """Read a key."""
        key = self._rng.pick(KEYS)
        asked = self._tally.applied_log.moment()
        outcome = await self.ask(lambda state: state.keys.entry(key))
        if isinstance(outcome, Answered):
            self._seen[key] = outcome.reply.value
            revision = self._tally.check_read(f"get of {key.decode()}", outcome.reply.index, asked)
            self._model.check_read(key, revision, outcome.reply.value)

    async def list_page(self) -> None:
        """List one page of keys."""
        start = KEYS[self._rng.below(len(KEYS))]
        asked = self._tally.applied_log.moment()
        outcome = await self.ask(
            lambda state: state.keys.page(start, None, limit=PAGE_ENTRIES, max_bytes=PAGE_BYTES)
        )
        if isinstance(outcome, Answered):
            revision = self._tally.check_read(
                f"list from {start.decode()}", outcome.reply.index, asked
            )
            self._saw_page(start, outcome.reply.value, revision)

    def _saw_page(self, start: bytes, page: Page, revision: int) -> None:
        """Check a page of listed keys against the reference model. Also check that any key missing
        from the page did not exist.
        """
        found = {entry.key: entry for entry in page.entries}
        last = page.entries[-1].key if page.more else KEYS[-1]
        for key in KEYS:
            if start <= key <= last:
                self._seen[key] = found.get(key)
                self._model.check_read(key, revision, found.get(key))

    async def state_hash(self) -> None:
        """Request every node's state hash at the same log index, and check that the hashes are
        equal.
        """
        outcome = await self._process.call(Effect.READ, hash_state, self._rng.between(*TIMEOUT))
        if isinstance(outcome, Answered):
            self._tally.done += 1
            for each in outcome.reply.value:
                self._tally.applied_log.compare_hash(each.node, each.index, each.digest)

    async def get_past(self) -> None:
        """Read a key at a past revision."""
        key, revision = self._rng.pick((*KEYS, *ACCOUNTS)), self._before_now()
        outcome = await self.ask(lambda state: read_at(state, key, revision))
        if isinstance(outcome, Answered) and not self._is_gone(outcome.reply.value, revision):
            assert not isinstance(outcome.reply.value, Reason)
            self._model.check_read(key, revision, outcome.reply.value)

    async def list_past(self) -> None:
        """List all test keys at a past revision."""
        revision = self._before_now()
        outcome = await self.ask(lambda state: list_at(state, revision))
        if isinstance(outcome, Answered) and not self._is_gone(outcome.reply.value, revision):
            assert isinstance(outcome.reply.value, Page)
            found = {entry.key: entry for entry in outcome.reply.value.entries}
            for key in KEYS:
                self._model.check_read(key, revision, found.get(key))

    def _before_now(self) -> int:
        """Return a random revision that is already committed, so any node that serves a
        linearizable read must have reached it.
        """
        return max(1, self._tally.applied_log.revision - self._rng.below(BACK))

    def _is_gone(self, value: object, revision: int) -> bool:
        self._tally.done += 1
        if value is Reason.COMPACTED:
            self._model.check_forgotten(revision)
        elif value is Reason.FUTURE:
            self._tally.applied_log.report("stale-read", f"{revision} is in the future")
        return isinstance(value, Reason)


def read_at(state: StoreView, key: bytes, revision: int) -> KeyValue | Reason | None:
    """Read a key at a revision, or return the reason why the service would reject the read."""
    return _refusal(state, revision) or get_at(state, key, revision)


def list_at(state: StoreView, revision: int) -> Page | Reason:
    """List the test keys at a revision, or return the reason why the service would refuse."""
    return _refusal(state, revision) or page_at(
        state, KEYS[0], None, revision, limit=len(KEYS), max_bytes=PAGE_BYTES
    )


def _refusal(state: StoreView, revision: int) -> Reason | None:
    if revision > state.revision:
        return Reason.FUTURE
    return Reason.COMPACTED if revision < state.history.compacted_revision else None


# -- The mix of all operations


PAUSE = (0.01, 0.26)
"""Range of pauses between a client's bursts of operations, in seconds."""
TTL_MS = (1_000, 4_000)
LEASES = 3
"""Maximum number of leases that a client process holds at a time."""
HELD = (0.5, 8.0)
"""Range of durations for which a client keeps renewing a lease, in seconds."""

IN_SESSION, UNDER_KEY = 0.5, 0.15
"""Fraction of mutations that are sent in a session, and fraction that are sent with an idempotency
key. The remaining mutations are not deduplicated.
"""


@dataclass(frozen=True, slots=True)
class RunRecords:
    """The checkers and settings that all clients of a run share."""

    tally: MutationTally
    watch: LeaseChecks
    model: ModelChecks
    numbers: Numbers
    bounds: Bounds
    profile: ClientProfile


class _Burst:
    """A group of operations that one client runs concurrently."""

    def __init__(self, size: int) -> None:
        self.left = size
        self.over: Promise[None] = Promise()


class RandomOperations:
    """Runs the random operations of one client process."""

    def __init__(
        self, process: ClientProcess, records: RunRecords, sending: MutationSender
    ) -> None:
        self.process = process
        self._records = records
        self._tally = records.tally
        self._watch = records.watch
        self._identities = records.numbers
        self._sending = sending
        self._rng = process.rng
        self._seen: dict[bytes, KeyValue | None] = {}
        """The latest value and revision that this client has seen for each key."""
        self._changes = Changes(self._rng, self._identities, self._seen, self._change)
        self._reads = Reads(
            process,
            records.tally,
            records.model,
            self._seen,
            anywhere=records.profile.read_anywhere,
        )
        self._operations = {kind: self._operation(kind) for kind in MIX}
        self._leases: dict[int, None] = {}
        self._stopped = False

    def start(self) -> None:
        """Start sending operations."""
        self.process.begin(self._work())

    def stop(self) -> None:
        """Stop starting new operations, and let pending operations finish."""
        self._stopped = True

    def crash(self) -> None:
        """Stop immediately, as after `kill -9`."""
        self.process.kill()
        for lease_id in self._leases:
            self._watch.holders.pop(lease_id, None)
        self._tally.crash(self._sending.crash())

    async def _work(self) -> None:
        rng = self._rng
        await self.process.sleep(rng.random() * PAUSE[1])
        await self._changes.open_bank()
        while not self._stopped:
            burst = _Burst(rng.pick((1, 1, 2, 6)))
            for _ in range(burst.left):
                self.process.begin(self._operate(burst))
            await burst.over
            await self.process.sleep(rng.between(*PAUSE))

    def _operation(self, kind: str) -> Callable[[], Awaitable[object]]:
        """Return the method that implements the named client operation."""
        for owner, name in ((self, f"_{kind}"), (self._changes, kind), (self._reads, kind)):
            found = getattr(owner, name, None)
            if found is not None:
                return cast("Callable[[], Awaitable[object]]", found)
        raise AssertionError(kind)

    async def _operate(self, burst: _Burst) -> None:
        kind = self._rng.pick(self._records.profile.kinds)
        await self._operations[kind]()
        burst.left -= 1
        if burst.left == 0:
            burst.over.keep(None)

    async def _mutate(
        self,
        command: Mutation | LeaseKeepAlive,
        condition: Condition | None = None,
        *,
        effect: Effect = Effect.MUTATION,
        limit: float | None = None,
    ) -> Sent | None:
        """Send a mutation, and return its result, or None if it failed."""
        sent = await self._send(command, condition, effect, limit)
        if sent is None:
            return None
        granted = granted_by(command, sent.result)
        if granted is not None and not sent.is_replay:
            self._watch.acknowledged(*granted, sent.sent_true, sent.index)
        for _, response in effects(command, sent.result):
            entry = getattr(response, "entry", None)
            if entry is not None:
                self._seen[entry.key] = entry
        return sent

    async def _send(
        self,
        command: Mutation | LeaseKeepAlive,
        condition: Condition | None,
        effect: Effect,
        limit: float | None,
    ) -> Sent | None:
        """Send a mutation, randomly choosing deduplication by session, by idempotency key, or no
        deduplication.
        """
        rng, sending = self._rng, self._sending
        timeout = rng.between(*TIMEOUT) if limit is None else limit
        drawn = rng.random()
        if not isinstance(command, LeaseKeepAlive) and drawn < IN_SESSION:
            return await sending.in_session(command, condition, timeout)
        of_lease = (LeaseKeepAlive, LeaseGrant, LeaseRevoke)
        if not isinstance(command, of_lease) and drawn < IN_SESSION + UNDER_KEY:
            return await sending.under_key(command, condition, timeout)
        whole: Command = command
        if condition is not None:
            assert not isinstance(command, LeaseKeepAlive)
            whole = Request(command, condition)
        if limit is None and rng.happens(self._records.profile.any_node):
            return await sending.once(whole, timeout)
        return await sending.without_identity(whole, effect, timeout, limit)

    async def _change(self, mutation: Mutation, condition: Condition | None) -> Result | None:
        sent = await self._mutate(mutation, condition)
        return None if sent is None else sent.result

    async def _clear_up(self) -> None:
        await self._sending.clear_up(self._rng.between(*TIMEOUT))

    async def _close_sessions(self) -> None:
        if self._rng.happens(0.3):
            await self._sending.close_sessions()

    async def _short_session(self) -> None:
        await self._sending.open_and_close()

    async def _put(self) -> None:
        previous = self._rng.happens(0.3)
        await self._mutate(Put(self._key(), self._identities.value(), return_previous=previous))

    async def _put_ttl(self) -> None:
        await self._mutate(Put(self._key(), self._identities.value(), ttl_ms=self._ttl()))

    async def _put_lease(self) -> None:
        """Write a key with a lease. The server must reject the write if the lease has expired."""
        if self._leases:
            lease_id = self._rng.pick(tuple(self._leases))
            key, value = self._key(), self._identities.value()
            result = await self._mutate(Put(key, value, lease_id=lease_id))
            if result is not None and isinstance(result.result, Refused):
                self._leases.pop(lease_id, None)
        else:
            await self._grant()

    async def _put_keep(self) -> None:
        await self._mutate(Put(self._key(), self._identities.value(), keep_lease=True))

    async def _cas(self) -> None:
        key, value = self._key(), self._identities.value()
        expect = self._expect(self._seen.get(key))
        ttl_ms = self._ttl() if self._rng.happens(0.1) else None
        result = await self._mutate(CompareAndSet(key, value, expect, ttl_ms=ttl_ms))
        if result is not None and getattr(result.result, "entry", self) is None:
            self._seen[key] = None

    def _expect(self, seen: KeyValue | None) -> Expect:
        if seen is None:
            return Expect(absent=True)
        match self._rng.below(5):
            case 0:
                return Expect(value=seen.value)
            case 1:
                return Expect(version=seen.version)
            case 2:
                return Expect(create_revision=seen.create_revision)
            case 3:
                return Expect(mod_revision=seen.mod_revision, version=seen.version)
            case _:
                return Expect(mod_revision=seen.mod_revision)

    async def _delete(self) -> None:
        await self._mutate(Delete(self._key(), return_previous=self._rng.happens(0.3)))

    async def _delete_range(self) -> None:
        start = self._rng.below(len(KEYS))
        last = start + 1 + self._rng.below(3)
        end = KEYS[last] if last < len(KEYS) else None
        await self._mutate(DeleteRange(KEYS[start], end))

    async def _grant(self) -> None:
        if len(self._leases) >= LEASES:
            return
        rng = self._rng
        number = int(self._identities.next())
        lease_id = 1_000_000 + number if rng.happens(0.5) else None
        granted = await self._mutate(LeaseGrant(self._ttl(), lease_id))
        if granted is not None and isinstance(granted.result, LeaseResult):
            lease = granted.result
            self._leases[lease.lease_id] = None
            self.process.begin(self._keep(lease, granted.sent_at))

    async def _describe(self) -> None:
        if not self._leases:
            return
        lease_id = self._rng.pick(tuple(self._leases))
        asked = self._tally.applied_log.moment()
        outcome = await self._reads.ask(lambda state: state.describe_lease(lease_id))
        if isinstance(outcome, Answered):
            self._tally.check_read(f"describe of lease {lease_id}", outcome.reply.index, asked)

    async def _keep_alive(self) -> None:
        if self._leases:
            lease_id = self._rng.pick(tuple(self._leases))
            await self._mutate(LeaseKeepAlive(lease_id), effect=Effect.REPEATABLE)

    async def _keep(self, lease: LeaseResult, sent_at: float) -> None:
        """Renew a lease for a random time, and then revoke it or let it expire."""
        now, lease_id = self.process.now, lease.lease_id
        clock = LeaseClock(lease.ttl_ms / 1000.0, sent_at)
        self._watch.holders[lease_id] = Holder(clock, now)
        until = now() + self._rng.between(*HELD)
        while clock.state(now()) is not LeaseState.LOST:
            wait = clock.next_renewal() - now()
            if now() >= until:
                break
            if wait > 0:
                await self.process.sleep(min(wait, until - now()) + 1e-4)
            else:
                await self._renew(clock, lease_id)
        self._leases.pop(lease_id, None)
        if clock.state(now()) is not LeaseState.LOST and self._rng.happens(0.5):
            self._watch.holders.pop(lease_id, None)
            await self._mutate(LeaseRevoke(lease_id))

    async def _renew(self, clock: LeaseClock, lease_id: int) -> None:
        now = self.process.now
        limit = max(0.01, min(clock.attempt_s, clock.remaining_s(now())))
        outcome = await self._mutate(
            LeaseKeepAlive(lease_id), effect=Effect.REPEATABLE, limit=limit
        )
        if outcome is None:
            clock.renewal_failed(now())
        elif isinstance(outcome.result, LeaseResult):
            clock.renewed(outcome.sent_at, outcome.result.ttl_ms / 1000.0, now())
        else:
            clock.ended()

    def _key(self) -> bytes:
        return self._rng.pick(KEYS)

    def _ttl(self) -> int:
        return TTL_MS[0] + self._rng.below(TTL_MS[1] - TTL_MS[0])
