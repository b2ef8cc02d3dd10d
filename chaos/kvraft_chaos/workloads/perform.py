"""Executes the calls of a workload with `kvraft_client`, and returns their outcomes.

The client retries a write with the same request ID until it gets a response or times out. After a
timeout, this module asks the store once what happened to that request ID. The store then either
returns the stored response or guarantees that the write will never be applied. If that query fails
too, the outcome is recorded as unknown.
"""

import asyncio
import contextlib
import operator
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial, reduce
from typing import Any

from kvraft_chaos.cluster.observer import entry_json
from kvraft_chaos.workloads import conditional, plain_locks
from kvraft_chaos.workloads.script import Answer, Call
from kvraft_client import (
    Applied,
    AsyncClient,
    AsyncLease,
    AsyncLock,
    AsyncWatch,
    CasResult,
    Condition,
    DeleteResult,
    Entry,
    KvraftError,
    LeaseGrant,
    LeaseNotFound,
    LockLost,
    NeverApplied,
    Operation,
    Outcome,
    OutcomeUnknown,
    PutResult,
    Refused,
    TxnResult,
    Unavailable,
    Unmet,
    UpdateResult,
    actions,
    conditions,
    operations,
)
from kvraft_client._results.outcomes import Fate
from kvraft_client._results.writes import ListResult, OperationResult
from kvraft_client.errors import Abandoned
from kvraft_client.recipes import AsyncQuota, AsyncSeats, AsyncWorkQueue

# -- How each kind of call is performed


CALL_SECONDS = 2.0
"""Timeout of a call, including retries. It exceeds the 1.1 s that a node needs to report a lost
quorum. It is also short enough that each client makes several calls during a fault.
"""


@dataclass(frozen=True, slots=True)
class CallHandler:
    """The functions that execute one kind of call and format its result for the history."""

    execute: Callable[[Call], Awaitable[Any]]
    to_json: Callable[[Any], Any]
    """Converts the client's result to the JSON value that the history records."""
    is_resolvable: bool = False
    """Whether the client can ask the store for the call's outcome after a timeout.

    This is possible only if the call is a single write. The store then returns the write's saved
    response, which the function `to_json` must be able to format.
    """
    reads: bool = False
    """Whether the call is read-only. A read without a response is recorded as failed, not as
    unknown.
    """


# -- The locks and watches that a client keeps between calls


Seen = list[int | str | None]
"""A watch event as [revision, key, value]. The value is None for a deletion."""


class OpenWatch:
    """A watch whose events a background task collects.

    Callers wait for that task instead of the stream, so their timeouts never cancel a stream read.
    """

    def __init__(self, watch: AsyncWatch) -> None:
        self.begins: int | None = None
        """The first revision that the watch covers, or None until the watch is established."""
        self.next_revision: int | None = None
        """The first revision whose events have not been handed to the workload yet."""
        self._watch = watch
        self._events: list[Seen] = []
        self._news = asyncio.Event()
        self._reading = asyncio.create_task(self._read())

    def check(self) -> None:
        """If the watch has failed, raise its error."""
        if self._reading.done():
            self._reading.result()

    async def wait(self, events: int, until: int | None, limit_s: float) -> None:
        """Wait until enough events have arrived and the watch has reached the revision `until`.

        Returns after `limit_s` seconds at the latest.
        """

        def enough() -> bool:
            through = self._watch.revision
            has_all = until is None or (through is not None and through >= until)
            has_enough = self.begins is not None and len(self._events) >= events and has_all
            return has_enough or self._reading.done()

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while not enough():
                    self._news.clear()
                    await self._news.wait()

    def take(self) -> tuple[list[Seen], int]:
        """Return the new events, and the revision up to which they are complete."""
        taken, self._events = self._events, []
        through = self._watch.revision
        assert through is not None, "it has begun"
        self.next_revision = through + 1
        return taken, through

    async def close(self) -> None:
        self._watch.close()
        self._reading.cancel()
        await asyncio.gather(self._reading, return_exceptions=True)

    async def _read(self) -> None:
        try:
            async with self._watch:
                assert self._watch.revision is not None, "it was entered"
                self.begins = self.next_revision = self._watch.revision + 1
                self._news.set()
                async for event in self._watch:
                    value = None if event.type == "delete" else event.entry.value.decode()
                    self._events.append([event.revision, event.key.decode(), value])
                    self._news.set()
        finally:
            self._news.set()


