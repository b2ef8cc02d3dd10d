"""Drill: a buyer's claim on a seat expires during a slow call to a payment provider.

With an expiring key as a lock, two buyers are charged for one seat. With a reservation, the late
buyer cannot confirm the expired reservation and gets a refund. A lock with keepalives is also safe,
but makes each buyer wait for the payments of all other buyers.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from threading import Event

from kvraft_chaos.drills.environment import (
    FAST,
    SLOW,
    CardCompany,
    Environment,
    card_company,
    together,
)
from kvraft_chaos.drills.output import Drill, Output
from kvraft_client import Client
from kvraft_client.recipes import Reservations

QUESTION = (
    "Alice holds the last seat for 1 s and pays; the card company takes longer. "
    "Bob wants the seat too. Who is charged, and who gets it?"
)
HOLD_S = 1.0
"""TTL of a buyer's lock or reservation on the seat. This is the minimum that the store allows."""
SLOW_MS = 1_750
TRY_AGAIN_S = 0.05
ALICE, BOB = "alice", "bob"
BUYERS = 3
QUEUE_CALL_MS = 300
"""Duration of each payment in the drill's last scenario, in which buyers want different seats."""


@dataclass(frozen=True, slots=True)
class Sale:
    """The shared state of a scenario in which two buyers compete for one seat."""

    out: Output
    kv: Client
    company: CardCompany
    seat: str
    alice_pays: Event = field(default_factory=Event)


Buy = Callable[[Sale, str], bool]
"""A function that buys the seat, and returns whether the purchase appeared to succeed."""


def run(out: Output, environment: Environment) -> None:
    """Sell one seat using an expiring key, and again using a reservation.

    Then compare how long several buyers take with a lock and with reservations.
    """
    with environment.client() as kv, card_company(environment) as company:
        out.act("the naive program: an expiring key locks the seat during the payment")
        naive = _sell(Sale(out, kv, company, "naive/seat"), naive_buy)
        out.act("with kvraft: reserve the seat, pay, then confirm the reservation")
        store = _sell(Sale(out, kv, company, "store/seat"), store_buy)
        out.act(f"{BUYERS} buyers of {BUYERS} seats, {QUEUE_CALL_MS} ms per payment")
        company.slow_down(QUEUE_CALL_MS)
        naive_s = _together(out, "a lock around the call", partial(locked_buy, kv, company))
        store_s = _together(out, "a reservation", partial(held_buy, kv, company))

    out.figure("told that the seat is theirs", naive=naive[0], store=store[0])
    out.figure("charged for 1 seat, after refunds", naive=naive[1], store=store[1])
    out.figure(f"until {BUYERS} buyers had their seats", naive=naive_s, store=store_s)
    out.check_naive(naive[0] == 2, "both buyers are told that the seat is theirs")
    out.check_naive(naive[1] == 2, "both buyers are charged")
    out.check_naive(naive_s > store_s, "a lock around a slow call makes all other buyers wait")
    out.check_store(store[0] == 1, "one buyer gets the seat; the other's confirmation is refused")
    out.check_store(store[1] == 1, "one buyer is charged; the other gets a refund")
    out.close(
        "Do not hold a lock during a slow call: reserve, call, confirm; refund if refused.",
        "recipes.Reservations(kv, prefix, capacity): hold(order, ttl), confirm(order)",
    )


def _sell(sale: Sale, buy: Buy) -> tuple[int, int]:
    """Let both buyers try to buy the seat. Return the numbers of successes and unrefunded
    charges.
    """
    sale.company.charged.clear()
    sale.company.slow_down(SLOW_MS)
    outcomes = together([partial(buy, sale, each) for each in (ALICE, BOB)])
    charged = sum(sale.company.charged.values())
    sale.out.say("the result", f"1 seat, promised to {sum(outcomes)} buyer(s), {charged} charged")
    return sum(outcomes), charged


def _come(sale: Sale, buyer: str) -> None:
    if buyer == BOB:  # Bob starts once Alice is paying
        sale.alice_pays.wait()


def _pay(sale: Sale, buyer: str) -> None:
    sale.out.say(buyer, "pays ...")
    begun = time.monotonic()
    sale.alice_pays.set()  # lets Bob start
    sale.company.charge(buyer, SLOW if buyer == ALICE else FAST)
    sale.out.say(buyer, f"is charged, after {time.monotonic() - begun:.2f} s")


def naive_buy(sale: Sale, buyer: str) -> bool:
    """Lock the seat with an expiring key, pay, and record the sale without rechecking the lock."""
    _come(sale, buyer)
    while not sale.kv.try_cas(f"{sale.seat}/lock", buyer, expect_absent=True, ttl=HOLD_S):
        time.sleep(TRY_AGAIN_S)
    sale.out.say(buyer, f"locks the seat with a key, for {HOLD_S:g} s")
    if sale.kv.get(f"{sale.seat}/sold") is not None:
        sale.out.say(buyer, "the seat is taken")
        return False
    _pay(sale, buyer)
    sale.kv.put(f"{sale.seat}/sold", buyer)
    sale.out.say(buyer, "records the seat as bought")
    return True


def store_buy(sale: Sale, buyer: str) -> bool:
    """Reserve the seat, pay, and confirm the reservation.

    If the reservation has expired before it is confirmed, refund the payment.
    """
    _come(sale, buyer)
    seats = Reservations(sale.kv, sale.seat, 1)
    while not seats.hold(buyer, HOLD_S):
        time.sleep(TRY_AGAIN_S)
    sale.out.say(buyer, f"holds the seat, for {HOLD_S:g} s")
    _pay(sale, buyer)
    if seats.confirm(buyer):
        sale.out.say(buyer, "confirms the reservation, and gets the seat")
        return True
    sale.company.refund(buyer)
    sale.out.say(buyer, "cannot confirm the expired reservation, and gets a refund")
    return False


def locked_buy(kv: Client, company: CardCompany, number: int) -> None:
    """Pay while holding one lock for all seats of the flight.

    This is safe because the client renews the lock, but it makes buyers wait for each other.
    """
    with kv.lock("flight", wait=10.0):
        company.charge(f"locked-{number}", SLOW)
        kv.put(f"naive/flight/{number}", b"sold")


def held_buy(kv: Client, company: CardCompany, number: int) -> None:
    """Pay while holding a reservation for one seat."""
    seats = Reservations(kv, "store/flight", BUYERS)
    order = f"held-{number}"
    is_held = seats.hold(order, 5.0)
    company.charge(order, SLOW)
    if not (is_held and seats.confirm(order)):
        raise AssertionError("a reservation failed although there was a seat for every buyer")


def _together(out: Output, what: str, buy: Callable[[int], None]) -> float:
    begun = time.monotonic()
    together([partial(buy, number) for number in range(BUYERS)])
    took = time.monotonic() - begun
    out.say(what, f"all {BUYERS} have their seats after {took:.2f} s")
    return took


DRILL = Drill("hold-over-slow-call", QUESTION, run)
