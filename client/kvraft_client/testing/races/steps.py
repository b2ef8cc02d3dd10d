"""The steps of a race, and the choices between them.

A *step* is a function's start, a call, the code that follows a response or the end of a sleep, an
expiry, or the arrival of a late request. Any other step can run between two steps.

A *turn* is the usual sequence of one function's steps: it starts or wakes, the store executes its
call, and its code runs until the next call. A replay names the function of each turn, and has a
further word only where a turn deviates. The code after a response or a sleep waits at a `Gate`,
which opens at once unless the order pauses the function there.
"""

import warnings
from asyncio import Handle
from collections import Counter
from collections.abc import Callable, Collection
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, NamedTuple

from kvraft_client._arguments.misuse import MisleadingUse
from kvraft_client._policy.failures import Effect
from kvraft_client._wire import rpc
from kvraft_client.errors import KvraftError
from kvraft_client.testing.races import expiries, faults
from kvraft_client.testing.races.channels import Link
from kvraft_client.testing.races.errors import EndlessRun, SearchError
from kvraft_client.testing.races.footprints import EVERYTHING, Footprints, of_function
from kvraft_client.testing.races.idleness import Idleness
from kvraft_client.testing.races.orders import Kind, Option, Order, Point
from kvraft_client.testing.races.report import Step, name_of, request_text, response_text
from kvraft_client.testing.races.scheduler import Actor, Fiber, Scheduler
from kvraft_client.testing.races.store import Call, Store

DELAY_MAX_S = 1.001
"""The longest time for which a step is held back while time passes. A longer delay would be a
fault, because the caller's timeouts would expire.
"""
TURNS_MAX = 1_000
"""Number of calls and sleeps after which a run counts as endless."""
WORKER_TURNS_MAX = 20_000
"""The same for background workers, which keep polling while the other functions sleep."""
KEPT_TURNS = 50
"""Number of turns after which the TTL keys of a crashed function expire at the latest, so that a
loop that polls them ends.
"""
IDLE_MAX_S = 600.0
"""Simulated time after which functions that all wait without a timeout count as hanging."""
EXPIRY_LAG_S = 0.05
"""The longest time between a lease's deadline and its expiry."""
PAUSE = "#pause"
EXPIRY, LATE = "#expiry", "#late"
"""The words of the turns that belong to no function."""


class Rules(NamedTuple):
    """The settings that all runs of a search share."""

    fault_names: Collection[str]
    polls_by_line: bool
    """Whether a function polls if one line keeps getting the same result for different requests."""
    unreported: frozenset[str] = frozenset()
    """The functions whose blocks end normally instead of raising `ProtectionLost`."""


@dataclass(eq=False, slots=True)
class Gate:
    """A function's code that is ready to run."""

    after: str
    """The event that the code follows."""
    proceed: Callable[[], object]
    ready_at: float
    is_new: bool = True
    """Whether the order has yet to decide if the code runs at once."""
    covered: Collection[str] = ()
    """The words of the faults that an earlier choice has offered with the same effect."""
    is_start: bool = False
    follows_read: bool = False
    follows_only_a_call: bool = False
    """Whether the step before the gate has changed nothing but the store."""


