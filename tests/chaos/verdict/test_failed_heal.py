"""A fault whose heal has failed may have lasted until the run repaired the cluster."""

from dataclasses import replace

import pytest

from kvraft_chaos.history.events import Recorder, encode_event
from kvraft_chaos.history.run_directory import Mark, Marks
from kvraft_chaos.report.evidence import Evidence
from kvraft_chaos.run.progress import Scoreboard
from kvraft_chaos.verdict.judge import complete, judge
from tests.support.chaos.history_builder import HistoryBuilder
from tests.support.chaos.run_samples import NODES, PLAN, write_run

S = 1_000_000_000


def marks(heal):
    """n1 is killed from 1 s to 2 s, and n2 from 9 s to 16 s. `heal` is the first heal's result."""
    return [
        *(Mark(0, "back", node) for node in NODES),
        Mark(0, "phase", "faults"),
        Mark(1 * S, "strike", "kill", 0, "n1", ("n1",)),
        Mark(2 * S, "heal", "kill", 0, value=heal),
        Mark(9 * S, "strike", "kill", 1, "n2", ("n2",)),
        Mark(16 * S, "heal", "kill", 1),
        Mark(17 * S, "phase", "healed"),
        Mark(18 * S, "phase", "end"),
    ]


@pytest.mark.parametrize(
    ("heal", "outage", "expected"),
    [
        (None, range(10, 16), "invalid"),
        ("failed", range(10, 16), "unknown"),
        ("failed", range(3, 9), "invalid"),
        ("failed", (), "valid"),
    ],
    ids=["healed", "quorum in doubt", "quorum certain", "no outage"],
)
def test_an_outage_that_a_failed_heal_may_explain_is_unknown(tmp_path, heal, outage, expected):
    directory = write_run(tmp_path / "run", replace(PLAN, steps=PLAN.steps * 2))
    with Marks(directory.faults) as file:
        for mark in marks(heal):
            file.write(mark)
    history = HistoryBuilder()
    for second in sorted(set(range(18)) - set(outage)):
        history.at(1_000 * second).ok({"value": None}, "get", "k")
    directory.history.write_text("".join(encode_event(it) + "\n" for it in history.events))

    (finding,) = (it for it in judge(directory).findings if it.checker == "served")

    assert finding.verdict.value == expected


def test_a_failed_heal_is_reported():
    assert complete(marks("failed"), 2) != complete(marks(None), 2)


def test_the_band_of_the_fault_ends_with_the_repair():
    def ends(records):
        return [it.end_ns for it in Evidence([], records).fault_periods()]

    assert ends(marks(None)) == [2 * S, 16 * S]
    assert ends(marks("failed")) == [17 * S, 16 * S]
    assert ends(marks("failed")[:-2]) == [None, 16 * S]


def test_the_live_view_shows_the_fault_until_the_repair():
    board, active = Scoreboard(Recorder()), {}
    for mark in marks("failed"):
        board.on_mark(mark)
        active[mark.time_ns // S] = board.score().active

    assert (active[16], active[17]) == (("kill (n1)",), ())
