"""Drill: two clerks change one balance at the same time.

With a read followed by a write, one change is lost. With compare-and-set, the second write fails
and the clerk retries.
"""

from collections.abc import Callable
from functools import partial
from threading import Barrier

from kvraft_chaos.drills.environment import Environment, barrier, together
from kvraft_chaos.drills.output import Drill, Output
from kvraft_client import Client, Conflict

QUESTION = (
    "A balance is 100. One clerk adds 30 while another takes 50. What is the balance afterwards?"
)
OPENING, DEPOSIT, WITHDRAWAL = 100, 30, -50
EXPECTED = OPENING + DEPOSIT + WITHDRAWAL
LATENCY_MS = 20
"""Network latency added to the workers. It widens the gap between a read and the following write,
so that updates are lost reliably.
"""
CROWD, EACH = 4, 5

Change = Callable[[Output, Client, str, int, Barrier], None]
Increment = Callable[[Client, str], None]


def run(out: Output, environment: Environment) -> None:
    """Show lost updates with two clients and then with several, with and without
    compare-and-set.
    """
    with environment.client() as kv:
        out.act("the naive program: read, change, write")
        naive = _two_clerks(out, kv, "naive/balance", naive_change)
        out.act("with kvraft: compare-and-set writes only if the balance is unchanged")
        store = _two_clerks(out, kv, "store/balance", store_change)
        out.act(
            f"{CROWD} workers each add 1 to a counter {EACH} times, with {LATENCY_MS} ms latency"
        )
        with environment.latency(LATENCY_MS):
            naive_lost = _crowd(out, kv, "naive/counter", naive_increment)
            store_lost = _crowd(out, kv, "store/counter", store_increment)

    out.figure(f"balance ({EXPECTED} is right)", naive=naive, store=store)
    out.figure(f"increments lost, of {CROWD * EACH}", naive=naive_lost, store=store_lost)
    out.check_naive(naive != EXPECTED, "one of two changes is silently lost")
    out.check_naive(naive_lost > 0, "concurrent workers lose increments")
    out.check_store(store == EXPECTED, "both changes are kept")
    out.check_store(store_lost == 0, "concurrent workers lose no increment")
    out.close(
        "A value can change between a read and a write: make the write conditional on the read.",
        "kv.cas(key, value, expect=entry), kv.modify(key, change), kv.update(key, 'value += 30')",
    )


def _two_clerks(out: Output, kv: Client, key: str, change: Change) -> int:
    kv.put(key, str(OPENING))
    both_have_read = barrier(2)
    clerks = (("alice", DEPOSIT), ("bob", WITHDRAWAL))
    together([partial(change, out, kv, key, amount, both_have_read) for _, amount in clerks])
    balance = _number(kv, key)
    out.say("the store", f"the balance is {balance}; {EXPECTED} would be right")
    return balance


def naive_change(out: Output, kv: Client, key: str, amount: int, both_have_read: Barrier) -> None:
    """Read the balance, and write the new balance unconditionally."""
    clerk = _clerk(amount)
    found = _number(kv, key)
    out.say(clerk, f"reads {found}")
    both_have_read.wait()
    kv.put(key, str(found + amount))
    out.say(clerk, f"writes {found + amount}: done")


def store_change(out: Output, kv: Client, key: str, amount: int, both_have_read: Barrier) -> None:
    """Write the new balance with compare-and-set, and retry with the current
    value on a conflict.
    """
    clerk = _clerk(amount)
    seen = kv.get(key)
    out.say(clerk, f"reads {int(seen.value) if seen else 0}")
    both_have_read.wait()
    while True:
        found = int(seen.value) if seen else 0
        try:
            kv.cas(key, str(found + amount), expect=seen)
        except Conflict as refused:
            seen = refused.current
            stands = int(seen.value) if seen else 0
            out.say(clerk, f"wants to write {found + amount}: refused, it is now {stands}")
        else:
            out.say(clerk, f"writes {found + amount}: done")
            return


def naive_increment(kv: Client, key: str) -> None:
    """Increment a counter with a read and an unconditional write."""
    kv.put(key, str(_number(kv, key) + 1))


def store_increment(kv: Client, key: str) -> None:
    """Increment a counter with `modify`, which retries on conflicts."""
    kv.modify(key, lambda value: str(int(value or b"0") + 1))


def _crowd(out: Output, kv: Client, key: str, increment: Increment) -> int:
    kv.put(key, "0")

    def work() -> None:
        for _ in range(EACH):
            increment(kv, key)

    together([work] * CROWD)
    counted = _number(kv, key)
    out.say("the workers", f"{key} is {counted} after {CROWD * EACH} increments")
    return CROWD * EACH - counted


def _clerk(amount: int) -> str:
    return "alice" if amount == DEPOSIT else "bob"


def _number(kv: Client, key: str) -> int:
    entry = kv.get(key)
    return 0 if entry is None else int(entry.value)


DRILL = Drill("lost-update", QUESTION, run)
