"""Workers of a release and of this tree call idempotent functions on one real cluster."""

import json
import os
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from uuid import uuid4

import pytest

from tests.harness.paths import ROOT
from tests.harness.releases import environment_of, folder_of

PROGRAM = ROOT / "tests/support/frameworks/idempotent_worker.py"
REPLAYED_BY_BOTH = "plain", "coroutine", "model", "models", "objects"
BOTH_ORDERS = pytest.mark.parametrize(("first", "second"), [("old", "new"), ("new", "old")])


class Worker:
    """A process that runs `idempotent_worker.py`."""

    def __init__(self, process):
        self._process = process

    def send(self, function, key):
        print(json.dumps([function, key]), file=self._process.stdin, flush=True)

    def receive(self):
        line = self._process.stdout.readline()
        assert line, "the worker has exited"
        return line.strip()

    def call(self, function, key):
        self.send(function, key)
        return self.receive()


@pytest.fixture(scope="module")
def effects(tmp_path_factory):
    """The file in which the workers record each run's key."""
    return tmp_path_factory.mktemp("effects") / "effects"


@pytest.fixture(scope="module")
def workers(cluster, effects, release):
    """Two workers of each version."""
    old = environment_of(release)
    found, variables = {}, {"KVRAFT_ENDPOINTS": cluster.endpoints}
    with ExitStack() as stack:
        for name in "old", "new", "old 2", "new 2":
            process = subprocess.Popen(
                [sys.executable, PROGRAM, effects],
                env=(old if "old" in name else os.environ) | variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            found[name] = Worker(process)
        is_old = [folder_of(release) in Path(each.receive()).parents for each in found.values()]
        assert is_old == [True, False, True, False]
        yield found


@pytest.fixture
def key(effects):
    """A new key, whose function must have run exactly once by the end of the test."""
    made = uuid4().hex
    yield made
    assert effects.read_text().split().count(made) == 1


@BOTH_ORDERS
@pytest.mark.parametrize("function", REPLAYED_BY_BOTH)
def test_each_version_replays_what_the_other_recorded(workers, key, function, first, second):
    result = workers[first].call(function, key)
    assert not result.isalpha(), "an error"
    assert workers[second].call(function, key) == result


@pytest.mark.tier("release")
def test_no_call_runs_twice_when_both_versions_race(workers, effects):
    calls = [(function, uuid4().hex) for _, function in product(range(20), REPLAYED_BY_BOTH)]
    for function, key in calls:
        for each in workers.values():
            each.send(function, key)
        (result,) = {each.receive() for each in workers.values()}
        assert not result.isalpha(), "an error"
    runs = Counter(effects.read_text().split())
    assert {runs[key] for _, key in calls} == {1}


@BOTH_ORDERS
def test_each_version_gets_the_form_that_it_asks_for(workers, release, key, first, second):
    results = {name: workers[name].call("typed", key) for name in (first, second)}
    assert results["new"].startswith("[Order(id=UUID('")
    order_id = results["new"].split("'")[1]
    untyped = repr([{"id": order_id, "price": "9.90", "sizes": [1]}])
    assert results["old"] == (untyped if release == "0.3" else results["new"])


@BOTH_ORDERS
def test_a_failed_call_is_repeated_by_neither(workers, key, first, second):
    assert workers[first].call("failing", key) == "ConnectionError"
    assert workers[second].call("failing", key) == "Unfinished"


@BOTH_ORDERS
@pytest.mark.parametrize("function", ["secret", "receipt"])
def test_neither_replays_an_altered_result_of_the_other(
    workers, release, key, function, first, second
):
    result = workers[first].call(function, key)
    is_kept = function == "receipt" and release != "0.3"  # which cannot restore a dataclass
    assert result.startswith(("Access(", "Receipt("))
    assert workers[second].call(function, key) == (result if is_kept else "AnswerNotKept")


def test_a_replay_by_an_old_worker_leaves_a_typed_result_intact(workers, key):
    result = workers["new"].call("receipt", key)
    workers["old"].call("receipt", key)
    assert workers["new 2"].call("receipt", key) == result != "AnswerNotKept"


def test_a_fingerprint_holds_across_new_processes(workers, key):
    result = workers["new"].call("objects", key)
    assert workers["old"].call("objects", key) == workers["new 2"].call("objects", key) == result
    assert workers["new 2"].call("other_customer", key) == "KeyReused"
