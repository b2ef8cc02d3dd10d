"""Somebody's own cluster: the operator's commands, cut links, and keys apart from all others."""

import asyncio
import shlex
import sys
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft_chaos.cluster.access import PLAIN
from kvraft_chaos.cluster.observer import ClusterError
from kvraft_chaos.cluster.target import Unsupported
from kvraft_chaos.cluster.topology import NODES, client_link
from kvraft_chaos.history.run_directory import RunError
from kvraft_chaos.nemesis.plan import FAULTS, Plan, Step, write_plan
from kvraft_chaos.run.external_cluster import Commands, ExternalCluster, names_of, possible
from kvraft_chaos.run_options import Request
from kvraft_chaos.workloads.scope import Scope, Scoped
from kvraft_chaos.workloads.script import Answer, Call
from kvraft_client import NodeStatus, PeerStatus
from tests.support.chaos.fake_target import FakeProxies

pytestmark = pytest.mark.tier("slow")

PYTHON = shlex.quote(sys.executable)
WRITE = "import sys; open(sys.argv[1], 'a').write(' '.join(sys.argv[2:]) + chr(10))"
ADDRESSES = {name: f"[::{number}]:4379" for number, name in enumerate(NODES, 1)}


class FakeServer(FakeProxies):
    def heal(self, *names):
        for name in names:
            self.links[name].clear()


@pytest.fixture
def told(tmp_path):
    """`told()`: what the commands were called with, since the last time."""
    path = tmp_path / "told"
    path.touch()

    def lines():
        text = path.read_text()
        path.write_text("")
        return text.splitlines()

    lines.path = path
    return lines


@pytest.fixture
def cluster(told):
    words = f'{PYTHON} -c "{WRITE}" "{told.path}"'
    on = [f"{action}={words} {action} {{node}} {{host}}" for action in ("kill", "start")]
    on += [f"{action}={words} {action} {{node}}" for action in ("pause", "resume")]
    on += [
        f"{action}={words} {action} {{node}} {{peer}} {{peer_host}}" for action in ("cut", "join")
    ]
    made = ExternalCluster(FakeServer([]), ADDRESSES, Commands(on), PLAIN)
    made.server.links = {made.link(client_link(name)): {} for name in NODES}
    made.leader = lambda: "n1"
    return made


def struck(cluster, name, **arguments):
    fault = cluster.possible()[name]()
    fault.inject(cluster, arguments)
    return fault


def test_nodes_are_killed_and_started_by_command(cluster, told):
    fault = struck(cluster, "kill", node="leader")
    assert (told(), cluster.running("n1")) == (["kill n1 ::1"], False)
    fault.heal(cluster)
    assert (told(), cluster.running("n1")) == (["start n1 ::1"], True)


def test_a_partition_cuts_both_directions_once(cluster, told):
    first = struck(cluster, "isolate-leader")
    assert sorted(told()) == ["cut n1 n2 ::2", "cut n1 n3 ::3", "cut n2 n1 ::1", "cut n3 n1 ::1"]
    second = struck(cluster, "one-way", node="n1", direction="out")
    first.heal(cluster)
    assert sorted(told()) == ["join n1 n2 ::2", "join n1 n3 ::3"]
    second.heal(cluster)
    assert sorted(told()) == ["join n2 n1 ::1", "join n3 n1 ::1"]


def test_everything_is_repaired_whatever_the_faults_say(cluster, told):
    struck(cluster, "kill", node="n2")
    struck(cluster, "pause", node="n3")
    struck(cluster, "one-way", node="n1", direction="in")
    told()
    cluster.repair()
    assert sorted(told()) == ["join n1 n2 ::2", "join n1 n3 ::3", "resume n3", "start n2 ::2"]
    cluster.repair()
    assert told() == []


def test_links_of_clients_are_those_of_the_proxy(cluster, told):
    fault = struck(cluster, "delay", node="n2", where="clients", latency_ms=5, jitter_ms=0)
    assert len(cluster.server.links[cluster.link(client_link("n2"))]) == 2
    fault.heal(cluster)
    assert not any(cluster.server.links.values())
    assert told() == []