@dataclass(slots=True)
class OpenResources:
    """The locks and watches that one client has open. Call `drop` before closing the client."""

    client: AsyncClient
    locks: dict[tuple[str, int], AsyncLock] = field(default_factory=dict)
    """The held locks, by name and fencing token."""
    watches: dict[str, OpenWatch] = field(default_factory=dict)
    """The open watches, by key prefix."""

    async def drop(self) -> None:
        """Close all watches, and release the locks that the client library renews automatically.

        Locks that are attached to an explicitly granted lease are left to expire. The history would
        not show their release here, so the checker would wrongly assume that they are still held.
        """
        locks, self.locks = self.locks, {}
        watches, self.watches = self.watches, {}
        for watch in watches.values():
            await watch.close()
        for lock in locks.values():
            if isinstance(lock.lease, AsyncLease):
                await lock.release()


# -- Key operations, and their format in a history
#
#     get                                   -> {"value": text | null, "mod_revision": r}
#     list   {"revision": r} or nothing     -> {"entries": [[key, value, mod_revision], ...]}
#     put    {"value": text}                -> {"mod_revision": r}
#     cas    {"value": text, "expect": ...} -> {"succeeded": true, "mod_revision": r}
#                                           or {"succeeded": false, "current": result of a get}
#     delete                                -> {"deleted": true | false, "revision": r}
#     update {"append": text} | {"add": n}  -> {"mod_revision": r, "value": text}
#
# A value that the store omitted from its response is also omitted from the history.
# The module `conditional` describes the forms in which a `cas` is sent.


def key_handlers(client: AsyncClient) -> Mapping[str, CallHandler]:
    keys = _Keys(client)
    return {
        "get": CallHandler(keys.get, entry_json, reads=True),
        "list": CallHandler(keys.list, _entries_json, reads=True),
        "put": CallHandler(keys.put, _written_json, is_resolvable=True),
        "cas": CallHandler(keys.cas, _cas_json, is_resolvable=True),
        "delete": CallHandler(keys.delete, _deleted_json, is_resolvable=True),
        "update": CallHandler(keys.update, update_json, is_resolvable=True),
    }


class _Keys:
    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._conditional = conditional.ConditionalWrites(client)

    async def get(self, call: Call) -> Entry | None:
        entry = await self._client.get(key_of(call), timeout=CALL_SECONDS)
        self._conditional.saw(entry)
        return entry

    async def list(self, call: Call) -> list[Entry]:
        revision = (call.argument or {}).get("revision")
        listed = self._client.list(key_of(call), revision=revision, timeout=CALL_SECONDS)
        return [entry async for entry in listed]

    async def put(self, call: Call) -> Entry:
        entry = await self._client.put(key_of(call), call.argument["value"], timeout=CALL_SECONDS)
        self._conditional.saw(entry)
        return entry

    async def cas(self, call: Call) -> conditional.Result:
        return await self._conditional.write(key_of(call), call.argument, CALL_SECONDS)

    async def delete(self, call: Call) -> TxnResult:
        # Delete in a transaction, because a transaction's result includes the revision.
        deleting = operations.delete(key_of(call))
        return await self._client.txn(then=[deleting], timeout=CALL_SECONDS)

    async def update(self, call: Call) -> UpdateResult:
        changes = [ACTIONS[name](operand) for name, operand in call.argument.items()]
        return await self._client.update(key_of(call), *changes, timeout=CALL_SECONDS)


ACTIONS: Mapping[str, Any] = {"append": actions.append, "add": actions.add}


def key_of(call: Call) -> str:
    """Return the call's key. Raise ValueError if the call has none."""
    if call.key is None:
        raise ValueError(f"a {call.f} needs a key")
    return call.key


