"""Random programs, and a brute-force model of their outcomes that shares no code with the finder.

The model visits every state that these rules can reach:

- A function starts at any time. Its calls, and the code between them, are separate steps.
- While a function is under way, the clock can move to the next expiry or end of a sleep, unless
  that delays a step by more than a second.
- One fault can fall before any step.
- The fault "expire" ends the keys that a wait would have ended, either now or right after the
  write of one of them. It can also end a key that a call names, with its writer's older keys.
"""

from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from math import inf
from random import Random
from typing import NamedTuple

from kvraft_client import (
    NOT_GIVEN,
    LeaseNotFound,
    LockLost,
    OutcomeUnknown,
    TransactionConflict,
    Unavailable,
    operations,
)

FAULTS = "lost_response", "lost_request", "late_request", "unavailable", "expire", "stall", "crash"
TTL_MS, DELAY_MS = 3_700, 1_000
SLEEPS_MS = 700, 2_250, 5_300, 5_300
HOURS_MS = 7_200_000
"""A TTL that only the fault "expire" ends."""
SETUP = -1
LEASE, LEASE_ID = "lease", 1_000
"""The model keeps a program's granted lease as a key of this name."""
READS = "get", "begin", "read"
ERRORS = LeaseNotFound, LockLost, OutcomeUnknown, TransactionConflict, Unavailable


class Op(NamedTuple):
    kind: str
    key: str = ""
    """The keys that the call names, each of one letter."""
    value: str = ""
    ms: int = 0
    """The TTL of a write, or the length of a sleep."""


class Program(NamedTuple):
    functions: tuple[tuple[Op, ...], ...]
    has_setup_key: bool
    faults: tuple[str, ...]

    @property
    def has_locks(self):
        return any(op.kind == "lock" for each in self.functions for op in each)

    @property
    def shares_only_the_store(self):
        return all(op.kind != "effect" for each in self.functions for op in each)


def random_program(seed, size):
    """Return a program of `size` calls, sleeps and blocks of a lock, with or without effects."""
    random = Random(seed)
    kinds = ["get", "get", "put", "put", "create", "delete", "sleep", "sleep"]
    functions = [[] for _ in range(random.choice([2, 2, 2, 3]) if size > 2 else 2)]
    has_locks, has_effects = random.random() < 0.25, random.random() < 0.5
    for number in range(size):
        kind, key = random.choice(kinds), random.choice("xxxy")
        ms = random.choice(SLEEPS_MS if kind == "sleep" else (0, TTL_MS))
        ops = [Op(kind, key, str(number), ms)]
        if has_locks and number < 2:
            fenced = Op("fenced", key, str(number))
            ops = [Op("lock"), *random.choice([[], [], ops, [fenced]]), Op("unlock")]
        (functions[number] if number < len(functions) else random.choice(functions)).extend(ops)
    if all(op.kind == "sleep" for each in functions for op in each):
        functions[0].append(Op("get", "x"))
    for function in functions if has_effects else ():
        for at in range(len(function), -1, -1):
            function[at:at] = [Op("effect")] * (random.random() < 0.7)
    faults = random.choice([(), (), *((each,) for each in FAULTS), ("stall",)])
    return Program(tuple(map(tuple, functions)), random.random() < 0.3, faults)


def program_with(subject, seed):
    """Return a program that is built around a "transaction", a "group" of keys with one TTL, a
    granted "lease" or a "lock".
    """
    random = Random(f"{subject} {seed}")
    keys, ms = random.choice(["xy", "yx"]), random.choice([TTL_MS, TTL_MS, HOURS_MS])
    fault = random.choice([*FAULTS, *["expire"] * 7])
    kinds = ["get", "get", "get", "put", "create", "delete", "effect", "sleep"]
    if subject == "transaction":
        blocks = [[Op("begin", keys[0]), Op("read", keys[1]), Op("commit", keys, "t", ms)]]
    elif subject == "group":
        blocks = [[Op("pair", keys, "p", ms)]]
    elif subject == "lease":
        blocks = [[Op("grant", ms=ms)], [Op("attach", keys[0], "a")]]
        kinds += ["attach", *["renew"] * 2 * (fault == "expire")]
    else:
        blocks = [[Op("lock"), *random.choice([[], [Op("fenced", keys[0], "f")]]), Op("unlock")]]
        fault = random.choice(["stall", "late_request"])
    functions = [blocks, []]
    for number in range(random.randint(1, 3)):
        kind = random.choice(kinds)
        ms = random.choice(SLEEPS_MS if kind == "sleep" else (0, TTL_MS, HOURS_MS))
        op = Op(kind, "" if kind == "renew" else random.choice(keys), str(number), ms)
        function = random.choice(functions) if number else functions[1]
        function.insert(random.randint(0, len(function)), [op])
    flat = tuple(tuple(op for block in each for op in block) for each in functions)
    return Program(flat, random.random() < 0.5, (fault,))


