"""Partial-order reduction: runs one order of each set of orders that differ only in the sequence of
independent turns.

The algorithm is source-set DPOR with sleep sets (Abdulla, Aronis, Jonsson and Sagonas, "Optimal
Dynamic Partial Order Reduction", 2014). Each fault that a run without faults has offered gets a
search of its own, in which the fault is a fixed part of its function.

An expiry before any call depends on leases that the call does not name, so the runs without faults
may never offer it. Each call therefore gets a search for such expiries, in which all turns that
change the leases depend on that call and on each other.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from itertools import count
from math import inf

from kvraft_client.testing.races import expiries
from kvraft_client.testing.races.faults import AFTER_CALL, ANY_EXPIRY, BORROWED
from kvraft_client.testing.races.footprints import (
    EVERYTHING,
    LIFETIMES,
    Access,
    conflict,
    of_function,
)
from kvraft_client.testing.races.orders import Choice, Order, Point
from kvraft_client.testing.races.steps import DELAY_MAX_S, IDLE_MAX_S, PAUSE, Racer, Steps

Fault = tuple[str, int, str]
"""A function's name, the number of one of its steps, and the word of a fault at that step."""
SAME_TIME_S = 0.001
"""Timers that are closer than this count as simultaneous."""


class Timing(IntEnum):
    """How much the outcome of a scenario can depend on the clock."""

    NONE = 0
    """All sleeps together are too short to reach an expiry or to overtake a delayed step."""
    COARSE = 1
    """A turn in which time passes depends on all others. Because it is possible only while no step
    is pending, every turn is tried at every point, unless its sleep set excludes it.
    """
    FINE = 2
    """Time can also pass while a step is pending, so each step is a turn of its own."""


_PAUSES = {
    Timing.NONE: (),
    Timing.COARSE: (Point.WOKEN,),
    Timing.FINE: (Point.WOKEN, Point.STARTED, Point.GATE),
}


def _pause(choice: Choice) -> str:
    return next(word for word in choice.options if word.startswith(PAUSE))


@dataclass(slots=True)
class _Node:
    """A choice of the current order, with the state of the search at that choice."""

    choice: Choice
    todo: set[str] = field(default_factory=set)
    done: dict[str, set[Access]] = field(default_factory=dict)
    """The options that need no further run, each with the footprint of its turn."""
    footprint: set[Access] = field(default_factory=set)
    """All that the chosen turn has touched in any run."""


