"""Drill: several buyers compete for the last seat.

If checking and taking the seat are separate requests, every buyer who reads before the first write
gets a ticket. If both steps are in one transaction, only one buyer gets a ticket.
"""

from collections.abc import Callable, Sequence
from functools import partial
from threading import Barrier

from kvraft_chaos.drills.environment import Environment, barrier, together
from kvraft_chaos.drills.output import Drill, Output
from kvraft_client import Client, actions, operations
from kvraft_client.conditions import number

QUESTION = "Two buyers read 'one seat left'. How many tickets are sold?"
PAIR = ("alice", "bob")
CROWD = tuple(f"buyer-{number:02}" for number in range(20))
LATENCY_MS = 30
"""Network latency added to the clients in the scenario with twenty buyers."""

Buy = Callable[[Output | None, Client, str, str, Barrier], bool]
"""A function that tries to buy the seat, and returns whether it succeeded. It prints its steps
unless its first argument is None.
"""


def run(out: Output, environment: Environment) -> None:
    """Offer the last seat to two buyers and then to twenty, with and without a transaction."""
    with environment.client() as kv:
        out.act("the naive program: check, then take the seat")
        naive = _sell(out, kv, "naive/pair", PAIR, naive_buy)
        out.act("with kvraft: check and take the seat in one transaction")
        store = _sell(out, kv, "store/pair", PAIR, store_buy)
        out.act(f"{len(CROWD)} buyers at once, with {LATENCY_MS} ms of network latency")
        with environment.latency(LATENCY_MS):
            naive_crowd = _sell(None, kv, "naive/crowd", CROWD, naive_buy)
            out.say("naive", f"{naive_crowd} of {len(CROWD)} have a ticket for the same seat")
            store_crowd = _sell(None, kv, "store/crowd", CROWD, store_buy)
            out.say("the store", f"{store_crowd} of {len(CROWD)} has a ticket")

    out.figure("tickets for 1 seat, 2 buyers", naive=naive, store=store)
    out.figure(f"tickets for 1 seat, {len(CROWD)} buyers", naive=naive_crowd, store=store_crowd)
    out.check_naive(naive == len(PAIR), "both buyers are sold the one seat")
    out.check_naive(naive_crowd > 1, "many buyers are sold the same seat")
    out.check_store(store == 1, "one of two buyers gets the seat")
    out.check_store(store_crowd == 1, f"one of {len(CROWD)} buyers gets the seat")
    out.close(
        "A value can change between a check and a write: do both in one transaction.",
        "kv.txn(when='number(\"seats\") >= 1', then=[...]), or recipes.Seats(kv, prefix).take(me)",
    )


def _sell(out: Output | None, kv: Client, event: str, buyers: Sequence[str], buy: Buy) -> int:
    """Let all buyers try at the same time, and return the number of tickets in the store."""
    kv.delete_prefix(f"{event}/tickets/")
    kv.put(f"{event}/seats", "1")
    all_have_looked = barrier(len(buyers))
    outcomes = together([partial(buy, out, kv, event, each, all_have_looked) for each in buyers])
    tickets = [entry.key for entry in kv.list(f"{event}/tickets/")]
    if sum(outcomes) != len(tickets):
        raise AssertionError(
            f"{sum(outcomes)} purchases succeeded, but {len(tickets)} tickets exist"
        )
    if out is not None:
        out.say("the result", f"1 seat, {len(tickets)} ticket(s)")
    return len(tickets)


def naive_buy(
    out: Output | None, kv: Client, event: str, buyer: str, all_have_looked: Barrier
) -> bool:
    """Take the seat if an earlier read showed that it was free."""
    left = _left(out, kv, event, buyer)
    all_have_looked.wait()
    if left < 1:
        return False
    kv.put(f"{event}/seats", str(left - 1))
    kv.put(f"{event}/tickets/{buyer}", b"")
    _say(out, buyer, f"writes {left - 1} seats left, and the ticket: sold")
    return True


def store_buy(
    out: Output | None, kv: Client, event: str, buyer: str, all_have_looked: Barrier
) -> bool:
    """Take the seat in a transaction that checks that it is still free."""
    _left(out, kv, event, buyer)
    all_have_looked.wait()
    sold = kv.txn(
        when=number(f"{event}/seats") >= 1,
        then=[
            operations.update(f"{event}/seats", actions.add(-1)),
            operations.put(f"{event}/tickets/{buyer}", b""),
        ],
    )
    _say(out, buyer, "seats >= 1: sold" if sold else "seats >= 1 is now false: not sold")
    return sold.succeeded


def _left(out: Output | None, kv: Client, event: str, buyer: str) -> int:
    entry = kv.get(f"{event}/seats")
    left = 0 if entry is None else int(entry.value)
    _say(out, buyer, f"reads: {left} seat left")
    return left


def _say(out: Output | None, who: str, what: str) -> None:
    if out is not None:
        out.say(who, what)


DRILL = Drill("last-seat", QUESTION, run)
