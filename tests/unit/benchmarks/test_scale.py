"""The `scale` benchmark: summarizing its rounds, its Markdown table, and reading CPU time."""

import json
import os
import time

import pytest

from benchmarks.processor_time import Used, process_s
from benchmarks.report import save
from benchmarks.scale import summarize
from benchmarks.scale_load import Round
from benchmarks.table import markdown

USED = Used(leader=0.02, loop=0.01, follower=0.005, client=0.003)
ROUNDS = [Round(100, 1.0, 3.0, USED), Round(400, 1.0, 2.0, USED), Round(200, 1.0, 1.0, USED)]


def test_the_table_has_the_medians_of_the_rounds(tmp_path):
    file = tmp_path / "bench.json"
    save([summarize("10,000 keys", ROUNDS)], file, quick=False, loads={}, where={})

    _machine, _blank, header, _rule, row = markdown(json.loads(file.read_text())).splitlines()

    assert row == "| 10,000 keys | 200 (100 to 400) | 2 | 100 | 25 | 15 |"
    assert header == "| data set | puts per second | p50 ms | leader µs | follower µs | client µs |"


def test_processor_time_is_that_of_the_process():
    before, own = process_s(os.getpid()), time.process_time()

    sum(range(300_000))

    used = process_s(os.getpid()) - before
    assert used == pytest.approx(time.process_time() - own, rel=0.2)
    assert Used(4, 3, 2, 1).share_of(2) == Used(2, 1.5, 1, 0.5)
    assert Used(4, 3, 2, 1) - Used(1, 1, 1, 1) == Used(3, 2, 1, 0)
