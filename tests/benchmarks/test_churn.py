"""The verdict of the part `churn`: a slow leak fails, and a node's regular cycles do not."""

import pytest

from benchmarks.size.churn import CYCLE_MIB, SAMPLES, Usage, growth, memory_slack_mib

VISITS = 3_600
CYCLE_SAMPLES = 17


def hour(leaked_mib=0.0, leaked_files=0):
    """Return the samples of a node that warms up, takes snapshots, and has bursts of clients."""
    return [
        Usage(
            min(80, 40 + number)
            + CYCLE_MIB * (number % CYCLE_SAMPLES) / CYCLE_SAMPLES
            + leaked_mib * number / SAMPLES,
            16 + 6 * (number % 4 == 0) + leaked_files * number // SAMPLES,
        )
        for number in range(SAMPLES)
    ]


@pytest.mark.parametrize(
    ("samples", "grown"),
    [(hour(), []), (hour(leaked_mib=5), ["memory"]), (hour(leaked_files=4), ["open files"])],
)
def test_only_a_leak_is_growth(samples, grown):
    problems = growth("n1", samples, memory_slack_mib(VISITS))
    assert [each.partition(" grew")[0] for each in problems] == [f"n1: {each}" for each in grown]


def test_a_short_run_tolerates_the_phase_of_one_cycle():
    assert memory_slack_mib(60) == CYCLE_MIB
