"""Enumerates the orders of a scenario, beginning with the orders that have few switches."""

import sys
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from itertools import count, islice
from typing import NamedTuple, get_args
from unittest import SkipTest

from kvraft_client._backends import runtime
from kvraft_client.testing.races.errors import EndlessRun, RaceFound, SearchError
from kvraft_client.testing.races.expiries import RETENTION_S
from kvraft_client.testing.races.faults import ANY_EXPIRY, UNREPORTED, FaultName
from kvraft_client.testing.races.orders import NOT_REPEATABLE, Choice, Kind, Loan, Order, Replay
from kvraft_client.testing.races.reduction import Reduction
from kvraft_client.testing.races.report import cause_text, listing
from kvraft_client.testing.races.run import Run
from kvraft_client.testing.races.scenario import Race, play
from kvraft_client.testing.races.steps import Rules

FIRST_RUNS = 100
"""Number of orders with few switches that precede the reduction. They find most races through
state outside the store, which the reduction cannot see.
"""
_FAULTS = get_args(FaultName)


@dataclass(frozen=True, slots=True)
class Search:
    """The result of a search that has found no failure. `str()` describes it in one line.

    Attributes:
        runs: The number of orders that were run.
        is_complete: Whether these covered all orders of the steps. False if `max_switches` or
            `max_runs` has excluded an order, with `reduce`, and after a replay.
        faults: The number of runs with each requested fault. A stall needs a lock or a lease.
        is_complete_for_store: Whether the search was complete if the functions share only the
            store. True after a complete search, and after a search with `reduce` that has printed
            no notice.
        unexpired_ttls: The TTLs, in seconds, of the unrenewed keys and leases that expired in no
            run. The search proves nothing about their expiry.
        complete_up_to: The `max_switches` of a search that has run all orders within that bound,
            and otherwise None.
    """

    runs: int
    is_complete: bool
    faults: Mapping[str, int]
    is_complete_for_store: bool = False
    unexpired_ttls: tuple[float, ...] = ()
    complete_up_to: int | None = None

    def __str__(self) -> str:
        faults = ", ".join(f"{runs} with {name}" for name, runs in self.faults.items())
        extent = "complete" if self.is_complete else "incomplete"
        if self.is_complete_for_store and not self.is_complete:
            extent = "complete if the functions share only the store"
        elif (bound := self.complete_up_to) is not None and not self.is_complete:
            extent = f"complete up to {bound} switch{'es' * (bound != 1)}"
        orders = f"{self.runs} order{'s' * (self.runs != 1)}"
        result = f"no failure in {orders}{faults and f' ({faults})'}; the search was {extent}"
        return "; ".join([result, *self._omissions()])

    def _omissions(self) -> Iterator[str]:
        for name, runs in self.faults.items():
            if not runs:
                yield f"the fault {name} was never injected"
        if ttls := self.unexpired_ttls:
            span = f"{ttls[0]:.10g}" + f" to {ttls[-1]:.10g}" * (len(ttls) > 1)
            text = f"TTLs of {span} s were used, but never expired"
            if ttls[0] >= RETENTION_S:
                yield f"{text}: a day or more counts as a retention period"
            else:
                yield text if "expire" in self.faults else f'{text}: pass faults=["expire"]'


