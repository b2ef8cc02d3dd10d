"""One run of a scenario, which decides whose call the store executes next."""

import inspect
import warnings
from asyncio import Handle
from collections.abc import Callable, Collection, Mapping
from contextvars import copy_context
from functools import cached_property, partial
from math import inf
from types import AsyncGeneratorType, FunctionType, GeneratorType, MethodType
from typing import Any, TypeGuard

from kvraft.v1 import kv_pb2, lease_pb2, lock_pb2
from kvraft_client._arguments.misuse import MisleadingUse
from kvraft_client._policy.retry import Effect
from kvraft_client._wire import rpc
from kvraft_client.errors import InvalidRequest, KvraftError
from kvraft_client.testing.races import faults
from kvraft_client.testing.races.channels import Link
from kvraft_client.testing.races.errors import RunOver, SearchError
from kvraft_client.testing.races.loop import Loop
from kvraft_client.testing.races.orders import Order
from kvraft_client.testing.races.report import Step, brief, name_of, request_text, response_text
from kvraft_client.testing.races.scheduler import Actor, Fiber, Scheduler
from kvraft_client.testing.races.store import Call, Store

DELAY_MAX_S = 1.001
"""The longest time for which a call is held back while another function sleeps. A longer delay
would be a fault, because the caller's timeouts would expire.
"""
TURNS_MAX = 1_000
"""Number of calls and sleeps after which a run counts as endless."""
IDLE_MAX_S = 600.0
"""Simulated time after which functions that all wait without a timeout count as hanging."""
_PLUMBING = (rpc.STATUS, rpc.OPEN_SESSION, rpc.CLOSE_SESSION, rpc.CONFIRM, rpc.LOGIN)
"""The calls that the client makes for its own purposes, and whose order cannot matter."""


class Racer(Actor):
    """One of the functions that were passed to `Race.run`."""

    def __init__(self, run: "Run", name: str, function: Callable[[], Any]) -> None:
        super().__init__(run.scheduler, name, seed=len(run.order.choices))
        self.function, self.context = function, copy_context()
        self.has_started = self.has_ended = False
        self.result: Any = None
        self.error: KvraftError | None = None
        self.calls: dict[Call, Link] = {}
        self.last_turn = 0
        self.is_polling = False
        """Whether the function's last call has had the same result twice before."""

    @property
    def held(self) -> list[Call]:
        """The calls that wait for their turn."""
        return [] if self.has_crashed else [each for each in self.calls if each.is_held]


def _note_lease(link: Link, response: Any) -> None:
    """Remember a lock or a lease of the setup, for a function that uses the same client."""
    match response:
        case lock_pb2.AcquireResponse():
            link.leases.add(response.granted.lease_id)
        case lease_pb2.GrantResponse() if response.ttl_ms / 1_000 < faults.STALL_MAX_S:
            link.leases.add(response.lease_id)