# -- The program as a scenario


def scenario_of(program, outcomes):
    """Return a scenario that adds the outcome of each run to a set."""

    def scenario(race):
        if program.has_setup_key:
            race.kv.put("x", "setup", ttl=TTL_MS / 1_000)
        effects = []
        functions = {
            f"f{at}": partial(_interpret, race, ops, partial(effects.append, at))
            for at, ops in enumerate(program.functions)
        }
        results = race.run(**functions)
        keys = tuple((each.key.decode(), each.value.decode()) for each in race.kv.list(""))
        outcomes.add((tuple(map(results.get, functions)), tuple(effects), keys))

    return scenario


def _interpret(race, ops, effect):
    seen, lock, ops = [], None, iter(ops)
    for op in ops:
        if op.kind == "effect":
            effect()
        elif op.kind == "sleep":
            race.sleep(op.ms / 1_000)
        elif op.kind == "unlock":
            lock.release()
        elif op.kind == "lock":
            with suppress(Unavailable):
                lock = race.kv.lock("lock", ttl=100).acquire()
            if lock is None:
                seen.append("Unavailable")
                next(each for each in ops if each.kind == "unlock")
        elif op.kind not in ("begin", "read"):  # The commit runs the whole transaction.
            try:
                seen.append(_call(race.kv, op, lock))
            except ERRORS as error:
                seen.append(next(each for each in ERRORS if isinstance(error, each)).__name__)
    return tuple(seen)


def _call(kv, op, lock):
    ttl = op.ms / 1_000 or None
    if op.kind == "get":
        return (entry := kv.get(op.key)) and entry.value.decode()
    if op.kind == "create":
        return bool(kv.try_cas(op.key, op.value, expect_absent=True, ttl=ttl))
    if op.kind == "commit":
        with kv.transaction() as t:
            values = tuple((entry := t.get(key)) and entry.value.decode() for key in op.key)
            for key in op.key:
                t.put(key, op.value, ttl=ttl)
        return values
    if op.kind == "delete":
        kv.delete(op.key)
    elif op.kind == "pair":
        kv.txn(then=[operations.put(key, op.value, ttl=ttl) for key in op.key])
    elif op.kind == "grant":
        kv.leases.grant(ttl, lease_id=LEASE_ID)
    elif op.kind == "renew":
        kv.leases.keep_alive(LEASE_ID)
    elif op.kind == "attach":
        kv.put(op.key, op.value, lease=LEASE_ID)
    else:
        kv.put(op.key, op.value, ttl=ttl, fence=lock if op.kind == "fenced" else NOT_GIVEN)
    return "ok"


# -- The model


class Key(NamedTuple):
    name: str
    value: str
    deadline: float
    writer: int
    position: int
    """The rank of the TTL's start among those of all keys."""
    ttl: int
    is_granted: bool = False


@dataclass(frozen=True)
class Function:
    phase: str = "new"
    """new, code, call, asleep, joining (a lock's queue), queued, granted, done or crashed"""
    at: int = 0
    time: float = inf
    """The end of the sleep, or the time since which the next step has been ready."""
    seen: tuple = ()
    snapshot: tuple = ()
    """The keys and values at the first read of a transaction."""
    knows_of_loss: bool = False
    will_know_of_loss: bool = False


@dataclass(frozen=True)
class State:
    functions: tuple[Function, ...]
    keys: frozenset[Key]
    faults: tuple[str, ...]
    now: int = 0
    queue: tuple[int, ...] = ()
    """The holder of the lock, followed by its waiters."""
    effects: tuple[int, ...] = ()
    late: tuple[int, int] | None = None
    """The function and the position of a request that is still on its way."""
    unlocking: tuple[int, int] | None = None
    """The function whose client has to release the lock in the background, and since when."""

    def change(self, who, **changes):
        functions = list(self.functions)
        functions[who] = replace(functions[who], **changes)
        return replace(self, functions=tuple(functions))

    def ready(self, who, phase, **changes):
        return self.change(who, phase=phase, time=self.now, **changes)

    @property
    def contents(self):
        return tuple(sorted(each[:2] for each in self.keys if each.name != LEASE))

    def write(self, *keys):
        names = {each.name for each in keys}
        return replace(self, keys=self.without(lambda key: key.name in names).keys | set(keys))

    def without(self, is_gone):
        return replace(self, keys=frozenset(each for each in self.keys if not is_gone(each)))

    def leave_queue(self, who):
        state = replace(self, queue=tuple(each for each in self.queue if each != who))
        if state.queue and state.functions[state.queue[0]].phase == "queued":
            return state.ready(state.queue[0], "granted")
        return state