def test_links_between_nodes_can_only_be_cut(cluster):
    for name in ("flapping", "half-open", "delay"):
        fault = FAULTS[name]()
        given = {"node": "n1", "where": "peers", "latency_ms": 5, "jitter_ms": 0}
        with pytest.raises(Unsupported, match="can only be cut"):
            fault.inject(cluster, given)
        fault.heal(cluster)


def test_a_failed_command_is_reported_without_its_arguments():
    on = [f"kill={PYTHON} -c 'raise SystemExit(\"no such host\")'", "start=./no-such-program"]
    commands = Commands(on)
    with pytest.raises(ClusterError, match=r"--on kill: \S+: exit status 1: no such host"):
        commands.run("kill", {"node": "n1"})
    with pytest.raises(ClusterError, match=r"--on start: \./no-such-program: No such file"):
        commands.run("start", {"node": "n1"})
    with pytest.raises(Unsupported, match="there is no --on pause"):
        commands.run("pause", {"node": "n1"})


def test_values_never_become_words_or_options_of_the_format(told):
    line = f'kill={PYTHON} -c "{WRITE}" "{told.path}" "{{{{{{node}}}}}}"'
    Commands([line, "start=true"]).run("kill", {"node": "a b; {host}"})
    assert told() == ["{a b; {host}}"]


@pytest.mark.parametrize(
    ("on", "says"),
    [
        (["kill"], "give ACTION=COMMAND, one of kill, pause, cut, start, resume, join"),
        (["stop=x"], "give ACTION=COMMAND"),
        (["kill="], "--on kill: the command is empty"),
        (["kill='x"], "--on kill: No closing quotation"),
        (["kill=x", "kill=y"], "--on kill is given twice"),
        (["kill=x"], "--on kill and --on start must both be given: start is missing"),
        (["join=x"], "--on cut and --on join must both be given: cut is missing"),
        (["kill=x {nod}", "start=x"], "the placeholders are {node}, {host}, {peer}, {peer_host}"),
        (["kill=awk {", "start=x"], "the placeholders are"),
        (["kill=x {node.__class__}", "start=x"], "the placeholders are"),
    ],
)
def test_a_mistake_in_a_command_is_named_before_anything_runs(on, says):
    with pytest.raises(RunError) as refused:
        Commands(on)
    assert says in str(refused.value)


@pytest.mark.parametrize("option", ["--on=kill=x", "--ca=x", "--cert=x", "--key=x", "--cluster=x"])
def test_the_options_of_an_external_cluster_need_endpoints(option):
    refused = CliRunner().invoke(app, ["chaos", "run", "--workload=mix", option])
    name = option.partition("=")[0]
    assert (refused.exit_code, refused.stderr) == (
        3,
        f"kvraft: error: {name} needs --endpoints\n",
    )


def test_only_faults_that_are_possible_are_drawn_and_accepted(tmp_path):
    there = possible(Commands(["kill=x", "start=x"]))
    asked = {"workload": "mix", "names": ("a", "b", "c"), "possible": there}
    for seed in range(30):
        plan = Request(**asked, seed=seed).build_plan()
        assert plan.nodes == ("a", "b", "c")
        assert {step.fault for step in plan.steps} <= {"kill", "delay", "resets"}
        assert {step.arguments.get("where", "clients") for step in plan.steps} == {"clients"}
    with pytest.raises(RunError, match="isolate-leader is not possible with these --on commands"):
        Request(**asked, faults=["isolate-leader"]).build_plan()
    peers = {"node": "a", "where": "peers", "after_ms": 100}
    for step, says in (
        (Step(0, 100, "pause", {"node": "a"}), "pause is not possible with"),
        (Step(0, 100, "resets", peers), "step 0, resets: where: one of clients is needed here"),
    ):
        write_plan(Plan("mix", 1, 1_000, ("a", "b", "c"), (step,)), tmp_path / "plan.json")
        with pytest.raises(RunError, match=says):
            Request(plan=tmp_path / "plan.json", names=("a", "b", "c"), possible=there).build_plan()


# -- The cluster before the first fault