class _Guided(Order):
    """Follows the nodes, and extends them by turns that are not in the sleep set."""

    def __init__(self, search: _Search) -> None:
        super().__init__([each.choice for each in search.nodes])
        self._search, self._counts = search, Counter[str]()
        self.steps: Steps | None = None
        self.turns: list[tuple[_Node, int]] = []
        """The node of each turn, with the number of its call of `race.run`."""
        self._is_redundant = False
        """Whether every possible turn was in the sleep set, so that the run shows nothing new."""
        self._races: list[list[Racer]] = []
        self._times: list[float] = []
        self._sleepers: set[str] = set()
        self._started_at, self._end_s, self._slack_s = 0.0, 0.0, DELAY_MAX_S
        self._is_timed = self._has_near_timer = False
        self._lifetimes: object = None

    def before_turn(self, steps: Steps) -> None:
        self.steps, now = steps, steps.scheduler.now
        if not self._races or self._races[-1] is not steps.racers:
            self._races.append(steps.racers)
            self._started_at = now
        elif now > self._times[-1]:
            self._is_timed |= not self._sleepers
            if self._search.timing:
                steps.footprints.add(EVERYTHING)
        self._times.append(now)
        self._lifetimes = self._observe_lifetimes(steps)
        live = [each for each in steps.racers if each.has_started and not each.has_crashed]
        horizon, expiry = steps.horizon(), steps.next_expiry()
        timers = {
            it.name: it.wake_at for it in live if it.wake_at < (horizon if it.pending else inf)
        }
        self._sleepers |= timers.keys()
        self._end_s = max(self._end_s, max([now, *timers.values()]) - self._started_at)
        self._slack_s = min(self._slack_s, steps.store.next_deadline() - now)
        due = [*timers.values(), *(expiry or ())[:1]]
        self._has_near_timer |= any(SAME_TIME_S < each - now < DELAY_MAX_S for each in due)
        # In an equivalent order, a key may expire while one function waits and none is pending.
        is_waiting = any(
            not (each.pending or each.has_ended or each.name in timers) for each in live
        )
        leases = steps.store.leases().values() if is_waiting else ()
        is_expiring = any(not it.is_of_lock and it.deadline < now + IDLE_MAX_S for it in leases)
        self._is_timed |= is_expiring or expiry is not None

    def after_turn(self, steps: Steps) -> None:
        if self._observe_lifetimes(steps) != self._lifetimes:
            steps.footprints.add(LIFETIMES)

    def _observe_lifetimes(self, steps: Steps) -> object:
        """Return the state that decides which leases the search's expiry ends, if it has one."""
        leases, fault = expiries.expirable(steps.store), self._search.fault
        self._search.can_expire |= bool(leases)
        if fault is None or not fault[2].startswith(ANY_EXPIRY):
            return None
        return leases, [steps.store.expiry_group(each) for each in leases]

    def timing(self) -> Timing:
        """Return the timing that this run has shown."""
        if not self._is_timed and len(self._sleepers) * self._end_s < max(self._slack_s, 1e-9):
            return Timing.NONE
        return Timing.FINE if self._has_near_timer else Timing.COARSE

    def _next(self, choice: Choice) -> str:
        nodes, taken = self._search.nodes, super()._next(choice)
        if choice.point in {Point.CALL, Point.GATE, Point.RESUME}:
            taken = self._fault_at(choice)
        if not taken and choice.point in _PAUSES[self._search.timing]:
            taken = _pause(choice)
        if len(self.choices) == len(nodes) and not self._is_redundant:
            self._extend(choice._replace(taken=taken))
        if self._is_redundant:
            return taken
        node = nodes[len(self.choices)]
        if choice.point is Point.TURN:
            self.turns.append((node, len(self._races)))
        return node.choice.taken

    def _fault_at(self, choice: Choice) -> str:
        """Note the faults of a choice, and return the word that leads to the search's fault. A
        stall or a crash after a call is a turn of its own, because others can run before it.
        """
        self._counts[choice.name] += choice.point is not Point.RESUME
        position, fault = (choice.name, self._counts[choice.name]), self._search.fault
        words = {(*position, it.fault): word for word, it in choice.options.items() if it.fault}
        if choice.point is not Point.RESUME:
            covered = (*AFTER_CALL, BORROWED)  # A stall or a crash at a later step does the same.
            self._search.offered |= {it: None for it in words if not it[2].startswith(covered)}
        if choice.point is Point.CALL:
            self._search.calls[position] = None
        if fault is None or fault[:2] != position or self.steps is None:
            return ""
        if choice.point is Point.GATE:
            return _pause(choice) if fault in words else ""
        if fault[2].startswith(("!stall", "!crash")):  # Whether it is offered depends on others.
            self.steps.depend_on_leases(choice.name)
        elif fault[2].startswith(ANY_EXPIRY):
            self.steps.footprints.add(LIFETIMES)
        return words.get(fault, "")

    def _extend(self, choice: Choice) -> None:
        node, options = _Node(choice), choice.options
        if choice.point is Point.TURN:
            node.done = self._sleep_set()
            if not (awake := [each for each in options if each not in node.done]):
                self._is_redundant = True
                return
            node.choice = choice._replace(taken=min(awake, key=lambda it: options[it].switches))
        if choice.point is Point.STEP or (choice.point is Point.TURN and self._search.timing):
            node.todo = set(options)
        self._search.nodes.append(node)

    def _sleep_set(self) -> dict[str, set[Access]]:
        """Return the turns that were tried before the last turn, and are independent of it."""
        if self.steps is None or not self.turns or self.turns[-1][1] != len(self._races):
            return {}
        node, last = (
            self.turns[-1][0],
            self.steps.footprints.turns[-1] | self.turns[-1][0].footprint,
        )
        # A random key has another name in each run, so two such names can mean the same key.
        runs = self._search.runs_with
        has_new_name = any(not runs[each[:2]] for each in last)
        return {
            word: footprint
            for word, footprint in node.done.items()
            if not conflict(footprint, last)
            and not (has_new_name and any(runs[each[:2]] < 2 for each in footprint))
        }