PENDING = "code", "call", "joining", "granted"


def _first_state(program):
    keys = [Key("x", "setup", TTL_MS, SETUP, 0, TTL_MS)] * program.has_setup_key
    return State(tuple(Function() for _ in program.functions), frozenset(keys), program.faults)


def orders_of(program):
    """Return the number of orders of a program's steps, which predicts the cost of a search."""

    @cache
    def orders_from(state):
        return sum(map(orders_from, set(_steps(program.functions, state)))) or 1

    return orders_from(_first_state(program))


def outcomes_of(program):
    """Return every outcome of a program, in the form of `scenario_of`."""
    first = _first_state(program)
    visited, stack, outcomes = {first}, [first], set()
    while stack:
        state = stack.pop()
        following = set(_steps(program.functions, state))
        if not following:
            results = tuple(it.seen if it.phase == "done" else None for it in state.functions)
            assert all(each.phase in ("done", "crashed") for each in state.functions)
            outcomes.add((results, state.effects, state.contents))
        stack += following - visited
        visited |= following
    return outcomes


def _steps(functions, state):
    for who, (ops, function) in enumerate(zip(functions, state.functions, strict=True)):
        if function.phase in ("new", "code"):
            yield _run_code(ops, state, who)
        elif function.phase == "call":
            yield _answer(ops, state, who)
            yield from _failed_calls(ops, state, who)
        elif function.phase == "joining" and state.queue[0] != who:
            yield state.change(who, phase="queued", time=inf)
        elif function.phase in ("joining", "granted"):
            yield state.ready(who, "code", at=function.at + 1)
        if function.phase in PENDING:
            yield from _stops(ops, state, who)
    if state.late:
        who, at = state.late
        yield _deliver(functions[who][at], replace(state, late=None), who)
    if state.unlocking:
        yield replace(state, unlocking=None).leave_queue(state.unlocking[0])
    yield from _tick(state)


def _tick(state):
    functions = state.functions
    ends = [it.time for it in functions if it.phase == "asleep"]
    then = min([inf, *ends, *(each.deadline for each in state.keys if each.ttl == TTL_MS)])
    ready = [it.time for it in functions if it.phase in PENDING] + [*(state.unlocking or ())[1:]]
    is_under_way = any(each.phase not in ("new", "done", "crashed") for each in functions)
    if is_under_way and then < inf and then <= min(ready, default=inf) + DELAY_MS:
        state = replace(state, now=then).without(lambda key: key.deadline == then)
        for who, each in enumerate(functions):
            if each.phase == "asleep" and each.time == then:
                state = state.ready(who, "code")
        yield state


def _run_code(ops, state, who):
    function = state.functions[who]
    state = state.change(who, knows_of_loss=function.knows_of_loss or function.will_know_of_loss)
    for at in range(function.at, len(ops)):
        op = ops[at]
        if op.kind == "effect":
            state = replace(state, effects=(*state.effects, who))
        elif op.kind == "sleep":
            return state.change(who, phase="asleep", at=at + 1, time=state.now + op.ms)
        elif op.kind == "fenced" and function.knows_of_loss:
            state = state.change(who, seen=(*state.functions[who].seen, "LockLost"))
        else:
            return state.ready(who, "call", at=at)
    return state.change(who, phase="done", time=inf)


def _apply(op, state, who):
    """Return the state after a call, and the call's result."""
    if op.kind == "lock":
        return replace(state, queue=(*state.queue, who)), None
    if op.kind == "unlock":
        return state.leave_queue(who), None
    if op.kind == "begin":
        return state.change(who, snapshot=state.contents), None
    if op.kind in READS:
        return state, dict(state.contents).get(op.key)
    position = 1 + max((each.position for each in state.keys), default=0)
    new = Key(op.key, op.value, state.now + (op.ms or inf), who, position, op.ms)
    return (_use_lease if op.kind in ("grant", "attach", "renew") else _write)(op, state, new)