class Run:
    """Executes a scenario in one order, with at most one of the faults `fault_names`."""

    def __init__(self, order: Order, fault_names: Collection[str], timeout_s: float | None) -> None:
        self.order, self._fault_names = order, fault_names
        self.scheduler = Scheduler(timeout_s)
        self._store = Store(self.scheduler)
        self.steps: list[Step] = []
        self.fault: faults.FaultName | None = None
        self.has_calls = False
        self._racers: list[Racer] = []
        self._last: Racer | None = None
        self._turns = 0

    # -- On the fibers

    @cached_property
    def loop(self) -> Loop:
        """The event loop of all async functions."""
        loop = Loop(self.scheduler, "an async function")
        loop.set_exception_handler(self._task_failed)
        return loop

    def _task_failed(self, _loop: object, context: dict[str, Any]) -> None:
        if (error := context.get("exception")) and not self._is_excused(error):
            self.scheduler.fail(error)

    def _is_excused(self, error: BaseException) -> TypeGuard[KvraftError]:
        """Return whether the run's fault explains an exception."""
        is_of_store = isinstance(error, KvraftError) and not isinstance(error, InvalidRequest)
        return self.fault is not None and is_of_store

    def race(self, scenario: Actor, functions: Mapping[str, Callable[[], Any]]) -> list[Racer]:
        """Wait until the test's thread has run the functions."""
        self._racers = racers = [Racer(self, *each) for each in functions.items()]
        scenario.wait(lambda: not self._racers, None)
        return racers

    def submit(self, call: Call, link: Link) -> None:
        """Hold a call until its turn, or send it at once if its order is not explored."""
        racer, method = call.actor, call.method
        is_upkeep = call.is_background and (
            method is rpc.KEEP_ALIVE or method.effect is Effect.READ
        )
        if not isinstance(racer, Racer) or is_upkeep or method in _PLUMBING:
            call.on_response = partial(_note_lease, link)
            self._store.send(call)
        elif getattr(call.request, "consistency", None) == kv_pb2.CONSISTENCY_SERIALIZABLE:
            raise self.scheduler.refuse(
                f"{racer.name} makes a serializable read at {call.line}, but the race finder does "
                "not explore stale results: use a linearizable read"
            )
        elif racer in self._racers:
            call.is_held = self.has_calls = True
            racer.calls[call] = link
        elif not racer.has_crashed:
            self._store.send(call)

    def _main(self, racer: Racer) -> None:
        __tracebackhide__ = True
        try:
            result = racer.function()
            if inspect.isawaitable(result):
                result = self.loop.finish(racer, result)
        except Exception as error:
            self._note(racer, f"raises {type(error).__name__}")
            if not self._is_excused(error):
                raise
            racer.error = error
        else:
            if isinstance(result, GeneratorType | AsyncGeneratorType | FunctionType | MethodType):
                kind = type(result).__name__
                raise SearchError(f"{racer.name} returned a {kind}, whose code has not run")
            racer.result = result
            if result is not None:
                self._note(racer, f"returns {brief(result)}")
        racer.has_ended = True

    def _note(self, racer: Actor, text: str) -> None:
        if not self.scheduler.is_over and self.scheduler.error is None:
            self.steps.append(Step(racer.name, text))

    # -- On the test's thread

    def execute(self, scenario: Callable[[], object]) -> None:
        """Run the scenario. Afterwards, `scheduler.error` is its failure."""
        scheduler = self.scheduler
        try:
            fiber = Fiber(Actor(scheduler, "the scenario"), scenario, copy_context())
            scheduler.settle()
            while fiber.is_alive():
                self._proceed(fiber)
                scheduler.settle()
            self.order.end()
        except (SearchError, RunOver) as error:
            scheduler.fail(error)
        finally:
            warnings.simplefilter("ignore", MisleadingUse)
            scheduler.close()

    def _proceed(self, scenario: Fiber) -> None:
        """Give one function a turn, end the race, or let time pass until either is possible."""
        scheduler, racers = self.scheduler, self._racers
        until = scheduler.now + IDLE_MAX_S
        while not (ready := [each for each in racers if self._is_ready(each)]):
            if racers and all(each.has_ended for each in racers):
                self._racers = []
                return
            if not racers and scenario.actor.wake_at < inf:
                scheduler.advance()
                return
            if not scheduler.advance(until):
                names = " and ".join(each.name for each in racers if not each.has_ended)
                raise SearchError(
                    f"{names or f'the scenario, at {scenario.line},'} would wait forever: no "
                    "function can continue. Look for a lock that is never released, or for a "
                    "watch or a task that is never woken"
                )
            if self._racers is not racers or not scenario.is_alive():
                return
        self._take_turn(self._choose(ready))

    def _is_ready(self, racer: Racer) -> bool:
        if racer.held or not racer.has_started:
            return True
        return not racer.has_crashed and racer.wake_at < self._horizon()

    def _horizon(self) -> float:
        """Return the time by which a held call must get its turn."""
        sent = (call.sent_at for each in self._racers for call in each.held)
        return min(sent, default=inf) + DELAY_MAX_S

    def _choose(self, ready: list[Racer]) -> Racer:
        """Choose a function. Leaving a function that could continue costs a switch. A function
        that sleeps or polls yields to the one that has waited longest, so that its loop can end.
        """
        usual = self._last if self._last in ready else None
        if usual is not None and (usual.is_polling or not usual.held):
            usual = min(ready, key=lambda each: each.last_turn)
        by_name = {each.name: each for each in sorted(ready, key=lambda each: each.last_turn)}
        options = {name: int(usual not in (None, each)) for name, each in by_name.items()}
        return by_name[self.order.choose(f"{' or '.join(options)} can continue", options)]

    def _take_turn(self, racer: Racer) -> None:
        """Start or wake a function if necessary, and execute its next call."""
        scheduler = self.scheduler
        scheduler.note_progress()
        self._turns += 1
        if self._turns > TURNS_MAX:
            raise SearchError(
                f"{racer.name} or its task has not returned after {TURNS_MAX} calls and sleeps: "
                "give its loop an end. If it waits for a TTL, time.sleep() does not advance the "
                "simulated time, but race.sleep() and asyncio.sleep() do"
            )
        self._last, racer.last_turn = racer, self._turns
        if not racer.has_started:
            racer.has_started = True
            Fiber(racer, partial(self._main, racer), racer.context)
            scheduler.settle()
        elif not racer.held:
            self._wake(racer)
        if racer.held:
            self._choose_call(racer)

    def _choose_call(self, racer: Racer) -> None:
        """Execute one of a function's calls. A sleep or a timeout of the same function can end
        before the call (`#wait`), or before its response (`#slow`).
        """
        held = racer.held
        calls = {f"#{at + 1}" if at else "": each for at, each in enumerate(held)}
        delays: dict[str, Call | None] = {}
        if racer.wake_at < self._horizon():
            delays["#wait"] = None
            for word, call in calls.items():
                if call.served is None and not call.is_background:
                    delays[f"{word}#slow"] = call
        described = " and ".join(f"{name_of(each.method)} at {each.line}" for each in held)
        situation = f"{racer.name} calls {described}"
        word = self.order.choose(situation, {each: int(bool(each)) for each in (*calls, *delays)})
        if word in calls:
            self._execute(racer, calls[word], situation)
            return
        if slow := delays[word]:
            self._apply(racer, slow)
        self._wake(racer)

    def _wake(self, racer: Racer) -> None:
        scheduler, wake_at, held = self.scheduler, racer.wake_at, racer.held
        if wake_at < inf:
            delayed = f", while its {name_of(held[0].method)} is delayed" if held else ""
            self._note(racer, f"waits for up to {wake_at - scheduler.now:.3f} s{delayed}")
        while racer.wake_at <= wake_at < inf and racer.held == held:
            if not scheduler.advance(self._horizon()):
                return

    def _execute(self, racer: Racer, call: Call, situation: str) -> None:
        if call.served is not None:
            self._note(racer, f"resumes with the response to its {name_of(call.method)}")
            call.release()
            return
        words = [""]
        if self._fault_names and self.fault is None and call.method is not rpc.WATCH:
            has_leases = bool(self._leases_of(racer))
            words += faults.possible(self._fault_names, call.method.effect, has_leases=has_leases)
        injection = faults.INJECTIONS.get(self.order.choose(situation, dict.fromkeys(words, 0)))
        if injection is None or injection.is_applied:
            self._apply(racer, call)
        if injection is None:
            call.release()
        else:
            self._inject(racer, call, injection)

    def _apply(self, racer: Racer, call: Call) -> None:
        step = Step(racer.name, request_text(call.method, call.request), call.line, "no response")
        self.steps.append(step)
        before = self._store.leases()
        self._store.send(call)
        self.scheduler.settle()
        racer.calls[call].leases.update(
            lease_id
            for lease_id, ttl_s in self._store.leases().items()
            if lease_id not in before and (ttl_s < faults.STALL_MAX_S or call.method is rpc.ACQUIRE)
        )
        if call.inbox:
            step.result = response_text(call.inbox[0]) or "ok"
        racer.is_polling = self.steps.count(step) > 2

        def note_later(response: Any) -> None:
            if response is not None and (text := response_text(response)):
                self._note(racer, f"{step.text} -> {text}")

        call.on_response = note_later

    def _leases_of(self, racer: Racer) -> dict[int, float]:
        own = {each for link in racer.calls.values() for each in link.leases}
        return {each: ttl_s for each, ttl_s in self._store.leases().items() if each in own}

    def _inject(self, racer: Racer, call: Call, injection: faults.Injection) -> None:
        self.fault = name = injection.name
        warnings.simplefilter("ignore", MisleadingUse)  # The client warns of each lost lock.
        if name in {"lost_request", "lost_response"}:
            if not injection.is_applied:
                text = request_text(call.method, call.request)
                self.steps.append(Step(racer.name, text, call.line, "not applied"))
            lost = "response" if injection.is_applied else "request"
            self._note(racer, f"FAULT: the {lost} is lost")
            call.abort(faults.no_response())
            return
        leases = self._leases_of(racer)
        stall_s = max(leases.values(), default=0.0)
        what = "crashes" if name == "crash" else f"stalls for {stall_s:g} s"
        when = "it gets the response" if injection.is_applied else f"its {name_of(call.method)}"
        effect = ", and its locks and leases expire" if leases else ""
        self._note(racer, f"FAULT: {what} before {when}{effect}")
        for link in set(racer.calls.values()):
            link.stalled_s += stall_s
        if name == "crash":
            racer.has_crashed = racer.has_ended = True
            for timer in racer.timers:
                if isinstance(timer, Handle):
                    timer.cancel()
        call.sent_at = inf  # The stall can also outlast the sleeps of other functions.
        self._last = None
        self._store.expire(leases)
