"""Enumerates the orders of a scenario, beginning with the orders that have few switches."""

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import count
from typing import get_args

from kvraft_client._backends import runtime
from kvraft_client.testing.races.errors import RaceFound, SearchError
from kvraft_client.testing.races.faults import INJECTIONS, FaultName
from kvraft_client.testing.races.orders import NOT_REPEATABLE, Choice, Order, Replay
from kvraft_client.testing.races.report import cause_text, listing
from kvraft_client.testing.races.run import Run
from kvraft_client.testing.races.scenario import Race, play

_FAULTS = get_args(FaultName)


@dataclass(frozen=True, slots=True)
class Search:
    """The result of a search that has found no failure. `str()` describes it in one line.

    Attributes:
        runs: The number of orders that were run.
        is_complete: Whether these were all orders. False if `max_switches` has excluded an order,
            and after a replay.
        faults: The number of runs with each requested fault. A stall needs a lock or a lease.
    """

    runs: int
    is_complete: bool
    faults: Mapping[str, int]

    def __str__(self) -> str:
        faults = ", ".join(f"{runs} with {name}" for name, runs in self.faults.items())
        extent = "complete" if self.is_complete else "incomplete, as max_switches or replay asked"
        orders = f"{self.runs} order{'s' * (self.runs != 1)}"
        return f"no failure in {orders}{faults and f' ({faults})'}; the search was {extent}"


def find_races(
    scenario: Callable[[Race], object],
    *,
    faults: Collection[FaultName] = (),
    max_switches: int | None = None,
    max_runs: int = 2_000,
    replay: str | None = None,
    timeout: float | None = 20.0,
) -> Search:
    """Run a scenario once for every order of its functions' calls to the store.

    Each run has an empty in-memory store, to which every client of the process is redirected.

    Args:
        scenario: A function that takes a `Race`. It sets up the store, calls `race.run` with the
            concurrent functions, and asserts that the outcome is right.
        faults: Also inject one fault per run, at each call in turn: `"lost_response"`,
            `"lost_request"`, `"stall"` or `"crash"`.
        max_switches: Run only the orders that interrupt functions at most this many times. By
            default, all orders are run.
        max_runs: The number of runs after which an unfinished search raises `SearchError`.
        replay: Run only this order, which a failure has printed.
        timeout: Seconds of real time after which a function that neither returns nor calls the
            store counts as hanging. Pass None in a debugger.

    Returns:
        The number of runs, and whether the search was complete.

    Raises:
        RaceFound: An assertion failed, or a function raised an exception.
        SearchError: The scenario hangs, behaves differently in a replay, uses an unsupported call,
            or has more than `max_runs` orders.
        ValueError: An argument is invalid.
    """
    __tracebackhide__ = True
    _check_arguments(faults, max_switches, max_runs, timeout)

    def execute(order: Order) -> Run:
        run = Run(order, faults if replay is None else _FAULTS, timeout)
        play(scenario, run)
        return run

    runs, has_calls, is_complete = 0, False, replay is None
    injected: dict[str, int] = dict.fromkeys(faults, 0)
    for switches, order in _orders() if replay is None else [(0, Replay(replay))]:
        if max_switches is not None and switches > max_switches:
            is_complete = False
            break
        if runs == max_runs:
            raise _too_many(runs, switches)
        run = execute(order)
        runs += 1
        if (error := run.scheduler.error) is not None:
            raise _verdict(error, run, runs, execute)
        has_calls |= run.has_calls
        if run.fault is not None:
            injected[run.fault] = injected.get(run.fault, 0) + 1
    if not has_calls:
        raise SearchError("nothing was explored: pass functions that call the store to race.run()")
    if faults and replay is None and not any(injected.values()):
        raise SearchError(
            "no fault could be injected: a stall needs a function whose client holds a lock or a "
            "lease, and a lost request needs a write"
        )
    return Search(runs, is_complete, injected)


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


def _orders() -> Iterator[tuple[int, Order]]:
    """Yield every order once, with its number of switches. The caller must run each order, because
    the later orders branch off from its choices.
    """
    branches: list[tuple[int, bool, int, list[Choice], int, str]] = []
    switches, has_fault, order, numbers = 0, False, Order(), count()
    while True:
        yield switches, order
        for at in range(len(order.prefix), len(order.choices)):
            for word, cost in order.choices[at].options.items():
                if word != order.choices[at].taken:
                    rank = switches + cost, has_fault or word in INJECTIONS, next(numbers)
                    heappush(branches, (*rank, order.choices, at, word))
        if not branches:
            return
        switches, has_fault, _, choices, at, word = heappop(branches)
        order = Order([*choices[:at], choices[at]._replace(taken=word)])


def _verdict(
    error: BaseException, run: Run, number: int, execute: Callable[[Order], Run]
) -> BaseException:
    """Return the exception that reports a failed run."""
    if isinstance(error, SearchError):
        return SearchError(_report(str(error), run))
    if not run.order.choices:  # The setup has failed, or has skipped the test.
        return error
    verdict: Exception
    if isinstance(run.order, Replay) or _is_repeatable(run, execute):
        verdict = RaceFound(_report(f"run {number} fails: {cause_text(error)}", run))
        verdict.replay = str(run.order)
    else:
        text = f"the failure does not depend only on the order of calls. {NOT_REPEATABLE}"
        verdict = SearchError(_report(text, run))
    verdict.__cause__ = error
    return verdict


def _is_repeatable(failed: Run, execute: Callable[[Order], Run]) -> bool:
    """Return whether a failed order fails again, while the first order still passes."""
    if failed.order.prefix and execute(Order()).scheduler.error is not None:
        return False
    again = execute(Order(failed.order.choices))
    return type(again.scheduler.error) is type(failed.scheduler.error)


def _too_many(runs: int, switches: int) -> SearchError:
    bound = f"pass max_switches={switches - 1}, whose orders have all passed, " if switches else ""
    return SearchError(
        f"the search is incomplete after {runs} runs without a failure: {bound}make the scenario "
        "smaller, or raise max_runs"
    )


def _report(headline: str, run: Run) -> str:
    if not run.steps:
        return headline
    if isinstance(run.order, Replay):
        return f"{headline}\n\n{listing(run.steps)}"
    advice = f'To run only this order, pass replay="{run.order}" to find_races.'
    return f"{headline}\n\n{listing(run.steps)}\n\n{advice}"