def find_races(
    scenario: Callable[[Race], object],
    *,
    faults: Collection[FaultName] = (),
    reduce: bool = False,
    max_switches: int | None = None,
    max_runs: int = 2_000,
    replay: str | None = None,
    timeout: float | None = 20.0,
) -> Search:
    """Run a scenario once for every order of its functions' steps.

    The steps are a function's start, each call to the store, the code after a call, the end of a
    sleep, and each expiry during a sleep or a wait. If your program uses TTLs, pass
    `faults=["expire"]`. Each run has an empty in-memory store, to which every client of the process
    is redirected.

    Args:
        scenario: A function that takes a `Race`. It sets up the store, calls `race.run` with the
            concurrent functions, and asserts that the outcome is right.
        faults: Also inject one fault per run, at each step in turn: `"lost_response"`,
            `"lost_request"`, `"late_request"`, `"unavailable"`, `"expire"`, `"stall"` or `"crash"`.
        reduce: After the first 100 orders, skip the orders that differ only in the sequence of
            independent calls. This can miss a race through state outside the store.
        max_switches: Run only the orders that interrupt functions at most this many times. By
            default, all orders are run. It cannot be combined with `reduce`.
        max_runs: The number of runs after which an unfinished search raises `SearchError`. If only
            orders that separate a call from its neighboring code or that have further expiries are
            left, the search prints a notice instead, and returns an incomplete result.
        replay: Run only this order, which a failure has printed.
        timeout: Seconds of real time after which a function that neither returns nor calls the
            store counts as hanging. Pass None in a debugger.

    Returns:
        The number of runs, and whether the search was complete.

    Raises:
        RaceFound: An assertion failed, a function or a task raised an exception, or a task never
            ended.
        SearchError: The scenario hangs, behaves differently in a replay, uses an unsupported call,
            or has more than `max_runs` orders.
        ValueError: An argument is invalid.
    """
    __tracebackhide__ = True
    _check_arguments(faults, max_switches, max_runs, timeout)
    if reduce and max_switches is not None:
        raise ValueError("reduce=True cannot be combined with max_switches: pass only one of them")

    def explore(rules: Rules, suppressed: frozenset[str]) -> Search:
        __tracebackhide__ = True
        runner = _Runner(scenario, rules, timeout, dict.fromkeys(faults, 0), suppressed)
        if replay is not None:
            return _replay(runner, replay)
        if reduce:
            return runner.result(is_complete_for_store=_search_reduced(runner, max_runs))
        frontier = _Frontier(max_switches)
        is_done = _search_all(runner, frontier, max_runs)
        is_complete = is_done and not frontier.is_cut
        result = runner.result(is_complete=is_complete, is_complete_for_store=is_complete)
        return replace(result, complete_up_to=max_switches if is_done else None)

    def search(rules: Rules) -> Search:
        """Explore without the `ProtectionLost` that functions do not catch, and then with it."""
        __tracebackhide__ = True
        names: frozenset[str] = frozenset()
        while True:
            try:
                result = explore(rules._replace(unreported=names), names)
            except _UncaughtLoss as found:
                names |= found.names
            else:
                return _combined(result, explore(rules, names)) if names else result

    # The wider definition of polling comes second, because it makes a finite loop yield too, and
    # so removes orders from a search with `max_switches`.
    with suppress(EndlessRun):
        return search(Rules(faults, polls_by_line=False))
    return search(Rules(faults, polls_by_line=True))


def _replay(runner: _Runner, text: str) -> Search:
    __tracebackhide__ = True
    words = text.split()
    names = {each.removeprefix(UNREPORTED) for each in words if each.startswith(UNREPORTED)}
    runner.rules = runner.rules._replace(fault_names=_FAULTS, unreported=frozenset(names))
    runner.check(Replay(" ".join(each for each in words if not each.startswith(UNREPORTED))))
    return runner.result(needs_fault=False)


def _combined(first: Search, second: Search) -> Search:
    return replace(
        first,
        runs=first.runs + second.runs,
        faults={name: runs + second.faults[name] for name, runs in first.faults.items()},
        is_complete=first.is_complete and second.is_complete,
        is_complete_for_store=first.is_complete_for_store and second.is_complete_for_store,
        complete_up_to=None if second.complete_up_to is None else first.complete_up_to,
    )


def _check_arguments(
    faults: Collection[str], max_switches: int | None, max_runs: int, timeout: float | None
) -> None:
    if runtime.simulation.get() is not None:
        raise SearchError("a scenario cannot call find_races()")
    if not isinstance(faults, Collection) or not set(faults).issubset(_FAULTS):
        raise ValueError(f"faults must be a list of names from {list(_FAULTS)}, not {faults!r}")
    if max_switches is not None and max_switches < 0:
        raise ValueError(f"max_switches must be at least 0, not {max_switches}")
    if max_runs < 1:
        raise ValueError(f"max_runs must be at least 1, not {max_runs}")
    if timeout is not None and timeout <= 0:
        raise ValueError(f"timeout must be positive or None, not {timeout}")


class _UncaughtLoss(Exception):  # noqa: N818 - it only restarts a search
    """Functions have done their work but have no result, so assertions could miss that work."""

    def __init__(self, names: set[str]) -> None:
        self.names = names


