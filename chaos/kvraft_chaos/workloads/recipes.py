"""A workload that tests the client library's seat booking, quota and work queue recipes."""

from collections.abc import Iterator, Sequence
from itertools import count
from random import Random

from kvraft_chaos.checkers.recipes import check_queue, check_quota, check_seats
from kvraft_chaos.checkers.verdict import Finding
from kvraft_chaos.history.events import Event
from kvraft_chaos.workloads.script import Call, Script, Workload

SEATS_PREFIX, QUOTA, QUEUE = "seats", "quota", "queue"
SEATS = 2
"""Number of seats per show. There are more clients than seats, so some guests are rejected."""
GUESTS = 10
"""Number of seat bookings that each client attempts for one show before it moves to the next show.
A fault can prevent a client from cancelling a booking, so a single show would eventually sell out.
"""
REGIONS = ("eu", "us", "ap")
TOTAL = 2_000
MOST = 7
"""Maximum amount of quota that one call spends."""
SPENDS = 2
"""Number of requests that spend quota after each seat booking."""
ERRANDS_SHARE = 0.3
"""Probability that a client uses the work queue after a seat booking. It is low because queue
operations take ten times as long as other calls.
"""
QUEUE_KEYS = ("red", "green")
ENDINGS = 40
"""Maximum number of attempts to drain the work queue at the end of a run. Several may be needed,
because another worker's lock may have to expire first.
"""
ENDING_MS = 100


class Recipe(Workload):
    """Tests the client library's seat booking, quota and work queue recipes as applications use
    them.
    """

    name = "recipe"
    sentence = "seats, quota and work queue: sums never change, every effect happens once"

    def setup(self) -> Script:
        yield Call("quota_open", QUOTA, {"region": REGIONS[0], "total": TOTAL})

    def script(self, number: int, rng: Random) -> Script:
        names = (f"{number}-{each}" for each in count())
        for visits in count():
            show = f"{SEATS_PREFIX}/{visits // GUESTS}"
            if visits % GUESTS == 0:
                yield Call("seats_open", show, {"seats": SEATS})
            yield from _visit(show, next(names), rng)
            for _ in range(SPENDS):
                yield _spend(next(names), rng)
            if rng.random() < ERRANDS_SHARE:
                yield from _errands(number, names, rng)

    def finals(self) -> Script:
        for _ in range(ENDINGS):
            yield Call("queue_work", QUEUE, {"worker": "last"})
            left = yield Call("list", f"{QUEUE}/")
            if left.ok and not left.result["entries"]:
                break
            yield Call("pause", None, {"ms": ENDING_MS})
        for prefix in (SEATS_PREFIX, QUOTA, QUEUE, f"{QUEUE}-done"):
            yield Call("log", f"{prefix}/")

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [
            check_seats(events, SEATS_PREFIX, SEATS),
            check_quota(events, QUOTA, TOTAL),
            check_queue(events, QUEUE),
        ]


def _visit(show: str, guest: str, rng: Random) -> Script:
    """Book a seat for a guest, then cancel the booking. Stop if a call does not succeed."""
    for _ in range(rng.randint(1, 2)):  # sometimes book twice, to test idempotency
        answer = yield Call("seats_take", show, {"guest": guest})
        if not answer.ok:
            return
    if answer.result["seated"]:
        yield Call("seats_give_back", show, {"guest": guest})


def _spend(request: str, rng: Random) -> Call:
    region = rng.choice(REGIONS)
    if rng.random() < 0.1:  # return quota to the pool only rarely, so regions keep some
        return Call("quota_give_back", QUOTA, {"region": region, "amount": 1})
    amount = rng.randint(1, MOST)
    return Call("quota_spend", QUOTA, {"region": region, "amount": amount, "request": request})


def _errands(number: int, names: Iterator[str], rng: Random) -> Script:
    for _ in range(rng.randint(1, 3)):
        yield Call("queue_add", QUEUE, {"of": rng.choice(QUEUE_KEYS), "item": next(names)})
    yield Call("queue_work", QUEUE, {"worker": f"{number}"})
