"""The order in which a busy node serves new connections and handshakes."""

from itertools import count

import pytest

from kvraft.net import arrival_queue
from kvraft.net.arrival_queue import OVERLOAD_S, ArrivalQueue
from kvraft.scheduling.scheduler import Priority
from tests.support.frameworks.scheduling import ManualLoop


class Busy:
    """A queue that gives `batch` turns in each loop iteration."""

    def __init__(self):
        self.loop, self.batch, self.served, self.gone = ManualLoop(), 1, [], set()
        scheduler = self.loop.scheduler
        self.queue = ArrivalQueue(scheduler, Priority.HANDSHAKE, self._serve, 1, lambda: self.batch)

    def _serve(self, connection):
        if connection not in self.gone:
            self.served.append(connection)
        return connection not in self.gone

    def add(self, connections):
        for each in connections:
            self.queue.add(each)

    def iterate(self, times=1):
        for _ in range(times):
            self.loop.iterate()
        return "".join(map(str, self.served))


@pytest.fixture
def node(monkeypatch):
    busy = Busy()
    monkeypatch.setattr(arrival_queue, "monotonic", lambda: busy.loop.now)
    return busy


def test_started_handshakes_come_first_and_new_connections_in_their_order(node):
    node.add("abcde")
    node.queue.add("S", is_started=True)
    node.batch = 3
    assert node.iterate() == "Sab"
    assert [node.queue.discard(each) for each in "ad"] == [False, True]
    assert node.iterate() == "Sabce"
    assert not node.loop.ready


def test_an_iteration_ends_with_the_time_slice(node, monkeypatch):
    monkeypatch.setattr(node.loop.scheduler, "should_yield", lambda: True)
    node.add("abc")
    node.batch = 3
    assert node.iterate() == "a"


def test_an_overloaded_queue_alternates_between_its_ends(node):
    node.add("abcdefg")
    node.loop.now += OVERLOAD_S
    assert node.iterate(7) == "gafbecd"


def test_clients_that_have_left_take_no_turn_from_the_oldest_client(node):
    node.add("abcdefg")
    node.gone = set("abg")
    node.loop.now += OVERLOAD_S
    assert node.iterate(3) == "fce"


@pytest.mark.parametrize("clients", [300, 2_000])
def test_steady_arrivals_delay_no_patient_client_by_more_than_a_factor_of_two(node, clients):
    numbers = count()
    queued_at = {next(numbers): 0 for _ in range(clients)}
    node.add(queued_at)
    for turn in range(1, 4 * clients):
        node.loop.now += 0.01
        node.loop.iterate()
        del queued_at[node.served.pop()]
        queued_at[number := next(numbers)] = turn
        node.queue.add(number)
        assert turn - next(iter(queued_at.values())) <= 2 * clients


def test_half_of_the_turns_stay_useful_in_a_crowd_that_gives_up_after_a_second(node):
    """A turn is useful if the client still has half of its time for the rest of its setup."""
    useful = 0
    for tick in range(500):
        node.loop.now = tick / 100
        node.add((tick, number) for number in range(10))
        node.gone |= {(tick - 100, number) for number in range(10)}
        node.loop.iterate()
        useful += tick - node.served.pop()[0] <= 50
    assert useful >= 250