@dataclass(slots=True)
class _Runner:
    """Runs the orders of one search, and counts them."""

    scenario: Callable[[Race], object]
    rules: Rules
    timeout: float | None
    injected: dict[str, int]
    suppressed: frozenset[str]
    """The functions that are also explored without `ProtectionLost`."""
    runs: int = 0
    has_calls: bool = False
    awaits_threads: bool = True
    used_ttls: set[float] = field(default_factory=set)
    expired_ttls: set[float] = field(default_factory=set)
    start_ns: int = field(default_factory=time.time_ns)
    """The time of day at which every run starts."""

    def execute(self, order: Order) -> Run:
        run = Run(order, self.rules, self.timeout)
        run.scheduler.awaits_threads = self.awaits_threads
        play(self.scenario, run, self.start_ns)
        self.awaits_threads = run.scheduler.awaits_threads
        return run

    def check(self, order: Order) -> None:
        __tracebackhide__ = True
        run = self.execute(order)
        self.runs += 1
        if (error := run.scheduler.error) is not None:
            raise _verdict(error, run, self.runs, self.execute)
        if not isinstance(order, Replay) and not run.unprotected <= self.suppressed:
            raise _UncaughtLoss(run.unprotected)
        self.has_calls |= run.has_calls
        self.used_ttls |= run.steps.store.used_ttls
        self.expired_ttls |= run.steps.store.expired_ttls
        if (fault := run.steps.fault) is not None:
            self.injected[fault] = self.injected.get(fault, 0) + 1

    def result(
        self,
        *,
        is_complete: bool = False,
        is_complete_for_store: bool = False,
        needs_fault: bool = True,
    ) -> Search:
        if not self.has_calls:
            raise SearchError(
                "nothing was explored: pass functions that call the store to race.run()"
            )
        if needs_fault and self.injected and not any(self.injected.values()):
            raise SearchError(
                "no fault could be injected: a stall needs a function whose client holds a lock or "
                "a lease, a lost or late request needs a write, and an expiry needs a call while "
                "an unrenewed key or lease has a TTL of less than a day"
            )
        unexpired = tuple(sorted(self.used_ttls - self.expired_ttls))
        return Search(self.runs, is_complete, self.injected, is_complete_for_store, unexpired)


class _Branch(NamedTuple):
    """An order that has not run yet. Its first four fields are its rank."""

    splits_turns: bool
    cost: int
    """The switches, plus one for a fault."""
    has_fault: bool
    number: int
    kind: Kind
    choices: list[Choice]
    at: int
    word: str

    @property
    def switches(self) -> int:
        return self.cost - self.has_fault


class _Frontier:
    """Yields every order within a bound once. The caller must run each order, because the later
    orders branch off from its choices.
    """

    def __init__(self, max_switches: int | None, *, without: tuple[str, ...] = ()) -> None:
        self.max_switches, self._numbers = max_switches, count()
        self._without = without
        """The beginnings of the words to leave out."""
        self.branches: list[_Branch] = []
        self._loans: set[Loan | None] = {None}
        self._dormant: dict[Loan | None, list[_Branch]] = {}
        """The stalls with a client of the setup that no run has seen the function use yet."""
        self.is_cut = False
        """Whether the bound or `without` has excluded an order."""

    def __iter__(self) -> Iterator[Order]:
        parent, order = _Branch(False, 0, False, 0, Kind.TURN, [], 0, ""), Order()
        while True:
            yield order
            self._branch_off(parent, order)
            if not self.branches:
                return
            parent = self.branches[0]
            choices, at = parent.choices, parent.at
            order = Order([*choices[:at], choices[at]._replace(taken=parent.word)])

    def _branch_off(self, parent: _Branch, order: Order) -> None:
        if self.branches:
            heappop(self.branches)
        self._loans |= order.loans
        for loan in order.loans:
            for branch in self._dormant.pop(loan, ()):
                heappush(self.branches, branch)
        for at in range(len(order.prefix), len(order.choices)):
            for word, option in order.choices[at].options.items():
                kind, switches = max(parent.kind, option.kind), parent.switches + option.switches
                if word == order.choices[at].taken or self._is_needless(kind, switches):
                    continue
                is_beyond = self.max_switches is not None and switches > self.max_switches
                if is_beyond or word.startswith(self._without):
                    self.is_cut = True
                    continue
                has_fault = parent.has_fault or bool(option.fault)
                rank = kind > Kind.TURN, switches + has_fault, has_fault, next(self._numbers)
                branch = _Branch(*rank, kind, order.choices, at, word)
                if option.loan in self._loans:
                    heappush(self.branches, branch)
                else:
                    self._dormant.setdefault(option.loan, []).append(branch)

    def _is_needless(self, kind: Kind, switches: int) -> bool:
        """Return whether another order has the same outcome. That order may have more switches, so
        it replaces neither an order within a bound nor the first orders of a search.
        """
        is_replaced = kind is Kind.COMMUTED and self.max_switches is None and switches > 1
        return is_replaced or kind is Kind.DUPLICATE