class _Search:
    """The depth-first search of the orders with one fault, or with none."""

    def __init__(self, fault: Fault | None, timing: Timing, runs_with: Counter[object]) -> None:
        self.fault, self.timing, self.runs_with = fault, timing, runs_with
        self.nodes: list[_Node] = []
        self.offered: dict[Fault, None] = {}
        self.calls: dict[tuple[str, int], None] = {}
        """The steps that were a call in some run, in the form of a fault without its word."""
        self.can_expire = False

    def orders(self) -> Iterator[Order]:
        """Yield the orders, and raise `timing` until they are sufficient."""
        while True:
            yield (order := _Guided(self))
            footprints = order.steps.footprints.turns if order.steps else []
            self.runs_with.update({each[:2] for turn in footprints for each in turn})
            if order.timing() > self.timing:
                self.timing, self.nodes = order.timing(), []
                continue
            for (node, _), footprint in zip(order.turns, footprints, strict=False):
                node.footprint |= footprint
            if not self.timing:
                _reverse_races(order.turns, footprints)
            if not self._backtrack():
                return

    def _backtrack(self) -> bool:
        """Take the next option at the last node that has one. Return False if no node has."""
        while self.nodes:
            node = self.nodes[-1]
            node.done[node.choice.taken], node.footprint = node.footprint, set()
            if left := node.todo - node.done.keys():
                node.choice = node.choice._replace(taken=min(left))
                return True
            self.nodes.pop()
        return False


def _reverse_races(turns: list[tuple[_Node, int]], footprints: list[set[Access]]) -> None:
    """For each two conflicting turns with no chain of conflicts between them, make sure that the
    search also tries an order in which the later turn comes first.
    """
    before: list[set[int]] = []
    for later, (node, race) in enumerate(turns):
        # A turn that wakes another function may take a step away from it, such as a timeout.
        node.todo |= {it for it in node.choice.options if of_function(it) in footprints[later]}
        direct = {
            at
            for at in range(later)
            if turns[at][1] == race and conflict(footprints[at], footprints[later])
        }
        indirect = set[int]().union(*(before[at] for at in direct))
        before.append(direct | indirect)
        for earlier in direct - indirect:
            fork = turns[earlier][0]
            if fork.choice.taken == node.choice.taken:
                continue
            movable = {at for at in range(earlier + 1, later) if earlier not in before[at]} | {
                later
            }
            first = {turns[at][0].choice.taken for at in movable if not before[at] & movable}
            first &= fork.choice.options.keys()
            if first and not first & (fork.todo | fork.done.keys()):
                fork.todo.add(min(first))


class Reduction:
    """The orders that suffice if the functions share only the store. The caller must run each
    order, because the later orders depend on its footprints.
    """

    def __init__(self) -> None:
        self._plain = _Search(None, Timing.NONE, Counter())

    def orders(self) -> Iterator[Order]:
        """Yield all orders except those of `expiry_orders`."""
        yield from self._plain.orders()
        for fault in self._plain.offered:
            if not fault[2].startswith(ANY_EXPIRY):
                yield from self._search_with(fault).orders()

    def expiry_orders(self) -> Iterator[Order]:
        """After `orders`, yield the orders with the expiries that can fall before any call."""
        for call in self._plain.calls if self._plain.can_expire else ():
            for number in count(1):
                search = self._search_with((*call, f"{ANY_EXPIRY}{number}"))
                yield from search.orders()
                if (*call, f"{ANY_EXPIRY}{number + 1}") not in search.offered:
                    break

    def _search_with(self, fault: Fault) -> _Search:
        return _Search(fault, self._plain.timing, self._plain.runs_with)
