"""The pytest plugin and its pages, as a user has them; tests run a pytest of their own."""

import re
import sys
import tomllib
from pathlib import Path

import pytest

from kvraft.installation import extra_advice
from kvraft_chaos.history.events import decode_events, operations
from tests.harness.paths import ROOT
from tests.support.manual.doc_examples import blocks
from tests.support.manual.reader import section, shows
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PAGE = "".join(
    (ROOT / f"docs/{it}.md").read_text()
    for it in ("race-finder", "testing-your-program", "reference/race-search")
)
PLUGIN = "kvraft.pytest_plugin"
OPTIONS = "-q", "-p", PLUGIN, "-p", "no:cacheprovider", "-p", "no:asyncio"

pytest_plugins = ["pytester"]


@pytest.fixture
def run(pytester, monkeypatch):
    """Run pytest on a test file of a user, in this process unless `python` is given; return its
    status and output.
    """
    monkeypatch.setenv("COLUMNS", "200")

    def pytest_run(code, ini="", python=()):
        pytester.makepyfile(test_theirs=code)
        pytester.makeini(f"[pytest]\nfilterwarnings = error\n{ini}\n")
        if python:
            done = pytester.run(*python, *OPTIONS)
        else:  # only one pytest can use the alarm of `timeout`
            done = pytester.runpytest_inprocess(*OPTIONS, "-p", "no:timeout")
        return done.ret, done.stdout.str() + done.stderr.str()

    return pytest_run


def test_installing_the_package_registers_the_plugin():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]

    assert project["entry-points"]["pytest11"] == {PLUGIN: PLUGIN}


def test_a_conftest_may_name_the_plugin_too(run, pytester):
    pytester.makeconftest(f"pytest_plugins = ['{PLUGIN}']\n")
    status, said = run("def test_it(kvraft_history): assert kvraft_history.events == []\n")

    assert status == 0, said


EXAMPLES = re.findall(r"^```python\n# (\S+)\n(.*?)^```", PAGE, flags=re.MULTILINE | re.DOTALL)


@pytest.mark.parametrize(("name", "code"), EXAMPLES, ids=[name for name, _ in EXAMPLES])
def test_the_examples_of_the_page_pass(run, name, code, monkeypatch):
    monkeypatch.delenv("KVRAFT_ENDPOINTS")  # one example reads a setting at import time
    (fix,) = blocks(PAGE, "diff")
    wrong, right = ("\n".join(re.findall(f"^[{sign}](.*)", fix, re.MULTILINE)) for sign in "-+")
    status, said = run(code.replace(wrong, right))

    assert status == 0, said
    assert f"{code.count('def test_')} passed" in said


def test_every_example_of_the_page_is_run():
    assert len(EXAMPLES) == PAGE.count("```python\n")


def test_the_race_finder_reports_the_last_seat_as_the_page_shows(run):
    name, code = EXAMPLES[0]
    status, said = run(f"# {name}\n{code}")

    assert status == 1
    report = re.sub(r"^E", "", said.replace("test_theirs.py", name), flags=re.MULTILINE)
    assert shows(blocks(PAGE, "text")[0], report), said


FAULTS = """
import pytest
from kvraft_client import Client, KvraftError
from kvraft_chaos.cluster.observer import NodeClient, NodeError

def answers(cluster, name, timeout=30):
    with Client(cluster.endpoint(name), timeout=timeout) as kv:
        kv.put("who", name)

def test_faults(kvraft_cluster):
    one = kvraft_cluster
    kv = one.client(timeout=10)
    kv.put("k", "v")
    with one.partition("n1") as cut:
        assert cut.nodes == ("n1",)
        with pytest.raises(KvraftError):
            answers(one, "n1", timeout=3)
        one.leader(other_than="n1")
        kv.put("k", "w")
    one.wait_ready()
    answers(one, "n1")
    with one.partition(["n1"], ["n2", "n3"], clients=True):
        with pytest.raises(KvraftError):
            answers(one, "n2", timeout=3)
    one.wait_ready()
    answers(one, "n2")

    with NodeClient("leader", one.endpoint("leader")) as naive:  # it asks nothing before it writes
        naive.put("k", "w", 5.0)
        lost = one.lose_replies()
        with pytest.raises(NodeError) as unknown:
            naive.put("k", "u", 2.0)
        assert unknown.value.outcome == "UNKNOWN"
    lost.heal()
    assert kv.get("k").value == b"u"
    lost.heal()
    paused = one.pause("leader")
    assert one.leader(other_than=paused.nodes[0]) != paused.nodes[0]
    dead = one.kill("leader")
    one.heal()
    kv.put("k", "x")
    assert "leads term" in one.log(dead)
    with pytest.raises(Exception, match="unknown node 'n4': use n1, n2, n3 or leader"):
        one.kill("n4")
    with one.delay(300):
        with pytest.raises(KvraftError):
            with Client(one.endpoints, timeout=0.25) as far:
                far.put("k", "y")
"""


@pytest.mark.tier("release")
def test_each_documented_method_has_its_effect(run):
    status, said = run(FAULTS, python=(sys.executable, "-m", "pytest"))

    assert status == 0, said


