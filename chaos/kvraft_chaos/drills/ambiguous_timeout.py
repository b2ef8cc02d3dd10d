"""Drill: the response to a payment is lost, and the caller retries or asks for the outcome.

A blind retry charges the account again. The kvraft client retries with the same request ID, and
gets the stored response. If the call still times out, `Client.outcome` gives the final outcome.
"""

import time
from collections.abc import Callable
from functools import partial
from threading import Event

from kvraft_chaos.drills.environment import Environment, plain_calls, together
from kvraft_chaos.drills.output import Drill, Output
from kvraft_client import (
    Applied,
    Client,
    Identity,
    NeverApplied,
    OutcomeUnknown,
    Unavailable,
    actions,
)
from kvraft_client._results.outcomes import Fate

QUESTION = "A payment of 30 timed out. Was the account charged? Should it be sent again?"
OPENING, PRICE = 100, 30
NAIVE_TIMEOUT_S = 0.4
TIMEOUT_S = 0.7
"""Timeout of the payments whose outcome is queried afterwards. It is shorter than a leader
election, so that a payment times out before a retry can succeed at a new leader.
"""
ARRIVAL_S = 0.05
"""Time that a payment request needs to reach the leader. The write is not yet committed by then."""
OUTAGE_S = 0.8
"""Duration of the outage in which requests arrive but responses are dropped."""


def run(out: Output, environment: Environment) -> None:
    """Compare blind retries, retries with a request ID, and asking the store for the outcome."""
    with environment.client() as kv:
        out.act("the naive program: retry when no response arrives")
        naive = naive_payment(out, environment, kv)
        out.act("the kvraft client: retry with the same request ID")
        store = store_payment(out, environment, kv)
        out.act("two timeouts that look the same: a lost response, and an isolated leader")
        fates = _ask(out, environment, kv)

    out.figure("charges for one payment", naive=naive, store=store)
    out.figure("balance after one payment", naive=_after(naive), store=_after(store))
    out.figure("answer lost: outcome()", store=type(fates[0]).__name__)
    out.figure("leader cut off: outcome()", store=type(fates[1]).__name__)
    out.check_naive(naive > 1, "the account is charged more than once")
    out.check_store(store == 1, "the account is charged once, despite the retries")
    out.check_store(
        isinstance(fates[0], Applied), "the payment with the lost response is reported as applied"
    )
    out.check_store(
        isinstance(fates[1], NeverApplied), "the payment to the isolated leader is never applied"
    )
    out.close(
        "A timeout leaves the outcome unknown: retry with the same request ID, or ask the store.",
        "except OutcomeUnknown as unknown: kv.outcome(unknown.identity)",
    )


def naive_payment(out: Output, environment: Environment, kv: Client) -> int:
    """Retry without a request ID until a response arrives, and return the number of charges."""
    kv.put("naive/account", str(OPENING))
    with plain_calls(environment.cluster.endpoint(environment.leader())) as calls:

        def pay(go: Event) -> None:
            go.wait()
            out.say("the shop", f"charges {PRICE} ...")
            while not calls.add("naive/account", -PRICE, NAIVE_TIMEOUT_S):
                out.say("the shop", "gets no response, and retries")
            out.say("the shop", "OK: paid")

        _lose_the_answer(out, environment, pay)
    return _charges(out, kv, "naive/account")


def store_payment(out: Output, environment: Environment, kv: Client) -> int:
    """Pay with the kvraft client while responses are dropped, and return the number of charges."""
    kv.put("store/account", str(OPENING))
    before = kv.metrics()

    def pay(go: Event) -> None:
        go.wait()
        out.say("the shop", f"charges {PRICE} ...")
        kv.update("store/account", actions.add(-PRICE))
        now = kv.metrics()
        sent, replayed = now.attempts - before.attempts, now.replayed - before.replayed
        out.say("the shop", f"OK: sent {sent} times; stored responses used: {replayed}")

    _lose_the_answer(out, environment, pay)
    return _charges(out, kv, "store/account")


def _lose_the_answer(out: Output, environment: Environment, pay: Callable[[Event], None]) -> None:
    """Start a payment, and drop responses once its request has reached the leader."""
    go = Event()

    def lose() -> None:
        with environment.slow_commits() as leader:
            go.set()
            time.sleep(ARRIVAL_S)
            with environment.replies_lost(leader):
                out.say("the network", "starts dropping all responses")
                time.sleep(OUTAGE_S)
        out.say("the network", "works again")

    actors: list[Callable[[], None]] = [partial(pay, go), lose]
    together(actors)


def _ask(out: Output, environment: Environment, kv: Client) -> list[Fate]:
    """Make two payments time out, and ask the store whether each was applied.

    The first payment's response is dropped. The second payment goes to an isolated leader.
    """
    identities: list[Identity] = []

    def pay(go: Event) -> None:
        go.wait()
        out.say("the shop", f"charges {PRICE} ...")
        try:
            kv.update("asked/account", actions.add(-PRICE), timeout=TIMEOUT_S)
        except OutcomeUnknown as unknown:
            out.say("the shop", "times out with OutcomeUnknown, which has the request ID")
            if unknown.identity is None:
                raise AssertionError("a session's request has an identity") from unknown
            identities.append(unknown.identity)
        else:
            raise Unavailable("the response arrived before the outage: this machine is too busy")

    kv.put("asked/account", str(OPENING))
    _lose_the_answer(out, environment, pay)
    fates = [_settle(out, kv, identities.pop())]

    kv.put("asked/account", str(OPENING))
    leader, at_once = environment.leader(), Event()
    at_once.set()
    with environment.isolated(leader):
        out.say("the network", f"cuts {leader}, the leader, off from the other nodes")
        pay(at_once)
        out.say("the cluster", f"{environment.elected_without(leader)[0]} is now the leader")
    return [*fates, _settle(out, kv, identities.pop())]


def _settle(out: Output, kv: Client, identity: Identity) -> Fate:
    fate = kv.outcome(identity)
    out.say("outcome()", f"{type(fate).__name__}: {fate.__doc__}")
    _charges(out, kv, "asked/account")
    return fate


def _charges(out: Output, kv: Client, key: str) -> int:
    entry = kv.get(key)
    balance = OPENING if entry is None else int(entry.value)
    out.say("the account", f"{balance} of {OPENING} is left")
    return (OPENING - balance) // PRICE


def _after(charges: int) -> int:
    return OPENING - charges * PRICE


DRILL = Drill("ambiguous-timeout", QUESTION, run)