def row_json(entry: Entry) -> list[Any]:
    """Format an entry as one row of the result of a `list`."""
    return [entry.key.decode(), entry.value.decode(), entry.mod_revision]


def update_json(result: UpdateResult) -> dict[str, Any]:
    """Format the result of an `update`. The result is empty if the update deleted the key."""
    entry = result.entry
    if entry is None:
        return {}
    if entry.value_omitted:
        return {"mod_revision": entry.mod_revision}
    return {"mod_revision": entry.mod_revision, "value": entry.value.decode()}


def _entries_json(entries: list[Entry]) -> dict[str, Any]:
    return {"entries": [row_json(each) for each in entries]}


def _written_json(entry: Entry) -> dict[str, Any]:
    return {"mod_revision": entry.mod_revision}


def _cas_json(result: conditional.Result) -> dict[str, Any]:
    entry = conditional.entry_of(result)
    match result:
        case TxnResult(succeeded=True):
            return {"succeeded": True, "mod_revision": result.revision}
        case Unmet(entries_omitted=True) | TxnResult(unmet=None | Unmet(entries_omitted=True)):
            return {"succeeded": False}
        case Unmet() | TxnResult() | CasResult(swapped=False):
            if entry is not None and entry.value_omitted:
                return {"succeeded": False}
            return {"succeeded": False, "current": None if entry is None else entry_json(entry)}
    return {"succeeded": True, **({} if entry is None else _written_json(entry))}


def _deleted_json(result: TxnResult) -> dict[str, Any]:
    (done,) = result.results
    assert isinstance(done, DeleteResult)
    return {"deleted": done.deleted > 0, "revision": result.revision}


# -- Transactions, and their format in a history
#
#     txn {"when": [clause, ...], "then": [step, ...], "orelse": [step, ...]}
#       -> {"succeeded": true | false, "revision": r, "results": [...]}
#
# A clause is ["absent", key], ["exists", key], or ["number" | "value" | "mod_revision", key,
# "==" | "!=" | "<" | "<=" | ">" | ">=", operand]; all of them must hold. A step and its result:
#
#     ["get", key]          like a get           ["put", key, text]     {}
#     ["list", prefix]      like a list          ["delete", key]        {"deleted": true | false}
#                                                ["append", key, text]  {"value": text}
#                                                ["add", key, n]        {"value": text}
#
# `revision` is the revision of the transaction's writes, or the revision that it read if it wrote
# nothing. `results` is omitted if the store omitted it.


