"""Workloads for leases, locks, and counters that depend on fencing tokens."""

from collections.abc import Generator, Sequence
from itertools import count
from random import Random

from kvraft_chaos.checkers.effects import check_counters
from kvraft_chaos.checkers.leases import check_lease_keys, check_lease_times
from kvraft_chaos.checkers.locks import check_exclusion, check_fences, check_tokens
from kvraft_chaos.checkers.verdict import Finding
from kvraft_chaos.history.events import Event
from kvraft_chaos.workloads.script import Answer, Call, Script, Workload

# -- Leases with keys: renewed for a while, then revoked or left to expire


LEASES = "lease/"
HEALED = f"{LEASES}healed/"
"""The prefix of the keys that are written after the last fault. Only the leases of these keys are
checked for late expiry.
"""
TTLS_MS = (1_000, 1_300, 1_800)
KEYS = 2
"""Number of keys attached to each lease. They must be deleted in one revision."""
RENEWALS = 3
RENEW_MS = (50, 500)
REVOKED_SHARE = 0.2
POLL_MS = 50
"""Interval between reads of a key that is about to expire. It limits how precisely the expiry time
is measured.
"""
POLLS = 120
"""Maximum number of times to read a key while waiting for it to expire. If the key still exists
after the last read, the store's change log is used at the end of the run to check its deletion.
"""
HEALED_LEASES = 3


class Lease(Workload):
    """Clients renew a lease a few times, then stop and poll its keys until they are deleted."""

    name = "lease"
    sentence = "leased keys never expire early or very late, and are deleted in one revision"
    clients = 10

    def script(self, number: int, rng: Random) -> Script:
        for each in count():
            yield from _life(f"{LEASES}{number}-{each}/", rng)

    def finals(self) -> Script:
        for each in range(HEALED_LEASES):
            yield from _left(f"{HEALED}{each}/", TTLS_MS[0])
        yield Call("log", LEASES)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [check_lease_times(events, HEALED), check_lease_keys(events, LEASES, HEALED)]


def _life(prefix: str, rng: Random) -> Script:
    lease_id = yield from _granted(prefix, rng.choice(TTLS_MS))
    if lease_id is None:
        return
    for _ in range(rng.randint(0, RENEWALS)):
        yield Call("pause", None, {"ms": rng.randint(*RENEW_MS)})
        answer = yield Call("keep_alive", None, {"lease_id": lease_id})
        if answer.ok and not answer.result["alive"]:
            break
    if rng.random() < REVOKED_SHARE:
        yield Call("revoke", None, {"lease_id": lease_id})
    yield from _poll_keys(prefix)


def _left(prefix: str, ttl_ms: int) -> Script:
    """Grant a lease, never renew it, and poll its keys until they are deleted."""
    lease_id = yield from _granted(prefix, ttl_ms)
    if lease_id is not None:
        yield from _poll_keys(prefix)


def _granted(prefix: str, ttl_ms: int) -> Generator[Call, Answer, int | None]:
    answer = yield Call("grant", None, {"ttl_ms": ttl_ms})
    if not answer.ok:
        return None
    lease_id: int = answer.result["lease_id"]
    for each in range(KEYS):
        key = f"{prefix}{each}"
        yield Call("put_leased", key, {"value": f"{key} of {lease_id}", "lease_id": lease_id})
    return lease_id


def _poll_keys(prefix: str) -> Script:
    for poll in range(POLLS):
        answer = yield Call("get", f"{prefix}{poll % KEYS}")
        if answer.ok and answer.result["value"] is None:
            return
        yield Call("pause", None, {"ms": POLL_MS})


# -- Locks: many clients compete for a few, and hold, release or lose them