def well(*names, **other):
    """The statuses of a healthy cluster; `other` is different at the last node."""
    statuses = [
        NodeStatus(
            f"h{number}:1",
            name=name,
            role="follower",
            leader=names[0],
            quorum_reachable=True,
            peers=tuple(PeerStatus(peer, True, 0, 0) for peer in names if peer != name),
        )
        for number, name in enumerate(names)
    ]
    return [*statuses[:-1], replace(statuses[-1], **other)]


def names_in(statuses):
    client = SimpleNamespace(status=lambda: statuses)
    return names_of([], SimpleNamespace(client=lambda *_, **__: nullcontext(client)))


def test_a_healthy_cluster_is_known_by_its_names():
    assert names_in(well("b", "a", "c")) == {"a": "h1:1", "b": "h0:1", "c": "h2:1"}


@pytest.mark.parametrize(
    ("statuses", "says"),
    [
        (well("a", "b", "c", error="UNAVAILABLE"), "not healthy: h2:1: UNAVAILABLE"),
        (well("a", "b", "c", role="rejoining"), "not healthy: c: it is still rejoining"),
        (well("a", "b", "c", leader=None), "not healthy: c: it has no leader"),
        (well("a", "b", "c", quorum_reachable=False), "not healthy: c: it has no leader"),
        (
            well("a", "b", "c", peers=(PeerStatus("a", False, 0, None),)),
            "not healthy: c: not connected to a",
        ),
        (well("a", "b", "c", leader="b"), "do not follow the same leader"),
        (well("a", "b", "c", cluster_id=7), "belong to different clusters"),
        (well("a", "b", "c", name="b"), "a node is listed twice; found a, b"),
        (well("a", "b", "c", name="c; rm"), "its name 'c; rm' is not safe to use in commands"),
        (well("a", "b", "c")[:2], "all nodes must be listed: c is missing"),
        (well("a"), "3 or 5 nodes is needed, and this one has 1"),
    ],
)
def test_a_cluster_that_is_not_well_or_not_whole_is_refused(statuses, says):
    with pytest.raises(RunError) as refused:
        names_in(statuses)
    assert says in str(refused.value)


# -- Keys of a run


class Store:
    """Notes calls, and answers with `result`."""

    def __init__(self, result):
        self.result, self.asked = result, None

    async def perform(self, call):
        self.asked = call
        return Answer("ok", self.result)


@pytest.mark.parametrize(
    ("call", "sent", "result", "got"),
    [
        (Call("get", "k"), Call("get", "p/k"), {"value": "v"}, {"value": "v"}),
        (
            Call("list", "k"),
            Call("list", "p/k"),
            {"entries": [["p/k1", "v", 3]]},
            {"entries": [["k1", "v", 3]]},
        ),
        (
            Call(
                "txn", None, {"when": [["absent", "a"]], "then": [["put", "b", "v"], ["list", ""]]}
            ),
            Call(
                "txn",
                None,
                {"when": [["absent", "p/a"]], "then": [["put", "p/b", "v"], ["list", "p/"]]},
            ),
            {"succeeded": True, "results": [{}, {"entries": [["p/b", "v", 3]]}]},
            {"succeeded": True, "results": [{}, {"entries": [["b", "v", 3]]}]},
        ),
        (
            Call("log", "k"),
            Call("log", "p/k", {"within": "p/", "since": 7}),
            [[8, "p/k", None]],
            [[8, "k", None]],
        ),
        (
            Call("watch", "k", {"from": 8}),
            Call("watch", "p/k", {"from": 8}),
            {"events": [[8, "p/k", "v"]], "through": 8},
            {"events": [[8, "k", "v"]], "through": 8},
        ),
        (
            Call("fenced_put", "k", {"value": "v", "lock": "l", "token": 1}),
            Call("fenced_put", "p/k", {"value": "v", "lock": "p/l", "token": 1}),
            {"mod_revision": 9},
            {"mod_revision": 9},
        ),
        (Call("grant", None, {"ttl_ms": 1}), Call("grant", None, {"ttl_ms": 1}), {}, {}),
    ],
    ids=lambda value: value.f if isinstance(value, Call) else "",
)
def test_keys_have_the_prefix_of_the_run_in_the_store_only(call, sent, result, got):
    store = Store(result)
    answer = asyncio.run(Scoped(store, Scope("p/", 7)).perform(call))

    assert store.asked == sent
    assert answer.result == got