COMPARISONS: Mapping[str, Callable[[Any, Any], Any]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
TARGETS: Mapping[str, Callable[[str], Any]] = {
    "number": conditions.number,
    "value": conditions.value,
    "mod_revision": conditions.mod_revision,
}
STEPS: Mapping[str, Callable[..., Operation]] = {
    "get": operations.get,
    "list": operations.list,
    "put": operations.put,
    "delete": operations.delete,
    "append": lambda key, text: operations.update(key, ACTIONS["append"](text)),
    "add": lambda key, delta: operations.update(key, ACTIONS["add"](delta)),
}


def txn_handlers(client: AsyncClient) -> Mapping[str, CallHandler]:
    async def ask(call: Call) -> TxnResult:
        return await client.txn(
            when=condition(call.argument.get("when", ())),
            then=_steps(call.argument.get("then", ())),
            orelse=_steps(call.argument.get("orelse", ())),
            timeout=CALL_SECONDS,
        )

    return {"txn": CallHandler(ask, txn_json, is_resolvable=True)}


def condition(clauses: Sequence[Sequence[Any]]) -> Condition | None:
    """Return the conjunction of the clauses, or None if there are no clauses."""
    if not clauses:
        return None
    return reduce(operator.and_, map(_clause, clauses))


def _clause(clause: Sequence[Any]) -> Condition:
    match clause:
        case ["absent", key]:
            return ~conditions.exists(key)
        case ["exists", key]:
            return conditions.exists(key)
        case [target, key, comparison, operand]:
            compared: Condition = COMPARISONS[comparison](TARGETS[target](key), operand)
            return compared
    raise ValueError(f"invalid clause: {clause!r}")


def _steps(steps: Sequence[Sequence[Any]]) -> list[Operation]:
    return [STEPS[kind](*operands) for kind, *operands in steps]


def txn_json(result: TxnResult) -> dict[str, Any]:
    """Convert a transaction's result to the JSON format of the history.

    The results of the individual operations are left out if the store has omitted any of their
    data.
    """
    fields: dict[str, Any] = {"succeeded": result.succeeded, "revision": result.revision}
    if not result.results_omitted and not any(map(_lacks_values, result.results)):
        fields["results"] = [_result_json(each) for each in result.results]
    return fields


def _lacks_values(result: OperationResult) -> bool:
    """Whether values are missing from the result. The store omits large values in replayed
    responses.
    """
    entries = result.entries if isinstance(result, ListResult) else (result,)
    return any(isinstance(each, Entry) and each.value_omitted for each in entries)


def _result_json(result: OperationResult) -> dict[str, Any]:
    match result:
        case None | Entry():
            return entry_json(result)
        case ListResult():
            return {"entries": [row_json(each) for each in result.entries]}
        case DeleteResult():
            return {"deleted": result.deleted > 0}
        case UpdateResult(entry=Entry(value_omitted=False) as entry):
            return {"value": entry.value.decode()}
        case PutResult() | UpdateResult():
            return {}
    raise ValueError(f"unexpected transaction result: {result!r}")


# -- The store's change log for a prefix, which shows the outcome of every write
# The `log` operation returns every change of the keys under a prefix:
#
#     log (key: the prefix) -> [[revision, key, value | null], ...]
#
# If the run shares a store with other users, the argument `since` is the run's first revision, and
# `within` is the run's key prefix.


FIRST_REVISION = 2
"""The revision of the first change; an empty store has revision 1."""
LOG_SECONDS = 60.0
"""Timeout for reading the whole change log. Reading 100,000 changes takes a few seconds."""
END = "chaos-log-end"
"""A marker key that is written before the change log is read. Once a watch reaches the marker, it
has delivered all earlier acknowledged writes.
"""

Row = tuple[int, str, str | None]


def log_handlers(client: AsyncClient) -> Mapping[str, CallHandler]:
    async def ask(call: Call) -> list[Row]:
        prefix, given = key_of(call).encode(), call.argument or {}
        within, since = given.get("within", ""), given.get("since", FIRST_REVISION)
        marker = f"{within}{END}"
        end = (await client.put(marker, b"", timeout=CALL_SECONDS)).mod_revision
        rows: list[Row] = []
        # Watch all keys of the run, because the key that marks the end is outside the requested
        # prefix.
        async with (
            asyncio.timeout(LOG_SECONDS),
            client.watch(prefix=within, start_revision=since, patience=LOG_SECONDS) as watch,
        ):
            async for event in watch:
                if event.revision >= end:
                    break
                if event.key.startswith(prefix) and event.key != marker.encode():
                    value = None if event.type == "delete" else event.entry.value.decode()
                    rows.append((event.revision, event.key.decode(), value))
        return rows

    return {"log": CallHandler(ask, lambda rows: [list(row) for row in rows], reads=True)}


# -- Watches, which a history records as a series of batches
#
#     watch (key: the prefix) {"from": r | null, "events": n, "ms": n, "until": r, "anew": bool}
#       -> {"from": r, "events": [[revision, key, value | null], ...], "through": r}
#
# The call returns when `events` events have arrived and the watch has reached `until`, or after
# `ms` milliseconds. The result must contain every event up to revision `through`. A call reuses the
# open watch if `from` is that watch's next revision, unless the last field asks for a new watch.


def watch_handlers(resources: OpenResources) -> Mapping[str, CallHandler]:
    async def ask(call: Call) -> dict[str, Any]:
        prefix, argument = key_of(call), call.argument
        begins, watch = argument["from"], resources.watches.get(prefix)
        if watch is not None and (argument.get("anew") or watch.next_revision != begins):
            await resources.watches.pop(prefix).close()
            watch = None
        if watch is None:
            following = resources.client.watch(prefix=prefix, start_revision=begins)
            watch = resources.watches[prefix] = OpenWatch(following)
        await watch.wait(argument["events"], argument.get("until"), argument["ms"] / 1_000)
        try:
            watch.check()
            if watch.begins is None:
                raise Unavailable("the watch was not established in time")
        except KvraftError:
            await resources.watches.pop(prefix).close()
            raise
        first = watch.next_revision
        events, through = watch.take()
        return {"from": first, "events": events, "through": through}

    return {"watch": CallHandler(ask, lambda fields: fields, reads=True)}


# -- Lease and lock operations, and their format in a history
#
#     grant       {"ttl_ms": n}                          -> {"lease_id": n}, not auto-renewed
#     keep_alive  {"lease_id": n}                        -> {"alive": true | false}
#     revoke      {"lease_id": n}                        -> {"deleted": keys}
#     put_leased  {"value": text, "lease_id": n}         -> {"mod_revision": r}
#     acquire     {"wait_ms": n, "ttl_ms": n}            -> {"token": n}, renewed by the client
#                 {"wait_ms": n, "lease_id": n}          -> {"token": n}, expires with that lease
#                 {"wait_ms": n, "ttl_ms": n, "request": name}, confirmed by the node, not renewed
#                                                        -> {"token": n, "renewed_after_ms": n}
#     hold        {"token": n, "ms": n}                  -> {"held": true | false | null}
#     release     {"token": n}                           -> {"held": ..., "released": ... | null}
#     check_fence {"token": n}                           -> {"held": true | false}
#     fenced_put  {"value": text, "lock": name, "token": n} -> {"mod_revision": r}
#     locked_add  {"name": text, "by": "modify" | "transaction", "stall_ms": n, and as for acquire}
#                                                        -> {"value": text, "mod_revision": r}
#     modify      {"name": text}                         -> {"value": text, "mod_revision": r}
#     pause       {"ms": n}                              -> {}
#
# `locked_add` increments a counter with `lock=`, and writes the new count followed by `name`.
# `modify` does the same without a lock.
# `held` is the client's local view of the lock, at the end of `hold` or at the start of `release`.
# It is null if the script granted the lease, because the client then does not track the expiry.
# `released` is null if no response arrived in time; the client then retries in the background.


RELEASE_SECONDS = 1.0
"""Timeout for releasing a lock. The release may take effect even if the call times out."""


def lock_handlers(resources: OpenResources) -> Mapping[str, CallHandler]:
    leases, locks = _Leases(resources), _Locks(resources)
    return {
        "grant": CallHandler(leases.grant, lambda lease: {"lease_id": lease.lease_id}),
        "keep_alive": CallHandler(leases.keep_alive, lambda alive: {"alive": alive}),
        "revoke": CallHandler(leases.revoke, lambda deleted: {"deleted": deleted}),
        "put_leased": CallHandler(leases.put, _written_json),
        "acquire": CallHandler(locks.acquire, lambda granted: granted),
        "hold": CallHandler(locks.hold, lambda held: {"held": held}, reads=True),
        "release": CallHandler(locks.release, lambda fields: fields),
        "check_fence": CallHandler(locks.check_fence, lambda held: {"held": held}, reads=True),
        "fenced_put": CallHandler(locks.put, _written_json),
        "locked_add": CallHandler(locks.add, lambda written: written),
        "modify": CallHandler(locks.modify, lambda written: written),
        "pause": CallHandler(_pause, lambda _nothing: {}, reads=True),
    }


class _Leases:
    def __init__(self, resources: OpenResources) -> None:
        self._client = resources.client

    async def grant(self, call: Call) -> LeaseGrant:
        ttl_s = call.argument["ttl_ms"] / 1_000
        return await self._client.leases.grant(ttl_s, timeout=CALL_SECONDS)

    async def keep_alive(self, call: Call) -> bool:
        try:
            await self._client.leases.keep_alive(call.argument["lease_id"], timeout=CALL_SECONDS)
        except LeaseNotFound:
            return False
        return True

    async def revoke(self, call: Call) -> int:
        return await self._client.leases.revoke(call.argument["lease_id"], timeout=CALL_SECONDS)

    async def put(self, call: Call) -> Entry:
        value, lease_id = call.argument["value"], call.argument["lease_id"]
        return await self._client.put(key_of(call), value, lease=lease_id, timeout=CALL_SECONDS)


class _Locks:
    def __init__(self, resources: OpenResources) -> None:
        self._client, self._held = resources.client, resources.locks

    def _new_lock(self, call: Call) -> AsyncLock:
        argument = call.argument
        return self._client.lock(
            key_of(call),
            wait=argument["wait_ms"] / 1_000,
            ttl=argument.get("ttl_ms", 1_000) / 1_000,  # ignored if a lease ID is given
            lease=argument.get("lease_id"),
            timeout=CALL_SECONDS,
        )

    async def acquire(self, call: Call) -> dict[str, int]:
        if "request" in call.argument:
            return await plain_locks.acquire(
                self._client, key_of(call), call.argument, CALL_SECONDS
            )
        lock = await self._new_lock(call).acquire()
        try:
            token = lock.token
        except LockLost:  # the lock expired before the client received the grant
            await lock.release()
            raise
        self._held[key_of(call), token] = lock
        return {"token": token}

    async def hold(self, call: Call) -> bool | None:
        await _pause(call)
        return _counted_on(self._held.get((key_of(call), call.argument["token"])))

    async def release(self, call: Call) -> dict[str, Any]:
        name, token = key_of(call), call.argument["token"]
        lock = self._held.pop((name, token), None)
        held = _counted_on(lock)
        released: bool | None = None
        with contextlib.suppress(KvraftError):
            released = await self._client.release_lock(name, token, timeout=RELEASE_SECONDS)
        if lock is not None:
            await lock.release()
        return {"held": held, "released": released}

    async def check_fence(self, call: Call) -> bool:
        token = call.argument["token"]
        return await self._client.check_fence(key_of(call), token, timeout=CALL_SECONDS)

    async def put(self, call: Call) -> Entry:
        argument = call.argument
        fence = argument["lock"], argument["token"]
        return await self._client.put(
            key_of(call), argument["value"], fence=fence, timeout=CALL_SECONDS
        )

    async def add(self, call: Call) -> dict[str, Any]:
        """Make one attempt. All writers hold the lock, so a conflict would reveal a bug."""
        key, lock = key_of(call), self._new_lock(call)
        if call.argument["by"] == "modify":
            return await self.modify(call, lock=lock, max_attempts=1)
        async with self._client.transaction(lock=lock, read=key, timeout=CALL_SECONDS) as t:
            found = await t.get(key)
            await asyncio.sleep(call.argument["stall_ms"] / 1_000)
            t.put(key, value := _incremented(call, None if found is None else found.value))
        assert t.result is not None, "the block has written"
        return {"value": value, "mod_revision": t.result.revision}

    async def modify(self, call: Call, **options: Any) -> dict[str, Any]:
        change = partial(_incremented, call)
        result = await self._client.modify(key_of(call), change, timeout=CALL_SECONDS, **options)
        assert result.entry is not None, "the function always writes"
        return {"value": result.entry.value.decode(), "mod_revision": result.entry.mod_revision}


def _incremented(call: Call, old: bytes | None) -> str:
    return f"{int((old or b'0').split()[0]) + 1} {call.argument['name']}"


async def _pause(call: Call) -> None:
    await asyncio.sleep(call.argument["ms"] / 1_000)


def _counted_on(lock: AsyncLock | None) -> bool | None:
    if lock is None:
        return False
    return lock.held if isinstance(lock.lease, AsyncLease) else None


# -- Recipe operations on the prefix `key`, and their format in a history
#
#     seats_open      {"seats": n}                             -> {"opened": true | false}
#     seats_take      {"guest": name}                          -> {"seated": true | false}
#     seats_give_back {"guest": name}                          -> {"freed": true | false}
#     quota_open      {"region": name, "total": n}             -> {"opened": true | false}
#     quota_spend     {"region": name, "amount": n, "request": name} -> {"spent": true | false}
#     quota_give_back {"region": name, "amount": n}            -> {"moved": true | false}
#     queue_add       {"of": name, "item": name}               -> {}
#     queue_work      {"worker": name}                         -> {"done": n}
#
# If a request gets no response, the handler resolves its outcome and repeats it, as a program that
# uses the recipe would. The call is recorded as unknown only if that fails.


CHUNK = 20
"""Amount of quota that a region takes from the shared pool at a time. It covers several
requests.
"""
WORK_TTL_SECONDS = 1.0
"""TTL of a queue worker's lock: the minimum allowed, so that locks expire during faults."""


def done_key(prefix: str, item: str) -> str:
    """Return the key that marks a queue item as processed. It is outside the queue's prefix."""
    return f"{prefix}-done/{item}"


def recipe_handlers(resources: OpenResources) -> Mapping[str, CallHandler]:
    recipes = _Recipes(resources)
    return {
        "seats_open": CallHandler(recipes.seats_open, lambda opened: {"opened": opened}),
        "seats_take": CallHandler(recipes.seats_take, lambda seated: {"seated": seated}),
        "seats_give_back": CallHandler(recipes.seats_give_back, lambda freed: {"freed": freed}),
        "quota_open": CallHandler(recipes.quota_open, lambda opened: {"opened": opened}),
        "quota_spend": CallHandler(recipes.quota_spend, lambda spent: {"spent": spent}),
        "quota_give_back": CallHandler(recipes.quota_give_back, lambda moved: {"moved": moved}),
        "queue_add": CallHandler(recipes.queue_add, lambda _nothing: {}),
        "queue_work": CallHandler(recipes.queue_work, lambda done: {"done": done}),
    }


class _Recipes:
    def __init__(self, resources: OpenResources) -> None:
        self._client = resources.client

    async def seats_open(self, call: Call) -> bool:
        return await self._with_retries(lambda: self._seats(call).open(call.argument["seats"]))

    async def seats_take(self, call: Call) -> bool:
        return await self._with_retries(lambda: self._seats(call).take(call.argument["guest"]))

    async def seats_give_back(self, call: Call) -> bool:
        return await self._condition_held(
            lambda: self._seats(call).give_back(call.argument["guest"])
        )

    async def quota_open(self, call: Call) -> bool:
        return await self._with_retries(lambda: self._quota(call).open(call.argument["total"]))

    async def quota_spend(self, call: Call) -> bool:
        amount, request = call.argument["amount"], call.argument["request"]
        return await self._with_retries(lambda: self._quota(call).spend(amount, request=request))

    async def quota_give_back(self, call: Call) -> bool:
        return await self._condition_held(
            lambda: self._quota(call).give_back(call.argument["amount"])
        )

    async def queue_add(self, call: Call) -> None:
        of, item = call.argument["of"], call.argument["item"]
        await self._with_retries(lambda: self._queue(call).add(of, item.encode(), item))

    async def queue_work(self, call: Call) -> int:
        """Process queue items. The transaction that removes an item also marks it as processed."""
        prefix, worker = key_of(call), call.argument["worker"]

        async def handle(_key: str, body: bytes) -> list[Operation]:
            return [operations.put(done_key(prefix, body.decode()), worker)]

        try:
            return await self._queue(call).work(handle)
        except OutcomeUnknown as unknown:
            raise _open(unknown) from unknown

    async def _with_retries[Result](self, ask: Callable[[], Awaitable[Result]]) -> Result:
        """Make an idempotent request. If it times out, ask the store for its outcome and retry
        once.
        """
        try:
            return await ask()
        except OutcomeUnknown as unknown:
            was_done = isinstance(await self._settled(unknown), Applied)
        try:
            return await ask()
        except OutcomeUnknown as unknown:
            raise _open(unknown) from unknown
        except KvraftError as error:
            # If the retry fails although the first attempt took effect, the call must not be
            # recorded as failed. Report its outcome as unknown.
            if was_done:
                raise OutcomeUnknown(str(error), reason=error.reason) from error
            raise

    async def _condition_held(self, ask: Callable[[], Awaitable[bool]]) -> bool:
        """Run one transaction, and return whether its condition was true.

        If the call times out, ask the store whether the transaction was applied.
        """
        try:
            return await ask()
        except OutcomeUnknown as unknown:
            fate = await self._settled(unknown)
            if isinstance(fate, NeverApplied):
                raise Abandoned(f"the store confirmed it was never applied: {unknown}") from unknown
        done = fate.result if isinstance(fate, Applied) else None
        return isinstance(done, TxnResult) and done.succeeded

    async def _settled(self, unknown: OutcomeUnknown) -> Fate:
        if unknown.identity is None:
            raise unknown
        try:
            return await self._client.outcome(unknown.identity, timeout=CALL_SECONDS)
        except KvraftError as error:
            raise _open(unknown) from error

    def _seats(self, call: Call) -> AsyncSeats:
        return AsyncSeats(self._client, key_of(call))

    def _quota(self, call: Call) -> AsyncQuota:
        return AsyncQuota(self._client, key_of(call), call.argument["region"], chunk=CHUNK)

    def _queue(self, call: Call) -> AsyncWorkQueue:
        return AsyncWorkQueue(self._client, key_of(call), ttl=WORK_TTL_SECONDS)


def _open(unknown: OutcomeUnknown) -> OutcomeUnknown:
    """Return a copy of an `OutcomeUnknown` error without the request ID.

    The failed call consists of several requests. Omitting the ID prevents the caller from looking
    up one request's outcome and mistaking it for the outcome of the whole call.
    """
    return OutcomeUnknown(str(unknown), reason=unknown.reason, endpoint=unknown.endpoint)


SETTLE_SECONDS = CALL_SECONDS
"""Timeout for asking the store whether a timed-out request took effect. It is short, because the
client makes no other calls meanwhile.
"""


class Performer:
    """Executes the operations of one workload client through the kvraft client library."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._resources = OpenResources(client)
        self._handlers: Mapping[str, CallHandler] = {
            **key_handlers(client),
            **txn_handlers(client),
            **log_handlers(client),
            **lock_handlers(self._resources),
            **recipe_handlers(self._resources),
            **watch_handlers(self._resources),
        }

    async def drop(self) -> None:
        """Release locks and close watches, before the client is closed."""
        await self._resources.drop()

    async def perform(self, call: Call) -> Answer:
        """Perform a call. A read without a response counts as failed, because it has no effect."""
        handler = self._handlers.get(call.f)
        if handler is None:
            raise ValueError(
                f"unknown operation {call.f!r}: use one of {', '.join(sorted(self._handlers))}"
            )
        try:
            return Answer("ok", handler.to_json(await handler.execute(call)))
        except OutcomeUnknown as unknown:
            if handler.reads:
                return Answer("fail", error=_words(unknown))
            return await self._settled(handler, unknown)
        except (KvraftError, TimeoutError) as error:
            certain = handler.reads or getattr(error, "outcome", None) is Outcome.NOT_APPLIED
            return Answer("fail" if certain else "info", error=_words(error))

    async def _settled(self, handler: CallHandler, unknown: OutcomeUnknown) -> Answer:
        words = _words(unknown)
        if unknown.identity is None or not handler.is_resolvable:
            return Answer("info", error=words)
        try:
            fate = await self._client.outcome(unknown.identity, timeout=SETTLE_SECONDS)
        except KvraftError as error:
            return Answer("info", error=f"{words}; resolving the outcome failed: {_words(error)}")
        return _answer(handler, fate)


def _answer(handler: CallHandler, fate: Applied | Refused | NeverApplied) -> Answer:
    match fate:
        case Applied():
            return Answer("ok", handler.to_json(fate.result))
        case Refused(reason="CONFLICT"):  # a failed comparison is a valid result, not an error
            return Answer("ok", handler.to_json(CasResult(False, fate.current)))
        case Refused():
            return Answer("fail", error=f"{fate.reason}: {fate.message}")
        case NeverApplied():
            return Answer("fail", error="the store confirmed that the call will never be applied")


def _words(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"
