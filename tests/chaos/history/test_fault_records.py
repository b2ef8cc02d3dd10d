"""`faults.jsonl` is written and read; a malformed line is named."""

import json

import pytest

from kvraft_chaos.history.events import HistoryError
from kvraft_chaos.history.run_directory import Mark, Marks, load_marks


def test_fault_records_can_be_read_again_and_reach_the_listener(tmp_path):
    path, heard = tmp_path / "faults.jsonl", []
    with Marks(path, heard.append, now_ns=lambda: 7) as marks:
        marks.add("strike", "kill", stroke=3, detail="n1", nodes=("n1",))
        marks.write(Mark(8, "leader", "n2", nodes=("n2",), value=4))
        assert len(load_marks(path)) == 2  # not only when it is closed

    assert heard == load_marks(path)
    assert heard[0] == Mark(7, "strike", "kill", 3, "n1", ("n1",))


@pytest.mark.parametrize(
    ("line", "what"),
    [
        ('{"time_ns":1,"type":"phase","name":"set', "truncated"),
        ("phase setup\n", "not JSON"),
        ("[]\n", "invalid record"),
        ('{"time_ns":1,"type":"phase","name":"setup","colour":"red"}\n', "invalid record"),
        ('{"time_ns":1,"type":"blow","name":"kill"}\n', "unknown record type 'blow'"),
        ('{"time_ns":"1","type":"phase","name":"setup"}\n', "a record needs a time_ns and a name"),
        ("[" * 100_000 + "\n", "not JSON"),
        ('{"time_ns":1,"type":"heal","name":"kill","nodes":"n1"}\n', "nodes: names are needed"),
        ('{"time_ns":1,"type":"heal","name":"kill","nodes":[7]}\n', "nodes: names are needed"),
        ('{"time_ns":1,"type":"heal","name":"kill","stroke":"0"}\n', "stroke: a number is needed"),
        ('{"time_ns":1,"type":"heal","name":"kill","detail":7}\n', "detail: a string is needed"),
        (
            '{"time_ns":1,"type":"leader","name":"n1","value":"one"}\n',
            "a leader record needs a term",
        ),
        (
            '{"time_ns":1,"type":"recovered","name":"","value":7}\n',
            "a recovered record needs leader_ms",
        ),
        (
            '{"time_ns":1,"type":"recovered","name":"","value":{}}\n',
            "a recovered record needs leader_ms",
        ),
    ],
)
def test_a_malformed_line_is_named(tmp_path, line, what):
    path = tmp_path / "faults.jsonl"
    path.write_text(json.dumps({"time_ns": 0, "type": "phase", "name": "setup"}) + "\n" + line)

    with pytest.raises(HistoryError, match=f"faults.jsonl:2: {what}"):
        load_marks(path)


@pytest.mark.parametrize(
    ("detail", "result"),
    [("n1", None), ("skipped: no clock", "skipped"), ("failed: no link", "failed")],
)
def test_a_fault_that_version_0_3_recorded_keeps_its_result(tmp_path, detail, result):
    path = tmp_path / "faults.jsonl"
    path.write_text(
        f'{{"time_ns":1,"type":"strike","name":"kill","stroke":0,"detail":"{detail}",'
        '"nodes":[],"value":null}\n'
    )

    assert [mark.value for mark in load_marks(path)] == [result]
