"""The checker agrees with published verdicts on histories of others."""

import csv
import os
from pathlib import Path

import pytest

from kvraft_chaos.checkers.linearizability import check
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import load


def test_verdicts_agree_with_the_published_ones():
    if not os.environ.get("KVRAFT_TEST_JEPSEN"):
        pytest.skip("set KVRAFT_TEST_JEPSEN to a directory with Jepsen's etcd histories")
    data = Path(os.environ["KVRAFT_TEST_JEPSEN"])
    rows = list(csv.DictReader((data / "verdicts.csv").read_text().splitlines()))
    assert len(rows) == 52
    expected = {row["file"]: row["linearizable"] == "true" for row in rows}
    assert set(expected.values()) == {True, False}
    reports = {name: check(load(data / name)) for name in expected}
    wrong = {
        name: reports[name].sentence()
        for name, linearizable in expected.items()
        if reports[name].verdict != (Verdict.VALID if linearizable else Verdict.INVALID)
    }
    assert wrong == {}
