"""Drill: all responses are dropped for a second, and every caller retries.

Naive callers retry immediately, and each retry creates another order. The kvraft client uses one
deadline for the whole call, and the store recognizes a retry by its request ID.
"""

import time
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from threading import Event

from kvraft_chaos.drills.environment import Environment, plain_calls, together
from kvraft_chaos.drills.output import Drill, Output
from kvraft_chaos.machine import wait_until
from kvraft_client import Client, actions

QUESTION = (
    "20 callers each place one order. No response arrives for a second, so they retry. "
    "How many orders does the store get?"
)
CALLERS = 20
OUTAGE_S = 1.0
"""Duration of the outage. Like many real outages, it is shorter than the kvraft client's timeout
for a single attempt.
"""
NAIVE_TIMEOUT_S = 0.1
"""Timeout of each attempt of a naive caller. It is deliberately too short."""
NAIVE_TRIES = 100
"""Maximum number of attempts of a naive caller. Without a limit, the retries might never stop on a
slow machine.
"""
SENT_SECONDS = 3.0
"""Timeout for waiting until every caller has sent its first request."""

Caller = Callable[[int, Event], None]
"""A function that waits for the start event and then places one order."""


def run(out: Output, environment: Environment) -> None:
    """Let 20 callers each place an order during an outage.

    The callers first use naive retries, and then the kvraft client.
    """
    with environment.client() as kv:
        out.act(f"the naive program: {CALLERS} callers, {NAIVE_TIMEOUT_S:g} s timeout, no backoff")
        naive_sent, naive_orders = naive_storm(out, environment, kv)
        out.act(f"the kvraft client: {CALLERS} callers, each with one deadline and request ID")
        store_sent, store_orders = store_storm(out, environment, kv)

    out.figure("orders wanted", naive=CALLERS, store=CALLERS)
    out.figure("requests sent", naive=naive_sent, store=store_sent)
    out.figure("orders in the store", naive=naive_orders, store=store_orders)
    out.check_naive(naive_sent >= 3 * CALLERS, "retries multiply the load during the outage")
    out.check_naive(naive_orders > CALLERS, "unwanted orders are placed")
    out.check_store(store_orders == CALLERS, "every order is placed once")
    out.check_store(store_sent <= 3 * CALLERS, "backoff and a retry budget limit the retries")
    out.close(
        "Use one deadline for the whole call, and send the same request ID with each retry.",
        "Client(endpoints, timeout=5.0), and for a process that may die: idempotency_key=",
    )


def naive_storm(out: Output, environment: Environment, kv: Client) -> tuple[int, int]:
    """Place the orders without request IDs, and return the numbers of
    requests and stored orders.
    """
    kv.put("naive/orders", "0")
    sent = [0] * CALLERS
    with plain_calls(environment.cluster.endpoint(environment.leader())) as calls:

        def caller(number: int, outage: Event) -> None:
            outage.wait()
            for sent[number] in range(1, NAIVE_TRIES + 1):
                if calls.add("naive/orders", 1, NAIVE_TIMEOUT_S):
                    break

        _through_an_outage(out, environment, caller)
    return _report_orders(out, kv, "naive/orders", sum(sent))


def store_storm(out: Output, environment: Environment, kv: Client) -> tuple[int, int]:
    """Place the orders with the kvraft client, and return the numbers of
    requests and stored orders.
    """
    kv.put("store/orders", "0")
    before = kv.metrics().attempts

    def caller(_number: int, outage: Event) -> None:
        outage.wait()
        kv.update("store/orders", actions.add(1))

    _through_an_outage(out, environment, caller, lambda: _sent(kv, before) >= CALLERS)
    replayed = kv.metrics().replayed
    out.say("the client", f"{replayed} retries got the stored response of the first attempt")
    return _report_orders(out, kv, "store/orders", _sent(kv, before))


def _sent(kv: Client, before: int) -> int:
    return kv.metrics().attempts - before


def _through_an_outage(
    out: Output,
    environment: Environment,
    caller: Caller,
    all_sent: Callable[[], bool] | None = None,
) -> None:
    """Run the callers during an outage that drops all responses.

    If the callback `all_sent` is given, the outage is delayed until the callback reports that all
    requests have been sent. Without this delay, the kvraft client could find the nodes unreachable
    and send no requests at all.
    """
    outage = Event()

    def lose() -> None:
        with (
            environment.slow_commits() if all_sent else nullcontext(environment.leader()) as leader
        ):
            if all_sent:
                outage.set()
                wait_until(all_sent, SENT_SECONDS, "all callers have sent their requests")
            with environment.replies_lost(leader):
                out.say("the network", "starts dropping all responses")
                outage.set()
                time.sleep(OUTAGE_S)
        out.say("the network", "works again")

    actors: list[Callable[[], None]] = [partial(caller, each, outage) for each in range(CALLERS)]
    together([lose, *actors])


def _report_orders(out: Output, kv: Client, key: str, sent: int) -> tuple[int, int]:
    entry = kv.get(key)
    orders = 0 if entry is None else int(entry.value)
    out.say("the callers", f"are done, after {sent} requests")
    out.say("the store", f"{orders} orders; {CALLERS} were wanted")
    return sent, orders


DRILL = Drill("retry-storm", QUESTION, run)