NAMES = ("lock/a", "lock/b", "lock/c")
GUARDED = "guarded/"
"""The prefix of the keys that lock holders write. Each lock has one key, named after the lock, and
every write to it carries the holder's fencing token.
"""
TTL_MS = 1_000
"""The TTL of the locks. It is the minimum that the store allows, so that locks expire during
faults.
"""
WAIT_MS = (0, 500, 2_000)
"""The possible wait limits of an acquire call. With 0, the client does not wait."""
HOLD_MS = 20
USES = 4
"""Maximum number of operations that a client performs while it holds a lock."""
LAPSED_SHARE = 0.04
LAPSE_MS = (1_050, 1_400)
"""The minimum and maximum time for which a client deliberately holds a lock without renewing it.
Both exceed the lock's TTL.
"""
PLAIN_CLIENTS = (3, 7)
"""The clients that leave the confirmation of their grants to the node, as callers of HTTP do."""


class Lock(Workload):
    """Clients compete for a few locks.

    Some holders let their lease expire and continue to write. The store must reject those writes.
    """

    name = "lock"
    sentence = "many clients on few locks: one holder at a time, tokens grow, late writes refused"
    clients = 8

    def script(self, number: int, rng: Random) -> Script:
        values = (f"{number}-{each}" for each in count())
        while True:
            name, wait_ms = rng.choice(NAMES), rng.choice(WAIT_MS)
            lapses = rng.random() < LAPSED_SHARE
            if number in PLAIN_CLIENTS:
                options = {"wait_ms": wait_ms, "ttl_ms": TTL_MS, "request": next(values)}
                answer = yield Call("acquire", name, options)
                token = answer.result["token"] if answer.ok else None
            else:
                token = yield from acquired(name, wait_ms, TTL_MS, renewed=not lapses)
            if token is None:
                continue
            for _ in range(rng.randint(0, USES)):
                answer = yield _use(rng, name, token, next(values))
                if answer.type == "info":
                    break
            if lapses:
                yield Call("hold", name, {"token": token, "ms": rng.randint(*LAPSE_MS)})
                yield _written(name, token, next(values))
            yield Call("release", name, {"token": token})
            # Occasionally write with the fencing token of the released lock. The store must reject
            # it.
            if rng.random() < LAPSED_SHARE:
                yield _written(name, token, next(values))

    def finals(self) -> Script:
        yield Call("log", GUARDED)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [check_exclusion(events), check_tokens(events), check_fences(events)]


def acquired(
    name: str, wait_ms: int, ttl_ms: int, *, renewed: bool
) -> Generator[Call, Answer, int | None]:
    """Acquire a lock, and return its fencing token, or None if the call did not succeed.

    If `renewed` is false, the lock is attached to a separate lease that the client never renews.
    """
    argument = yield from _lock_options(wait_ms, ttl_ms, renewed=renewed)
    if argument is None:
        return None
    answer = yield Call("acquire", name, argument)
    return answer.result["token"] if answer.ok else None


def _lock_options(
    wait_ms: int, ttl_ms: int, *, renewed: bool
) -> Generator[Call, Answer, dict[str, int] | None]:
    if renewed:
        return {"wait_ms": wait_ms, "ttl_ms": ttl_ms}
    granted = yield Call("grant", None, {"ttl_ms": ttl_ms})
    return {"wait_ms": wait_ms, "lease_id": granted.result["lease_id"]} if granted.ok else None


def _use(rng: Random, name: str, token: int, value: str) -> Call:
    match rng.choice(("write", "write", "check", "hold")):
        case "check":
            return Call("check_fence", name, {"token": token})
        case "hold":
            return Call("hold", name, {"token": token, "ms": rng.randint(1, HOLD_MS)})
    return _written(name, token, value)


def _written(name: str, token: int, value: str) -> Call:
    return Call("fenced_put", f"{GUARDED}{name}", {"value": value, "lock": name, "token": token})


# -- Counters under locks: read, add one, and write back with the lock's token