def _search_all(runner: _Runner, frontier: _Frontier, max_runs: int) -> bool:
    """Run the orders of a frontier, and return whether `max_runs` has sufficed."""
    __tracebackhide__ = True
    max_switches = frontier.max_switches
    for order in frontier:
        if runner.runs < max_runs:
            runner.check(order)
            continue
        if left := [each.switches for each in frontier.branches if not each.splits_turns]:
            bound = f"pass max_switches={min(left) - 1}, " if min(left) > 1 else ""
            raise _too_many(max_runs, f"pass reduce=True{_instead(max_switches)}, {bound}")
        untried = "order of the code between them"
        if "expire" in runner.injected:
            untried += " or every expiry"
        advice = f"pass reduce=True{_instead(max_switches)}"
        _print_notice(f"max_runs={max_runs}", untried, advice)
        return False
    return True


def _print_notice(runs: str, untried: str, advice: str) -> None:
    print(  # noqa: T201 - a warning would fail a test under `-W error`
        f"kvraft: the race finder has stopped after {runs} runs without a failure. It has tried "
        f"every order of the calls, but not every {untried}, so the search is incomplete: "
        f"{advice}, or raise max_runs",
        file=sys.stderr,
    )


def _instead(max_switches: int | None) -> str:
    return "" if max_switches is None else " instead of the bound"


def _search_reduced(runner: _Runner, max_runs: int) -> bool:
    """Run the first orders, and then the orders of the reduction unless no order is left. Return
    whether the search has tried every expiry too.
    """
    __tracebackhide__ = True
    frontier = _Frontier(None, without=(ANY_EXPIRY,))
    first = iter(frontier)
    for order in islice(first, min(FIRST_RUNS, max_runs)):
        runner.check(order)
    has_more = next(first, None) is not None
    if not has_more and not frontier.is_cut:
        return True
    advice = "replace reduce=True with max_switches=1 or more, which a function that polls needs"
    reduction = Reduction()
    is_done = _run_reduced(runner, reduction.orders(), max_runs)
    if has_more and not is_done:
        raise _too_many(runner.runs, f"{advice}, ")
    if is_done and "expire" in runner.injected:
        is_done = _run_reduced(runner, reduction.expiry_orders(), max_runs)
    if not is_done:
        _print_notice(str(runner.runs), "expiry", advice)
    return is_done


def _run_reduced(runner: _Runner, orders: Iterator[Order], max_runs: int) -> bool:
    """Run orders of the reduction, and return whether all of them have run to their end."""
    __tracebackhide__ = True
    for order in orders:
        if runner.runs == max_runs:
            return False
        try:
            runner.check(order)
        except EndlessRun:  # The reduction does not make a polling function yield.
            return False
    return True


def _verdict(
    error: BaseException, run: Run, number: int, execute: Callable[[Order], Run]
) -> BaseException:
    """Return the exception that reports a failed run."""
    if isinstance(error, SearchError):
        return type(error)(_report(str(error), run))
    if not run.order.choices or _ends_the_test(error):  # Without a choice, the setup has failed.
        return error
    verdict: Exception
    if isinstance(run.order, Replay) or _is_repeatable(run, execute):
        verdict = RaceFound(_report(f"run {number} fails: {cause_text(error)}", run))
        verdict.replay = run.replay
    else:
        text = f"the failure does not depend only on the order of calls. {NOT_REPEATABLE}"
        verdict = SearchError(_report(text, run))
    verdict.__cause__ = error
    return verdict


def _ends_the_test(error: BaseException) -> bool:
    """Return whether an exception is addressed to the test runner."""
    pytest = sys.modules.get("pytest")
    outcomes = (pytest.skip, pytest.xfail, pytest.exit) if pytest else ()
    kinds = (SkipTest, KeyboardInterrupt, *(each.Exception for each in outcomes))
    return isinstance(error, kinds)


def _is_repeatable(failed: Run, execute: Callable[[Order], Run]) -> bool:
    """Return whether a failed order fails again, while the first order still passes."""
    if failed.order.prefix and execute(Order()).scheduler.error is not None:
        return False
    again = execute(Order(failed.order.choices))
    return type(again.scheduler.error) is type(failed.scheduler.error)


def _too_many(runs: int, advice: str) -> SearchError:
    return SearchError(
        f"the search is incomplete after {runs} runs without a failure: {advice}make the scenario "
        "smaller, or raise max_runs"
    )


def _report(headline: str, run: Run) -> str:
    if not run.steps.listing:
        return headline
    if names := " and ".join(sorted(run.steps.unreported)):
        headline += (
            f"\nThis run suppresses the ProtectionLost of {names}, which arrives only after the "
            "block's work. Fence the block's writes, or catch that error if the program handles it."
        )
    if isinstance(run.order, Replay):
        return f"{headline}\n\n{listing(run.steps.listing)}"
    advice = f'To run only this order, pass replay="{run.replay}" to find_races.'
    return f"{headline}\n\n{listing(run.steps.listing)}\n\n{advice}"
