"""A leader slows writers for a laggard, to half at most, and gives its log room."""

import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.core.format.commands import Outcome, Put, Reason
from kvraft.problems import Code
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer
from kvraft.replica.writes.catch_up import LOG_BYTES, log_room

pytestmark = pytest.mark.tier("slow")

MIB = 1 << 20
PUT = Put(b"k", b"v" * 10_000)
POLLS_PER_S = 50


class Writers:
    """Callers that each write once a poll if they have their answer, and a laggard."""

    def __init__(self, rig, callers=4):
        self.rig, self.callers = rig, callers
        self._waiting = []
        self.lacks = 100 * MIB

    def second(self, intake):
        """Let the laggard receive so many writes in a second; return how many were made."""
        rig, count = self.rig, 0
        rig.consensus.lacking = {"n3": self.lacks}
        rig.replica.resources.help_lagging_followers(0)
        for _ in range(POLLS_PER_S):
            assert all(isinstance(each[0], Answer) for each in self._waiting if each)
            self._waiting = [each for each in self._waiting if not each]
            while len(self._waiting) < self.callers:
                self._waiting.append(rig.submit(PUT))
                count += 1
            rig.tick(1 / POLLS_PER_S)
            rig.consensus.commit()
        self.lacks += (count - intake) * len(PUT.value)
        return count


FREE = 4 * POLLS_PER_S
"""Writes a second of four callers that nothing slows."""


@pytest.mark.parametrize(
    ("intake", "share"), [(0, 1), (0.45, 1), (0.6, 0.5), (1.5, 0.5), (2.1, 0.7), (3.1, 1)]
)
def test_writers_are_slowed_to_half_at_most_and_only_if_that_helps(rig, intake, share) -> None:
    writers = Writers(rig)
    counts = [writers.second(round(intake * FREE)) for _ in range(8)]

    assert counts[0] == FREE
    assert sum(counts[2:]) / 6 == pytest.approx(share * FREE, rel=0.03)


def test_writers_go_free_within_two_seconds_once_it_gets_no_nearer(rig) -> None:
    writers = Writers(rig)
    counts = [writers.second(intake) for intake in (FREE, FREE, FREE, 0, 0)]

    assert counts[2] < 0.6 * FREE
    assert counts[-1] == FREE


def test_writers_that_become_more_get_half_of_their_new_rate(rig) -> None:
    writers = Writers(rig)
    writers.second(FREE)
    writers.callers *= 4
    counts = [writers.second(FREE) for _ in range(12)]

    assert counts[3] < FREE
    assert counts[-1] == 4 * FREE, "with half of it, the laggard would get no nearer"


def test_nobody_is_slowed_for_what_can_be_on_its_way(rig) -> None:
    writers = Writers(rig)
    writers.lacks = ReplicaLimits().laggard_bytes - 1

    assert [writers.second(FREE) for _ in range(3)] == [FREE] * 3


@pytest.fixture
def waiting(rig):
    """Writes that are applied, and whose answers wait for up to a second."""
    writers = Writers(rig)
    writers.second(FREE)
    writers.second(FREE)
    answers = [rig.submit(PUT) for _ in range(FREE // 2 - 10)]
    rig.tick()
    rig.consensus.commit()
    assert not answers[-1]
    return answers


def test_writers_that_do_not_wait_are_refused_in_the_end(rig, waiting) -> None:
    (refusal,) = [rig.submit(PUT) for _ in range(20)][-1]

    assert (refusal.reason, refusal.outcome) == (Reason.OVERLOAD, Outcome.NOT_APPLIED)
    assert "until n3 has caught up" in refusal.message


def test_one_large_write_gets_no_other_refused(rig) -> None:
    writers = Writers(rig, callers=1)
    for _ in range(3):
        writers.second(POLLS_PER_S)
    assert rig.replica.problems()[0].code is Code.WRITES_SLOWED

    rig.submit(Put(b"large", bytes(MIB)))

    assert rig.submit(PUT) == []


def test_waiting_answers_leave_room_in_a_pipeline(rig, waiting) -> None:
    tiny = []
    while not (tiny and tiny[-1]) and len(tiny) < ServiceLimits().pipeline_calls:
        tiny += [rig.submit(Put(b"k", b"")) for _ in range(100)]
        rig.tick()
        rig.consensus.commit()

    assert len(waiting) + len(tiny) < 0.6 * ServiceLimits().pipeline_calls


def test_an_answer_does_not_wait_beyond_its_deadline(rig, waiting) -> None:
    answers = []
    rig.replica.submit(PUT, rig.runtime.time + 0.2, answers.append)
    rig.tick()
    rig.tick()  # after the commit delay
    rig.consensus.commit()

    rig.tick(0.15)

    assert isinstance(answers[0], Answer)
    assert not waiting[-1]


@pytest.mark.parametrize("end", ["deposed", "stopping"])
def test_a_leader_that_ends_gives_the_answers_that_wait(rig, waiting, end) -> None:
    if end == "deposed":
        rig.replica.on_following("n2", 2, "n2 leads")
    else:
        rig.replica.stop_accepting()

    assert all(isinstance(answer, Answer) for (answer,) in waiting)
    assert rig.replica.problems() == ()


@pytest.mark.parametrize(
    ("state", "memory", "room"), [(300, 0, LOG_BYTES // MIB), (2_000, 0, 4_000), (300, 1_200, 400)]
)
def test_the_log_has_the_room_that_memory_leaves(state, memory, room) -> None:
    assert log_room(state * MIB, memory * MIB) == room * MIB