def _write(op, state, new):
    values, result = dict(state.contents), op.kind == "create" or "ok"
    if op.kind == "fenced" and state.queue[:1] != (new.writer,):
        return state, "LockLost"
    if op.kind == "create" and op.key in values:
        return state, False
    if op.kind == "delete":
        return state.without(lambda key: key.name == op.key), result
    if op.kind == "commit":  # No two writes have the same value.
        result = tuple(map(dict(state.functions[new.writer].snapshot).get, op.key))
        if result != tuple(map(values.get, op.key)):
            return state, "TransactionConflict"
    return state.write(*(new._replace(name=each) for each in op.key)), result


def _use_lease(op, state, new):
    if op.kind == "grant":
        return state.write(new._replace(name=LEASE, is_granted=True)), "ok"
    if not (leased := [each for each in state.keys if each.is_granted]):
        return state, "LeaseNotFound"
    if op.kind == "attach":
        return state.write(leased[0]._replace(name=op.key, value=op.value)), "ok"
    renewed = (it._replace(deadline=state.now + it.ttl, position=new.position) for it in leased)
    return state.write(*renewed), "ok"


def _deliver(op, state, who):
    if op.kind == "lock" and (state.queue or not state.unlocking):
        return state  # Nobody waits for the response, or the client has withdrawn the request.
    return _apply(op, state, who)[0]


def _answer(ops, state, who):
    function = state.functions[who]
    op, at = ops[function.at], function.at
    state, result = _apply(op, state, who)
    if op.kind == "lock" and state.queue[0] != who:
        return state.ready(who, "joining")
    has_no_result = op.kind in ("lock", "unlock", "begin", "read")
    seen = function.seen if has_no_result else (*function.seen, result)
    return state.ready(who, "code", at=at + 1, seen=seen)


def _failed_calls(ops, state, who):
    function = state.functions[who]
    op, at = ops[function.at], function.at
    for fault in state.faults:
        after = replace(state, faults=())
        if fault == "expire":
            for gone in _expiries(op, state):
                yield _answer(ops, replace(after, keys=after.keys - gone), who)
        elif fault in ("stall", "crash") or (op.kind in READS and "request" in fault):
            continue
        else:
            if fault == "lost_response":
                after = _apply(op, after, who)[0]
            after = replace(after, late=(who, at) if fault == "late_request" else None)
            yield _after_error(ops, after, who, is_known=fault == "unavailable")


def _expiries(op, state):
    for key in (each for each in state.keys if each.ttl):
        older = {it for it in state.keys if it.position <= key.position}
        due = {it for it in older if it.deadline <= key.deadline}
        yield due
        yield due | {it for it in state.keys if it.deadline < key.deadline}
        if key.name in op.key and key.ttl == TTL_MS and not key.is_granted:
            yield {it for it in due if it.writer == key.writer and not it.is_granted}


def _after_error(ops, state, who, *, is_known):
    function = state.functions[who]
    op = ops[function.at]
    if op.kind == "unlock" or (op.kind == "lock" and not is_known):
        state = replace(state, unlocking=(who, state.now))
    is_known |= op.kind in (*READS, "lock")
    error = () if op.kind == "unlock" else ("Unavailable" if is_known else "OutcomeUnknown",)
    last = {"lock": "unlock", "begin": "commit", "read": "commit"}.get(op.kind, op.kind)
    at = 1 + [each.kind for each in ops].index(last, function.at)
    return state.ready(who, "code", at=at, seen=function.seen + error)


def _stops(ops, state, who):
    function = state.functions[who]
    unlocked = replace(state, faults=()).leave_queue(who)
    expired = unlocked.without(lambda key: key.writer == who and key.ttl == TTL_MS)
    if "crash" in state.faults:
        with_ttl_keys = expired.write(*(each for each in state.keys if not each.is_granted))
        for each in (with_ttl_keys, expired):
            yield each.change(who, phase="crashed", time=inf)
    if "stall" not in state.faults or expired == replace(state, faults=()):
        return
    has_lock = who in state.queue
    short = replace(expired, queue=state.queue, functions=state.functions)
    if has_lock and short.keys != state.keys:  # The lock's TTL is longer than that of the keys.
        yield short.change(who, time=inf)
    has_just_locked = function.phase == "code" and ops[function.at - 1].kind == "lock"
    if function.phase in ("joining", "granted") or has_just_locked:
        yield expired.change(who, phase="call", at=function.at - has_just_locked, time=inf)
    else:
        yield expired.change(who, time=inf, knows_of_loss=has_lock)
    if has_lock and function.phase == "code":
        yield expired.change(who, time=inf, will_know_of_loss=True)