class Racer(Actor):
    """One of the functions that were passed to `Race.run`."""

    def __init__(self, steps: Steps, name: str, main: Callable[[Racer], None]) -> None:
        super().__init__(steps.scheduler, name, seed=steps.order.seed())
        self._steps, self.main, self.context = steps, main, copy_context()
        self.has_started = self.has_ended = False
        self.reports_losses = name not in steps.unreported
        self.result: Any = None
        self.error: KvraftError | None = None
        self.fiber: Fiber | None = None
        self.is_stopped = False
        """Whether the function is a worker whose race has ended."""
        self.calls: dict[Call, Link] = {}
        """The latest call, and the earlier calls that are held or open."""
        self.links: set[Link] = set()
        """The clients with which the function has made calls."""
        self.leases: set[int] = set()
        """The leases that the function's calls have created."""
        self.gates: list[Gate] = []
        self.last_turn = 0
        self.is_polling = False
        """Whether the function's last call has had the same result twice before."""

    @property
    def held(self) -> list[Call]:
        """The calls that wait for their turn."""
        return [] if self.has_crashed else [each for each in self.calls if each.is_held]

    @property
    def pending(self) -> list[Call | Gate]:
        """The steps that wait for their turn."""
        return [*self.held, *self.gates]

    def hold(self, call: Call, link: Link) -> None:
        """Add a call that waits for its turn."""
        self.calls = {it: each for it, each in self.calls.items() if it.is_held or it.is_open}
        self.calls[call] = link
        self.links.add(link)
        if link.has_setup_leases:
            steps = self._steps
            steps.order.loans.add((steps.races, self.name, list(steps.links).index(link) + 1))

    def launch(self) -> None:
        """Start the function's thread."""
        self.fiber = Fiber(self, partial(self.main, self), self.context)

    def stop(self) -> None:
        """Cancel a worker after its race. The store serves the calls of its cleanup at once."""
        self.is_stopped = True
        for call in self.held:
            if call.served is None:
                self._steps.store.send(call)
            call.release()
        while self.gates:
            self.gates.pop(0).proceed()
        if self.fiber is not None:
            self.fiber.cancel()

    def resume(self, after: str, proceed: Callable[[], object]) -> None:
        if self.has_crashed:
            return
        if self in self._steps.racers:
            self.gates.append(Gate(after, proceed, self.scheduler.now))
        else:
            proceed()


Pause = tuple[Racer, bool]
"""A function that pauses, and whether nothing but its call has run since the last code."""