COUNTERS = 3
"""Number of counters. There are two clients per counter, so another client is usually waiting for
the lock when its holder is paused.
"""
COUNTER = "counter/"
COUNTER_TTL_MS = 1_000
"""The TTL of the locks. It is the minimum that the store allows, so that locks expire during
faults.
"""
COUNTER_WAIT_MS = 1_500
MOST_OF_A_HOLD = 12
LOCKED_ADD_SHARE = 0.6
"""Share of the holds in which one call with `lock=` acquires, increments and releases."""
STALLED_SHARE = 0.05
STALL_MS = (1_100, 1_600)
"""The minimum and maximum time for which a lock holder deliberately stalls before a write. Both
exceed the lock's TTL, so the lock has expired by the time of the write.
"""
HOT_COUNTER = f"{COUNTER}hot"
HOT_READ_SHARE = 0.2


class FencedCounter(Workload):
    """Clients increment counters under locks, without checking that they still hold the lock.

    The store must reject a write whose lock has expired.
    """

    name = "fenced-counter"
    sentence = "read-add-write under locks, some held too long: no increment is lost or doubled"

    def script(self, number: int, rng: Random) -> Script:
        names = (f"{number}-{each}" for each in count())
        # Some clients stall the first time that they hold a lock, so that even a short run on a
        # slow machine has writes with an expired token.
        must_stall = number < COUNTERS
        while True:
            counter = f"{COUNTER}{number if must_stall else rng.randrange(COUNTERS)}"
            # A client that is going to stall disables automatic renewal, so that its lock expires.
            stalls = must_stall or rng.random() < STALLED_SHARE
            if not must_stall and rng.random() < LOCKED_ADD_SHARE:
                yield from _locked_add(counter, next(names), rng, stalls=stalls)
                continue
            token = yield from acquired(
                counter, COUNTER_WAIT_MS, COUNTER_TTL_MS, renewed=not stalls
            )
            if token is None:
                continue
            must_stall = False
            for each in range(rng.randint(1, MOST_OF_A_HOLD)):
                stall_ms = rng.randint(*STALL_MS) if stalls and each == 0 else 0
                answer = yield from increment(counter, token, next(names), stall_ms)
                if not answer.ok:
                    break
            yield Call("release", counter, {"token": token})

    def finals(self) -> Script:
        yield Call("log", COUNTER)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [
            check_counters(events, COUNTER),
            check_exclusion(events),
            check_tokens(events),
            check_fences(events),
        ]


class HotKey(Workload):
    """All clients increment one counter with plain `modify`, so that they take turns."""

    name = "hot-key"
    sentence = "`modify` on one key, in turns: no increment is lost or doubled"

    def script(self, number: int, rng: Random) -> Script:
        for each in count():
            yield Call("modify", HOT_COUNTER, {"name": f"{number}-{each}"})
            if rng.random() < HOT_READ_SHARE:
                yield Call("get", HOT_COUNTER)

    def finals(self) -> Script:
        yield Call("log", COUNTER)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [check_counters(events, COUNTER)]


def _locked_add(counter: str, name: str, rng: Random, *, stalls: bool) -> Script:
    options = yield from _lock_options(COUNTER_WAIT_MS, COUNTER_TTL_MS, renewed=not stalls)
    if options is not None:
        by = "transaction" if stalls else rng.choice(("modify", "transaction"))
        stall_ms = rng.randint(*STALL_MS) if stalls else 0
        yield Call("locked_add", counter, {"name": name, "by": by, "stall_ms": stall_ms, **options})


def increment(
    counter: str, token: int, name: str, stall_ms: int
) -> Generator[Call, Answer, Answer]:
    found = yield Call("get", counter)
    if not found.ok:
        return found
    value = found.result["value"]
    if stall_ms:
        yield Call("hold", counter, {"token": token, "ms": stall_ms})
    argument = {"value": f"{(0 if value is None else int(value.split()[0])) + 1} {name}"}
    return (yield Call("fenced_put", counter, argument | {"lock": counter, "token": token}))
