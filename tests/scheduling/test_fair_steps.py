"""The order in which heavy connections get the node's time."""

import pytest

from kvraft.scheduling.fair_steps import Account, FairSteps
from kvraft.scheduling.scheduler import LONGEST_STEP_S
from tests.support.frameworks.scheduling import ManualLoop


class Connection:
    """Has a step of `step_s` in the queue, and queues the next one at once if it floods."""

    def __init__(self, loop, steps, step_s, *, floods=True):
        self._loop, self._steps, self.step_s, self._floods = loop, steps, step_s, floods
        self._account, self.runs = Account(), 0
        self.ask()

    def ask(self):
        self._steps.soon(self._account, self._run)

    def _run(self):
        self._loop.now += self.step_s
        self.runs += 1
        if self._floods:
            self.ask()


@pytest.fixture
def loop():
    return ManualLoop()


@pytest.fixture
def steps(loop):
    return FairSteps(loop.scheduler, lambda: loop.now)


def iterate(loop, count):
    for _ in range(count):
        loop.iterate()


def iterations_until_served(loop, connection):
    runs, count = connection.runs, 0
    while connection.runs == runs:
        loop.iterate()
        count += 1
    return count


def test_a_modest_connection_does_not_wait_for_a_round_of_the_floods(loop, steps):
    for number in range(40):
        Connection(loop, steps, LONGEST_STEP_S * (1 - number / 100))
    iterate(loop, 200)
    modest = Connection(loop, steps, 1e-5, floods=False)
    for _ in range(20):
        assert iterations_until_served(loop, modest) <= 2
        iterate(loop, 3)
        modest.ask()


def test_floods_get_equal_time_and_an_idle_connection_saves_none(loop, steps):
    early = [Connection(loop, steps, 0.004) for _ in range(10)]
    iterate(loop, 500)
    before, late = early[0].runs, Connection(loop, steps, 0.002)
    iterate(loop, 500)
    assert late.runs == pytest.approx(2 * (early[0].runs - before), abs=3)


def test_a_garbage_collection_costs_a_connection_at_most_one_round(loop, steps):
    for _ in range(10):
        Connection(loop, steps, LONGEST_STEP_S)
    unlucky = Connection(loop, steps, 0.3, floods=False)
    iterations_until_served(loop, unlucky)
    unlucky.ask()
    assert iterations_until_served(loop, unlucky) <= 20