class Steps:
    """Takes the steps of one run as its order chooses them, with at most one fault. The methods run
    on the test's thread, except for `note` and `gate_response`.
    """

    def __init__(self, scheduler: Scheduler, order: Order, rules: Rules) -> None:
        self.scheduler, self.order = scheduler, order
        self._fault_names, self._polls_by_line, self.unreported = rules
        self.store, self.footprints = Store(scheduler), Footprints()
        self.racers: list[Racer] = []
        self.races = 0
        """The number of calls of `race.run` so far."""
        self.listing: list[Step] = []
        self.links: dict[Link, None] = {}
        self.fault: faults.FaultName | None = None
        self._last: Racer | None = None
        self._paused: Pause | None = None
        """The pause that has ended the last turn."""
        self._turns = self._worker_turns = self._points = self._responses = 0
        self._results = Counter[object]()
        """How often each function has had each result, to recognize a function that polls."""
        self._idleness: Idleness | None = None
        """None in a race without workers."""
        self._late: tuple[Racer, Call, Link] | None = None
        self._renewed: set[int] = set()
        """The leases that have outlived their deadline since the last turn of a function."""
        self._kept: tuple[float, frozenset[int]] = (inf, frozenset())
        """The turn in which the remaining TTL keys of a crashed function expire, and their IDs."""

    def note(self, name: str, text: str) -> None:
        """Add an event to the listing."""
        if not self.scheduler.is_over and self.scheduler.error is None:
            self.listing.append(Step(name, text))

    # -- Races

    def begin_race(self, racers: list[Racer]) -> None:
        """Let the following turns belong to these functions."""
        self.racers, self.races, self._idleness = racers, self.races + 1, None
        if workers := [each for each in racers if each.is_worker]:
            self._idleness = Idleness(self.store, workers)
            self._idleness.observe(self.scheduler.now, after_function=True)

    def has_only_idle_workers(self) -> bool:
        """Return whether a race with workers is over."""
        if self._idleness is None or not self.racers or self._late is not None:
            return False
        others = (each for each in self.racers if not each.is_worker)
        is_done = all(each.has_ended and not self._is_ready(each) for each in others)
        return is_done and self._idleness.is_idle()

    def observe_workers(self, *, after_function: bool = False) -> None:
        """Note the effects of a turn, or of the time that has passed without one."""
        if self._idleness is not None:
            self._idleness.observe(self.scheduler.now, after_function=after_function)

    # -- Time

    def settle(self) -> None:
        """Run all code that the order does not hold back."""
        self.scheduler.settle()
        self._pass_gates()

    def advance(self, until: float = inf) -> bool:
        """Move the clock to the next timer. Return False if no timer is due by `until`."""
        if not self.scheduler.advance(until):
            return False
        self._pass_gates()
        return True

    def horizon(self) -> float:
        """Return the time by which a pending step must get its turn."""
        ready = (step.ready_at for each in self.racers for step in each.pending)
        return min(ready, default=inf) + DELAY_MAX_S

    def patience_s(self) -> float:
        """Return the time after which waiting functions count as hanging."""
        return IDLE_MAX_S + faults.STALL_MAX_S * bool(self._kept[1])

    def next_expiry(self) -> tuple[float, int] | None:
        """Return the time and the lease of an expiry that can be the next step."""
        racers = self.racers
        is_waited_for = any(each.has_started and not each.has_ended for each in racers)
        is_observable = self._late or any(each.pending or not each.has_started for each in racers)
        if not is_waited_for or not is_observable:
            return None
        limit = min(self.horizon(), *(each.wake_at for each in racers if not each.has_crashed))
        limit = self.scheduler.now + IDLE_MAX_S if limit == inf else limit
        due = ((each.deadline, lease_id) for lease_id, each in self.store.leases().items())
        return min((it for it in due if it[0] < limit and it[1] not in self._renewed), default=None)

    # -- Turns

    def options(self) -> dict[str, Option]:
        """Return the turns that can be next. Leaving a function that could continue costs a switch.
        A function that sleeps or polls yields to the one that has waited longest, so that its loop
        can end.
        """
        return self._options_after(self._paused)

    def _options_after(self, pause: Pause | None) -> dict[str, Option]:
        ready = sorted(filter(self._is_ready, self.racers), key=lambda each: each.last_turn)
        if self._idleness is not None:
            ready = self._without_needless_polls(ready, self._idleness)
        usual = self._last if self._last in ready else None
        if usual is not None and (usual.is_polling or not usual.pending):
            usual = ready[0]
        options = {
            it.name: Option(usual not in (None, it), self._kind_of(it, pause)) for it in ready
        }
        if self._late is not None:
            options[LATE] = Option()
        if options and self.next_expiry():
            options[EXPIRY] = Option(1, Kind.STEP)
        return options

    def _without_needless_polls(self, ready: list[Racer], idleness: Idleness) -> list[Racer]:
        """Keep the polls of workers from multiplying the orders. A function is not woken long
        before its time, and idle workers do not delay its start any further.
        """
        soon = min((each.wake_at for each in ready), default=inf) + DELAY_MAX_S
        ready = [it for it in ready if it.pending or not it.has_started or it.wake_at < soon]
        if not all(each.has_started for each in ready) and idleness.is_idle():
            return [each for each in ready if not each.is_worker]
        return ready

    def _is_ready(self, racer: Racer) -> bool:
        if racer.pending or not racer.has_started:
            return True
        return not racer.has_crashed and racer.wake_at < self.horizon()

    def _kind_of(self, racer: Racer, pause: Pause | None) -> Kind:
        """Classify a function's turn that follows a pause. Code commutes with the call of another
        function, so an order that runs the code before that call has the same outcome. A stall or a
        crash before the code does not commute, because it ends leases.
        """
        if pause is None:
            return Kind.TURN
        paused, is_after_call = pause
        if racer is paused:
            is_alone = len(racer.pending) == 1 and racer.wake_at >= self.horizon()
            return Kind.DUPLICATE if is_alone else Kind.TURN
        is_code = not racer.has_started or (racer.gates and not racer.held)
        commutes = is_after_call and is_code and not self._may_end_leases(racer)
        return Kind.COMMUTED if commutes else Kind.TURN

    def take_turn(self, options: dict[str, Option]) -> None:
        """Choose and take one of the turns that `options()` has returned."""
        self.order.before_turn(self)
        word = self.order.choose(Point.TURN, "", f"{' or '.join(options)} can continue", options)
        self.scheduler.note_progress()
        self.footprints.begin(word)
        self._turns, self._points, self._paused = self._turns + 1, 0, None
        racer = next((each for each in self.racers if each.name == word), None)
        is_worker = racer is not None and racer.is_worker
        self._worker_turns += is_worker
        if self._worker_turns > WORKER_TURNS_MAX:
            names = " and ".join(
                it.name for it in self.racers if not (it.is_worker or it.has_ended)
            )
            why = (
                f"{names} has not ended: look for a wait that nothing ends, or shorten its sleeps"
                if names
                else "is not idle: it keeps writing new keys, or sleeps too long"
            )
            raise SearchError(f"{word} has made {WORKER_TURNS_MAX} calls and sleeps, and {why}")
        if self._turns - self._worker_turns > TURNS_MAX:
            raise EndlessRun(
                f"{word} or its task has not returned after {TURNS_MAX} calls and sleeps: "
                "give its loop an end, or pass it in background=. If it waits for a TTL or a "
                "deadline, time.sleep() does not advance the simulated time, but race.sleep() and "
                "asyncio.sleep() do"
            )
        if racer is not None:
            self._continue(racer)
        elif word == EXPIRY:
            self._await_expiry()
        else:
            self._deliver_late()
        if self._turns >= self._kept[0]:
            leases, self._kept = self._kept[1], (inf, frozenset())
            self.note("", "the TTL keys of the crashed function expire")
            self.footprints.add(EVERYTHING)
            self._end_leases(leases & self.store.leases().keys())
        self.observe_workers(after_function=racer is not None and not is_worker)
        self.order.after_turn(self)

    def _await_expiry(self) -> None:
        deadline, lease_id = self.next_expiry() or (0.0, 0)
        keys, before = self.store.keys_text(lease_id), self.scheduler.now
        self._last = None
        while lease_id in self.store.leases():
            if not self.advance(min(deadline + EXPIRY_LAG_S, self.horizon())):
                self._renewed.add(lease_id)
                break
        effect = "" if lease_id in self._renewed else f", and {keys} expires"
        self.note("", f"{self.scheduler.now - before:.3f} s pass{effect}")

    def _deliver_late(self) -> None:
        if self._late is not None:
            (racer, call, link), self._late = self._late, None
            self.footprints.add(of_function(racer.name))
            self._apply(racer, call, link, "late: ")
            call.cancel()
            self.settle()

    def _continue(self, racer: Racer) -> None:
        """Start or wake a function if necessary, and take its next step."""
        self._last, racer.last_turn = racer, self._turns
        self._renewed.clear()
        if racer.pending:
            self._choose_step(racer)
            return
        point = Point.WOKEN if racer.has_started else Point.STARTED
        if racer.has_started:
            self._wake(racer)
        else:
            racer.has_started = True
            if any(each.has_setup_leases for each in self.links):  # It may stall with those leases.
                racer.gates.append(
                    Gate("its launch", racer.launch, self.scheduler.now, is_start=True)
                )
            else:
                racer.launch()
            self.settle()
        if racer.held and not racer.gates and not self._pauses(point, racer, None):
            self._choose_step(racer)

    def _choose_step(self, racer: Racer) -> None:
        """Take one of a function's pending steps. A sleep or a timeout of the same function can end
        before a call (`#wait`), or before its response (`#slow`).
        """
        steps = {f"#{at + 1}" if at else "": each for at, each in enumerate(racer.pending)}
        delays: dict[str, Call | None] = {}
        if racer.wake_at < self.horizon():
            delays["#wait"] = None
            for word, step in steps.items():
                if isinstance(step, Call) and step.served is None and not step.is_background:
                    delays[f"{word}#slow"] = step
        calls = " and ".join(f"{name_of(each.method)} at {each.line}" for each in racer.held)
        situation = f"{racer.name} calls {calls}" if calls else f"{racer.name} resumes"
        options = {each: Option(bool(each)) for each in (*steps, *delays)}
        word = self.order.choose(Point.STEP, racer.name, situation, options)
        match steps.get(word):
            case Gate() as gate:
                self._resume(racer, gate)
            case Call(served=None) as call:
                self._execute(racer, call, situation)
            case Call() as call:
                self.note(racer.name, f"resumes with the response to its {name_of(call.method)}")
                call.release()
            case None:
                if slow := delays[word]:
                    self._apply(racer, slow, racer.calls[slow])
                self._wake(racer)
                return
        self.settle()
        if not any(each.ready_at == inf for each in racer.gates):
            racer.notice_stall()

    def _wake(self, racer: Racer) -> None:
        wake_at, held, pending = racer.wake_at, racer.held, racer.pending
        if wake_at < inf:
            delayed = f", while its {name_of(held[0].method)} is delayed" if held else ""
            self.note(racer.name, f"waits for up to {wake_at - self.scheduler.now:.3f} s{delayed}")
        while racer.wake_at <= wake_at < inf and racer.pending == pending:
            if racer.has_crashed or not self.advance(self.horizon()):
                return

    # -- Calls

    def _execute(self, racer: Racer, call: Call, situation: str) -> None:
        options = {"": Option()}
        injections = self._offer_call_faults(racer, call, options)
        word = self.order.choose(Point.CALL, racer.name, situation, options)
        injection, responses = injections.get(word), self._responses
        if injection is not None:
            self.fault = injection.name  # Gates that the call opens must offer no second fault.
        if injection is not None and injection.name == "expire":
            self._expire_keys(injection)
            if word.startswith(faults.ANY_EXPIRY) and responses != self._responses:
                self._last = None  # A function that the expiry has woken can act before the call.
                return
            injection, responses = None, self._responses
        if injection is None or injection.is_applied:
            self._apply(racer, call, racer.calls[call])
        if injection is not None and injection.name in {"stall", "crash"}:
            when = "it gets the response" if injection.is_applied else f"its {name_of(call.method)}"
            self._stop(racer, call, injection, f"before {when}")
            return
        if injection is not None:
            self._fail_call(racer, call, injection)
        if not racer.has_crashed:
            call.is_held, call.is_gated = False, True
            gate = Gate(f"its {name_of(call.method)}", call.release, self.scheduler.now)
            gate.covered = injections.keys() & {"!stall", "!crash"}
            gate.follows_read = call.method.effect is Effect.READ
            gate.follows_only_a_call = responses == self._responses
            racer.gates.append(gate)

    def _apply(self, racer: Racer, call: Call, link: Link, remark: str = "") -> None:
        text = remark + request_text(call.method, call.request)
        self.listing.append(step := Step(racer.name, text, call.line, "no response"))
        before = self.store.leases()
        self.store.send(call)
        self.scheduler.settle()
        link.leases.update(
            lease_id
            for lease_id, each in self.store.leases().items()
            if lease_id not in before
            and (each.ttl_s < faults.STALL_MAX_S or call.method is rpc.ACQUIRE)
        )
        racer.leases |= self.store.leases().keys() - before.keys()
        self.footprints.add_call(call, link)
        if call.inbox:
            step.result = response_text(call.inbox[0]) or "ok"
        outcome = racer.name, call.line, "" if self._polls_by_line else text, step.result
        self._results[outcome] += 1
        racer.is_polling = self._results[outcome] > 2
        call.on_response = partial(self._on_later_response, racer, call, text)
        self._pass_gates()

    def _on_later_response(self, racer: Racer, call: Call, text: str, response: Any) -> None:
        self.footprints.add_grant(call, response)
        if response is not None and (result := response_text(response)):
            self.note(racer.name, f"{text} -> {result}")
            self.gate_response(call)

    def gate_response(self, call: Call) -> None:
        """Make the code that waits for a response a step of its own."""
        self._responses += 1
        self.footprints.add(of_function((call.reader or call.actor).name))
        if call.reader and not (call.is_background or call.is_held or call.is_gated):
            call.is_gated = True
            call.reader.resume(f"the news of its {name_of(call.method)}", call.release)

    # -- Pauses

    def _pass_gates(self) -> None:
        """Decide about each new gate, and run the code behind the gates that open."""
        while new := [(it, gate) for it in self.racers for gate in it.gates if gate.is_new]:
            opened = [each for each in new if self._opens(*each)]
            for racer, gate in opened:
                if not racer.has_crashed:
                    self._paused = None
                    racer.gates.remove(gate)
                    gate.proceed()
            self.scheduler.settle()

    def _opens(self, racer: Racer, gate: Gate) -> bool:
        # `_end_leases` may already have decided this gate, for a fault at an earlier gate.
        if racer.has_crashed or not gate.is_new:
            return False
        gate.is_new = False
        self.footprints.add(of_function(racer.name))
        return not self._pauses(Point.GATE, racer, gate)

    def _resume(self, racer: Racer, gate: Gate) -> None:
        if not self._pauses(Point.RESUME, racer, gate):
            self.note(racer.name, f"resumes after {gate.after}")
            racer.gates.remove(gate)
            gate.proceed()

    def _pauses(self, point: Point, racer: Racer, gate: Gate | None) -> bool:
        """Return whether a function stops before a gate or a call, for a pause or a fault. The
        words carry the point's number in the turn, because a replay omits the other points.
        """
        self._points += 1
        options = {"": Option()}
        injections = {} if gate is None else self._offer_faults(point, racer, gate, options)
        # Code that closes a stream reaches the store, and so does not commute with a call.
        has_streams = any(call.is_open for each in self.racers for call in each.calls)
        pause = racer, gate is not None and gate.follows_only_a_call and not has_streams
        if point is not Point.RESUME:
            kind = min(each.kind for each in self._options_after(pause).values())
            if gate is not None and gate.is_start:
                kind = Kind.DUPLICATE
            options[f"{PAUSE}@{self._points}"] = Option(1, max(Kind.STEP, kind))
        where = "before its call" if gate is None else f"after {gate.after}"
        word = self.order.choose(point, racer.name, f"{racer.name} is {where}", options)
        if gate is not None and options[word].fault:
            self._stop(racer, gate, injections[options[word].fault], where)
        elif word:
            self.note(racer.name, f"is interrupted {where}")
            self._paused = pause if self._paused is None else None
            self._last = None if racer is self._last else self._last
        return bool(word)

    # -- Faults

    def _offer_call_faults(
        self, racer: Racer, call: Call, options: dict[str, Option]
    ) -> dict[str, faults.Injection]:
        """Add the faults that can fall at a call to the options, and return them."""
        if not self._may_fail():
            return {}
        found, may_expire = {}, "expire" in self._fault_names
        if call.method is not rpc.WATCH:
            named = expiries.of_named_keys(self.store, self.links, call) if may_expire else []
            found = faults.before_call(call.method.effect, self._holdings(racer.links), named)
        offered = set[faults.Injection]()
        for word, each in found.items():
            if each.name == "expire" and each in offered:  # The call names two keys of a group.
                options[word] = Option(0, Kind.DUPLICATE, word)
            elif each.name in self._fault_names:
                options[word] = Option(0, Kind.STEP if each.is_variant else Kind.TURN, word)
            offered.add(each)
        is_awaited = any(it.reader for it in self.store.streams if it.is_open)
        for at, leases in enumerate(expiries.before_any_call(self.store) if may_expire else (), 1):
            word = f"{faults.ANY_EXPIRY}{at}"
            found[word] = faults.Injection("expire", leases)
            is_duplicate = found[word] in offered and not is_awaited
            options[word] = Option(0, Kind.DUPLICATE if is_duplicate else Kind.STEP, word)
        return found

    def _offer_faults(
        self, point: Point, racer: Racer, gate: Gate, options: dict[str, Option]
    ) -> dict[str, faults.Injection]:
        """Add the faults that can fall before a gate to the options, and return them."""
        if not self._may_fail():
            return {}
        own, suffix = racer.links, f"@{self._points}"
        found = faults.before_code(self._holdings(own), follows_read=gate.follows_read)
        for word, each in found.items():
            is_covered = gate.is_start or (point is Point.GATE and word in gate.covered)
            if each.name in self._fault_names:
                options[word + suffix] = Option(
                    0, Kind.DUPLICATE if is_covered else Kind.STEP, word
                )
        for number, link in enumerate(self.links, 1):
            if link.has_setup_leases and link not in own and "stall" in self._fault_names:
                stalls = faults.of_borrowed_client(self._holdings({*own, link}), number)
                found |= stalls
                loan = self.races, racer.name, number
                options |= {word + suffix: Option(0, Kind.STEP, word, loan) for word in stalls}
        return found

    def _may_fail(self) -> bool:
        return bool(self._fault_names) and self.fault is None

    def _may_end_leases(self, racer: Racer) -> bool:
        """Return whether a stall or a crash of a function could now end a lease."""
        if not self._may_fail() or {"stall", "crash"}.isdisjoint(self._fault_names):
            return False
        holdings = self._holdings({*racer.links, *(it for it in self.links if it.has_setup_leases)})
        return bool(holdings.own or holdings.of_setup)

    def depend_on_leases(self, name: str) -> None:
        """Add all that a stall of a function can end to the footprint of the current turn."""
        racer = next(each for each in self.racers if each.name == name)
        self.footprints.add_leased(racer.links)

    def _holdings(self, links: Collection[Link]) -> faults.Holdings:
        leases = self.store.leases()
        own = frozenset(each for link in links for each in link.leases if each in leases)
        of_setup = frozenset(each for link in links for each in link.setup_keys if each in leases)
        held, now = {it: leases[it] for it in own | of_setup}, self.scheduler.now
        left_s = {it: min(each.ttl_s, each.deadline - now) for it, each in held.items()}
        ending_within = {
            ttl_s: frozenset(it for it in held if left_s[it] <= ttl_s)
            for ttl_s in {each.ttl_s for each in held.values()}
        }
        ttl_keys = frozenset(it for it in own if leases[it].is_of_key)
        return faults.Holdings(own, ttl_keys, of_setup, ending_within)

    def _begin_fault(self, name: str, injection: faults.Injection, text: str) -> None:
        self.fault = injection.name
        warnings.simplefilter("ignore", MisleadingUse)  # The client warns of each lost lock.
        self.note(name, f"FAULT: {text}")

    def _expire_keys(self, injection: faults.Injection) -> None:
        leases = sorted(injection.leases or ())
        keys = " and ".join(map(self.store.keys_text, leases))
        self._begin_fault("", injection, f"{keys} expire{'s' * (len(leases) == 1)}")
        self.footprints.add_leased(
            it for it in self.links if leases[0] in it.leases | it.setup_keys
        )
        self.footprints.add_deleted(key for each in leases for key in self.store.keys(each))
        if not all(self.store.leases()[each].is_of_key for each in leases):
            self.footprints.add(EVERYTHING)  # Any key or lock can join a granted lease.
        self._end_leases(leases)

    def _fail_call(self, racer: Racer, call: Call, injection: faults.Injection) -> None:
        if not injection.is_applied:
            text = request_text(call.method, call.request)
            self.listing.append(Step(racer.name, text, call.line, "not applied"))
        if injection.name == "late_request":
            self._late = racer, call.copy(), racer.calls[call]
        self._begin_fault(racer.name, injection, _LOSSES[injection.name])
        call.fail(faults.error_of(injection.name))

    def _stop(self, racer: Racer, step: Call | Gate, fault: faults.Injection, when: str) -> None:
        """Stall or crash a function before one of its steps."""
        links = racer.links | {each for each in self.links if each.leases & (fault.leases or set())}
        holdings = self._holdings(racer.links)
        leases = holdings.own if fault.leases is None else fault.leases
        ttls_s = (self.store.leases()[each].ttl_s for each in leases)
        stall_s = fault.stall_s or max(ttls_s, default=0.0)
        what = "crashes" if fault.name == "crash" else f"stalls for {stall_s:g} s"
        effect = ", and its locks and leases expire" if leases else ""
        if fault.stall_s:
            effect = ", and its shorter locks and leases expire"
        elif kept := holdings.own - leases:
            effect += ", but its TTL keys remain"
            self._kept = self._turns + KEPT_TURNS, kept
        if not fault.is_noticed:
            effect += " unnoticed"
            racer.stopped_clocks = {each: each.now() for each in links}
        self._begin_fault(racer.name, fault, f"{what} {when}{effect}")
        for link in links:
            link.stalled_s += stall_s
        if fault.name == "crash":
            racer.has_crashed = racer.has_ended = True
            racer.gates.clear()
            for timer in racer.timers:
                if isinstance(timer, Handle):
                    timer.cancel()
        step.ready_at = inf  # The stall can also outlast the sleeps of other functions.
        self._last = None
        self.depend_on_leases(racer.name)
        self._end_leases(leases)

    def _end_leases(self, lease_ids: Collection[int]) -> None:
        self.store.expire(sorted(lease_ids))
        self._pass_gates()


_LOSSES = {
    "lost_response": "the response is lost",
    "lost_request": "the request is lost",
    "late_request": "the request is delayed until its caller has given up",
    "unavailable": "the store is unavailable",
}
