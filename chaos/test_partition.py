"""The run of `make partition` convicts each minority bug, and passes correct nodes.

Each run has a new seed, which the progress messages show.
"""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace

import grpc
import pytest

from kvraft_chaos.cluster.observer import NodeError
from kvraft_chaos.cluster.topology import around
from kvraft_chaos.machine import ProcessReaper
from kvraft_chaos.nemesis.plan import write_plan
from kvraft_chaos.proxy.toxiproxy_client import find_binary, real_server
from kvraft_chaos.run.quorum_calls import Fixture, quorum_calls
from kvraft_chaos.run.sweeps import Sweep
from kvraft_chaos.run_options import Request
from kvraft_client import Client, Outcome
from tests.harness.paths import ROOT
from tests.harness.waiting import own_time

BUGS = {"local-reads": "get", "minority-writes": "cas", "minority-leases": "grant"}
"""Each control, with the operation that its minority acknowledges."""
REFUSAL_SECONDS = 6.0
"""Without a quorum a node answers after an election timeout (1.1 s), unless the machine is busy."""
WAIT_SECONDS = 20.0
"""The callers' deadline. It is far longer, so that a hanging call differs from a refusal."""
five_times = pytest.mark.usefixtures("_repetition")


@pytest.fixture(params=range(5))
def _repetition():
    """Repeat a test."""


@pytest.fixture
def run(tmp_path, progress):
    """Run the command, require a verdict for it and each partition, and return their findings."""

    def command(verdict, option="--faults=partition", toxiproxy="embedded"):
        done = subprocess.run(
            [sys.executable, "-m", "kvraft", "chaos", "run", option, "--out=run", "--json"],
            cwd=tmp_path,
            env={**os.environ, "TOXIPROXY_URL": toxiproxy},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == {"valid": 0, "invalid": 1}[verdict], done.stderr
        result = json.loads(done.stdout)
        progress(f"seed {result['seed']}: {result['verdict']}")
        partitions = [each for each in result["findings"] if each["checker"] == "split-brain"]
        assert [each["verdict"] for each in partitions] == [verdict] * 3, done.stderr
        return partitions

    return command


def history(folder):
    return [json.loads(line) for line in (folder / "run/history.jsonl").read_text().splitlines()]


@contextmanager
def busy_processes(count):
    with closing(ProcessReaper()) as reaper, ExitStack() as stack:
        for _ in range(count):
            process = subprocess.Popen(
                [sys.executable, "-c", "while True: pass"], start_new_session=True
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            reaper.watch(process.pid)
        yield


@pytest.mark.exclusive
def test_every_node_is_probed_and_minorities_refuse(run, tmp_path):
    run("valid")

    events = history(tmp_path)
    probed = [each for each in events if (each["key"] or "").startswith("~probe/")]
    kinds = {"get", "cas", "grant", "acquire"}
    for node in ("n1", "n2", "n3"):
        assert {it["f"] for it in probed if (it["node"], it["type"]) == (node, "ok")} >= kinds
    assert {it["f"] for it in probed if (it["error"] or "").startswith("NO_QUORUM")} >= kinds
    assert all(each["node"] for each in events if each["type"] == "ok")
    calls = quorum_calls(Fixture(b"")).values()
    refused = {it["f"] for it in probed if (it["error"] or "").startswith("NO_QUORUM")}
    assert refused >= {call.name for call in calls if not call.is_etcd}
    assert {it["f"] for it in probed} >= {call.name for call in calls}


async def refusal(channel, call):
    """Require that the node itself refuses a call promptly, and return the call's outcome."""
    start = own_time()
    with pytest.raises(NodeError) as caught:
        await call.send(channel, (), WAIT_SECONDS)
    assert own_time() - start <= REFUSAL_SECONDS, call.name
    assert caught.value.failure.reason is not None, call.name
    return caught.value.outcome


@pytest.mark.parametrize("refuses_connections", [False, True])
def test_an_isolated_leader_refuses_promptly_and_its_lease_survives(cluster, refuses_connections):
    asyncio.run(check_isolated_leader(cluster, refuses_connections=refuses_connections))


async def check_isolated_leader(cluster, *, refuses_connections):
    leader = cluster.wait_for_leader()
    links = [cluster.link(name) for name in around(leader)]
    async with grpc.aio.insecure_channel(cluster.endpoint(leader)) as channel:
        sweep = Sweep(leader, channel)
        await sweep.prepare()
        names = "KV.Get", "KV.CompareAndSet", "Lease.Grant", "Lease.KeepAlive"
        calls = [sweep.calls[name] for name in names]
        for link in links:
            if refuses_connections:
                cluster.proxies.set_enabled(link, enabled=False)
            else:
                cluster.proxies.cut_silent(link)

        outcomes = await asyncio.gather(*(refusal(channel, call) for call in calls))
        assert outcomes[0] is Outcome.NOT_APPLIED
        cluster.wait_for_leader([name for name in cluster.names if name != leader])
        cluster.wait(lambda: cluster.leader([leader]) is None, WAIT_SECONDS, "it steps down")
        # The old leader now proposes nothing, so no outcome is unknown.
        outcomes = await asyncio.gather(*(refusal(channel, call) for call in calls))
        assert set(outcomes) == {Outcome.NOT_APPLIED}

        cluster.proxies.heal(*links)
        with Client(cluster.endpoint(leader), timeout=WAIT_SECONDS) as kv:
            assert kv.leases.keep_alive(calls[-1].fields["lease_id"]).ttl_ms > 0


@pytest.mark.long
@five_times
@pytest.mark.parametrize("bug", BUGS)
def test_a_minority_bug_is_convicted(run, tmp_path, bug):
    plan = Request(faults=["partition"]).build_plan()
    write_plan(replace(plan, negative=bug), tmp_path / "plan.json")

    partitions = run("invalid", "--plan=plan.json")

    events = history(tmp_path)
    shown = {events[at]["f"] for each in partitions for at in each["contradiction"]}
    assert shown - quorum_calls(Fixture(b"")).keys() == {BUGS[bug]}


@pytest.mark.long
@five_times
def test_correct_nodes_are_valid(run):
    run("valid")


@pytest.mark.long
@five_times
def test_correct_nodes_are_valid_beside_busy_processes(run):
    with busy_processes(4):
        run("valid")


@pytest.mark.long
def test_correct_nodes_are_valid_with_the_real_toxiproxy(run):
    binary = find_binary(os.environ, ROOT / ".tools")
    if binary is None:
        pytest.skip("no toxiproxy-server found (scripts/install_toxiproxy.sh builds it)")
    with real_server(binary) as server:
        run("valid", toxiproxy=server.url)