def test_one_cluster_for_a_session_is_healed_between_tests(run):
    code = """
seen = []

def test_one(kvraft_cluster):
    seen.append(kvraft_cluster.endpoints)
    kvraft_cluster.client().put("k", "v")
    kvraft_cluster.kill("n1")
    kvraft_cluster.partition("n2")

def test_two(kvraft_cluster):
    assert seen == [kvraft_cluster.endpoints]
    kvraft_cluster.wait_ready()
    with kvraft_cluster.partition("n3"):
        assert kvraft_cluster.client(timeout=10).get("k").value == b"v"
"""
    status, said = run(code, ini="kvraft_cluster_scope = session")

    assert status == 0, said
    status, said = run(code, ini="kvraft_cluster_scope = weekly")
    assert status != 0
    assert "kvraft_cluster_scope must be function, module or session, got 'weekly'" in said


def test_a_contradiction_is_the_failure_message(run):
    status, said = run("""
from kvraft_client.testing import assert_linearizable

def test_it(kvraft_history):
    for value in ("free", "ann"):
        with kvraft_history.call("put", "seat", {"value": value}):
            pass
    with kvraft_history.call("get", "seat") as call:
        call.result = {"value": "free"}
    assert_linearizable(kvraft_history)
""")

    assert status == 1
    assert "seat: not linearizable (3 operations): the longest valid order has length 2" in said
    file = re.search(r"full history: (\S+)", said)[1]
    assert Path(file).read_text().count("\n") == 6


def test_a_failed_test_names_the_logs_of_the_nodes(run):
    status, said = run("def test_it(kvraft_cluster): assert kvraft_cluster.leader() == 'n4'")

    assert status == 1
    folder = re.search(r"^logs of the kvraft nodes: (.*)/\*\.log$", said, flags=re.MULTILINE)[1]
    assert "leads term" in "".join(log.read_text() for log in Path(folder).glob("*.log"))


def test_the_page_names_existing_options():
    (event,) = re.findall(r"^```json\n(.*?)^```", PAGE, flags=re.MULTILINE | re.DOTALL)
    assert operations(decode_events([event]))[0].argument == {"value": "ann"}

    commands = ["chaos", "proxy"], ["verify"], ["serve"]
    helps = [kvraft(*words, "--help", COLUMNS="200").stdout for words in commands]
    limits = section("docs/reference/chaos-checks.md", "The fault proxy")
    options = set(re.findall(r"--[a-z][a-z-]+", PAGE + limits))
    assert len(options) > 2
    assert {each for each in options if not any(each in text for text in helps)} == set()
    for words in re.findall(r"^\$ kvraft (verify|chaos proxy) (.*)$", PAGE, flags=re.MULTILINE):
        assert words[1].startswith(("history.jsonl --model register", "--endpoints 127.0.0.1:4379"))


WITHOUT = """
import sys
from importlib.machinery import PathFinder
find = PathFinder.find_spec
def hiding(_, name, *rest): return None if name == "toxiproxy" else find(name, *rest)
PathFinder.find_spec = classmethod(hiding)
import pytest
sys.exit(pytest.main(sys.argv[1:]))
"""


def test_a_missing_extra_is_named_when_it_is_first_needed(run):
    code = "def test_mine(): pass\ndef test_it(kvraft_cluster): pass\n"
    status, said = run(code, python=(sys.executable, "-c", WITHOUT))

    assert status == 1
    assert "1 passed, 1 error" in said
    assert f"kvraft_client.testing needs toxiproxy; {extra_advice('chaos')}" in said


def test_the_plugin_does_not_slow_down_other_test_suites(run):
    """gRPC takes a quarter of a second to load; the tests of other programs do not need it."""
    code = """
import sys

def test_it():
    ours = [name for name in sys.modules if name.split(".")[0] in ("kvraft", "kvraft_client",
            "kvraft_chaos", "grpc", "google", "requests", "toxiproxy", "click", "rich")]
    assert sorted(ours) == ["kvraft", "kvraft.pytest_plugin"]
"""
    status, said = run(code, python=(sys.executable, "-m", "pytest"))

    assert status == 0, said


def test_undo_keeps_the_shells_variables_hidden(run, monkeypatch):
    monkeypatch.setenv("KVRAFT_TOKEN", "shell")
    code = """
import os, pytest

SHELL = os.environ["KVRAFT_ENDPOINTS"]

@pytest.fixture
def earlier(monkeypatch):
    monkeypatch.setenv("KVRAFT_TOKEN", "earlier")

def test_undo(earlier, monkeypatch, kvraft_store):
    for _ in range(2):
        monkeypatch.setenv("SHOP_MODE", "test")
        monkeypatch.undo()
        assert os.environ["KVRAFT_ENDPOINTS"] == kvraft_store.endpoints
        assert os.environ.keys().isdisjoint({"KVRAFT_TOKEN", "SHOP_MODE"})
    monkeypatch.setenv("KVRAFT_TOKEN", "own")

def test_without_a_fixture():
    assert (os.environ["KVRAFT_ENDPOINTS"], os.environ["KVRAFT_TOKEN"]) == (SHELL, "shell")
"""
    status, said = run(code)

    assert status == 0, said
