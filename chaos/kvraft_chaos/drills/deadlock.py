"""Drill: three money transfers deadlock, because each holds a lock that another one needs.

With plain keys as locks, no transfer finishes. With kvraft's locks, the store detects the deadlock
and rejects the request that would complete the cycle. Locks that are acquired together in one call
cannot deadlock.
"""

import time
from collections.abc import Callable
from functools import partial
from threading import Barrier

from kvraft_chaos.drills.environment import Environment, barrier, together
from kvraft_chaos.drills.output import Drill, Output
from kvraft_client import Client, Deadlock

QUESTION = (
    "Transfers a->b, b->c and c->a each hold their first account and wait for the second. "
    "Which ones finish?"
)
RING = (("a", "b"), ("b", "c"), ("c", "a"))
PATIENCE_S = 1.5
"""Time after which a transfer that uses plain keys as locks gives up. Waiting longer would not
help, because the transfers are deadlocked.
"""
TRY_AGAIN_S = 0.05
WAIT_S = 5.0
"""Timeout for lock acquisitions that are expected to succeed quickly."""

Transfer = Callable[[Output, Client, tuple[str, str], Barrier], int | None]
"""A function that transfers money between two accounts. It returns the number of times that its
lock requests were rejected before the transfer succeeded, or None if it gave up.
"""


def run(out: Output, environment: Environment) -> None:
    """Run the transfers three times: with plain keys as locks, with kvraft's locks acquired one at
    a time, and with both locks acquired in one call.
    """
    with environment.client() as kv:
        out.act("the naive program: keys as locks, acquired one at a time with retries")
        naive, naive_s = _ring(out, kv, naive_transfer)
        out.act("kvraft's locks: the request that would close the cycle is refused")
        store, store_s = _ring(out, kv, store_transfer)
        out.act("both locks in one call")
        at_once, at_once_s = _ring(out, kv, transfer_at_once)

    done = [sum(each is not None for each in those) for those in (naive, store, at_once)]
    refused = sum(each or 0 for each in store)
    out.figure("transfers done, of 3", naive=done[0], store=done[1])
    out.figure("until all had an answer", naive=naive_s, store=store_s)
    out.figure("refused as a deadlock", store=refused)
    out.figure("done with both locks at once", store=done[2])
    out.figure("... until all were done", store=at_once_s)
    out.check_naive(done[0] == 0, f"no transfer finishes within {PATIENCE_S:g} s or learns why")
    out.check_store(refused == 1, "one request is refused, and the error names the cycle")
    out.check_store(done[1] == len(RING), "all three transfers finish, one after a retry")
    out.check_store(store_s < PATIENCE_S, "the deadlock is detected without waiting for a timeout")
    out.check_store(done[2] == len(RING), "locks taken in one call cannot deadlock")
    out.close(
        "Take all locks in one call. If you cannot, release them on Deadlock and start again.",
        "with kv.lock(['account/a', 'account/b']): ...",
    )


def _ring(out: Output, kv: Client, transfer: Transfer) -> tuple[list[int | None], float]:
    begun = time.monotonic()
    all_hold_one = barrier(len(RING))
    results = together([partial(transfer, out, kv, pair, all_hold_one) for pair in RING])
    return results, time.monotonic() - begun


def naive_transfer(
    out: Output, kv: Client, pair: tuple[str, str], all_hold_one: Barrier
) -> int | None:
    """Lock each account by creating a key, and retry while the key exists."""
    who = "->".join(pair)
    first, second = (f"naive/lock/{account}" for account in pair)
    kv.cas(first, who, expect_absent=True)
    out.say(who, f"has {pair[0]}, wants {pair[1]}")
    all_hold_one.wait()
    tries, end = 0, time.monotonic() + PATIENCE_S
    try:
        while time.monotonic() < end:
            tries += 1
            if kv.try_cas(second, who, expect_absent=True):
                kv.delete(second)
                out.say(who, "done")
                return 0
            time.sleep(TRY_AGAIN_S)
    finally:
        all_hold_one.wait()  # hold the first lock until all transfers give up, to keep the deadlock
        kv.delete(first)
    out.say(who, f"gives up after {tries} tries: {pair[1]} was never free")
    return None


def store_transfer(
    out: Output, kv: Client, pair: tuple[str, str], all_hold_one: Barrier
) -> int | None:
    """Lock the two accounts one at a time. On a deadlock error, release the lock and retry."""
    who = "->".join(pair)
    first, second = (f"account/{account}" for account in pair)
    refused = 0
    while True:
        try:
            with kv.lock(first, wait=WAIT_S, owner=who):
                if not refused:
                    out.say(who, f"has {pair[0]}, wants {pair[1]}")
                    all_hold_one.wait()
                with kv.lock(second, wait=WAIT_S, owner=who):
                    out.say(who, "done")
                    return refused
        except Deadlock as circle:
            refused += 1
            out.say(who, f"refused: {circle}")


def transfer_at_once(
    out: Output, kv: Client, pair: tuple[str, str], all_hold_one: Barrier
) -> int | None:
    """Acquire the locks of both accounts atomically."""
    who = "->".join(pair)
    all_hold_one.wait()
    with kv.lock([f"account/{account}" for account in pair], wait=WAIT_S, owner=who):
        out.say(who, "has both, done")
    return 0


DRILL = Drill("deadlock", QUESTION, run)
