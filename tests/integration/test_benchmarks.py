"""The benchmarks: every part runs and reports its figures. How fast it is does not matter here."""

import json
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from benchmarks import one_loop, table, versus_release
from benchmarks.__main__ import PARTS, _together, main
from benchmarks.contenders import GO_CAS, GO_READ, OWN, RELEASED, contenders
from benchmarks.distance import LOADS, OWN_CLIENT
from benchmarks.go_load import go_client, has_go
from benchmarks.peers.etcd import EtcdClient
from benchmarks.releases import LAST_RELEASE, is_in_clone
from benchmarks.report import Row, spread
from kvraft.cli.admin import local_cluster
from kvraft_client import AsyncClient

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parents[2]
GO_FIGURES = (
    {"CAS from Go, 64 callers", "linearizable read from Go, 64 callers"} if has_go() else set()
)
CLIENTV3_FIGURES = {
    "put by clientv3, 64 callers",
    "linearizable read by clientv3, 64 callers",
    "range of 10,000 keys by clientv3, 2 callers",
    "one caller's puts and reads beside ranges, 2 callers",
    "longest of one caller's puts and reads beside ranges, 2 callers",
}
FIGURES = {
    "startup": {"three fresh nodes to the first write"},
    "failover": {"failover, kill -9 of the leader", "failover, SIGSTOP of the leader"},
    "mixed": {
        "longest loop iteration, mixed load, leader",
        "longest loop iteration, mixed load, followers",
        "terms, mixed load",
    },
    "outage": {
        "restart of all nodes to serving, 8 clients",
        *(
            f"outage, {fault} of all nodes, {group}"
            for fault in ("kill -9", "SIGSTOP")
            for group in ("async clients: 1", "sync clients: 1", "async clients: 2")
        ),
    },
    "writes": {"put, 1 callers", "put, 16 callers"},
    "access": {"CPU time of a put with access control on, 64 callers"},
    "memory": {
        "resident, no keys",
        "resident, 500 keys of 256 B",
        "resident, after 1000 overwrites",
        "resident, after the restart",
        "kill -9 of all three, restart to serving",
    },
    "cas": {
        "CAS, 1 caller",
        "CAS, 16 callers",
        "CAS, 64 callers",
        "CAS in separate processes, 2 callers",
    },
    "reads": {"linearizable read, 1 caller"},
    "unary": {"CAS by unary calls, 64 callers"},
    "go": GO_FIGURES,
    "clientv3": CLIENTV3_FIGURES if has_go() else set(),
    "unbatched": {
        *GO_FIGURES,
        "CAS by unary calls, 64 callers",
        "CAS in separate processes, 2 callers",
        "CAS, 1 caller",
    },
    "distance": {f"round trip of 2 ms, {load.name}" for load in LOADS if has_go()},
    "memory-peers": {"a node with 500 keys of 256 B"},
    "snapshots": {
        "longest write, quiet, 1000 keys",
        "longest write, snapshot, 1000 keys",
        "longest write, snapshot download, 1000 keys",
    },
    "hot-key": {
        "update add, 64 callers",
        "modify, 64 callers",
        "modify, 64 callers, p99",
    },
    "watchers": {"event latency, 20 watchers, 20 writes/s"},
    "lock": {
        "lock cycles, 1 callers",
        "lock cycles, 16 callers",
        "hand-over, 8 waiters",
    },
    "overload": {
        "puts, saturated",
        "puts acknowledged, 4 times as many offered",
        "ratio of overloaded to saturated rate",
        "p99 of acknowledged puts under overload",
        "leases kept under overload, of 20",
    },
    "checker": {
        "100 operations, with revisions",
        "100 operations, 2 % unknown",
        "100 operations, 10 % unknown",
        "100 operations, one stale read",
        "100 operations, no revisions, 5 values",
        "100 operations, no revisions, 5 values, 2 % unknown",
        "100 operations, no revisions, one wrong read",
        "2 keys of 100 operations each",
    },
    "scale": {"1,000 keys", "values of 65,536 B"},
    "leases": {
        "leader, 50 leases of 3 s, granted at once",
        "leases kept of 50, granted at once",
        "leader, 50 leases of 3 s, granted evenly",
        "leases kept of 50, granted evenly",
    },
}


def measured(part, file):
    assert main([part, "--quick", "--json", str(file)]) == 0
    return json.loads(file.read_text())


@pytest.mark.parametrize("part", PARTS)
def test_each_benchmark_reports_its_figures(part, tmp_path):
    if not FIGURES[part]:
        pytest.skip("Go is not installed")
    written = measured(part, tmp_path / "bench.json")

    assert written["quick"] is True
    assert list(written["load_before"]) == [part]
    rows = {row["name"]: row for row in written["rows"]}
    peers = "etcd", "ZooKeeper", "Redis", RELEASED, OWN_CLIENT  # each is a row of its own
    own = {name for name in rows if not any(peer in name for peer in peers)}
    assert own == FIGURES[part]
    for row in rows.values():
        if row["store"]:
            assert row["details"]["rate"] == row["spread"]["median"]
            assert 0 < row["details"]["p50_ms"] <= row["details"]["p99_ms"]
            assert row["details"]["failed"] == row["details"]["unknown"] == 0
        found = row["spread"]
        assert 0 < found["low"] <= found["median"] <= found["high"], row
        assert found["count"] >= 1
        assert row["met"] is (all_met(row) if row["goals"] or row["least"] else None)


def all_met(row):
    found = row["spread"]
    return all(found[which] <= most for which, most in row["goals"].items()) and all(
        found[which] >= least for which, least in row["least"].items()
    )


def test_a_missed_goal_is_reported():
    row = Row("figure", "s", spread([0.1, 0.2, 1.5]), {"median": 0.3, "high": 1.0})

    assert row.met is False
    assert Row("figure", "s", spread([0.1, 0.2, 1.0]), row.goals).met is True


def test_benchmarks_of_the_same_stores_run_together():
    assert [name for name, _ in _together(["failover", "reads", "lock", "cas"])] == [
        "failover",
        "reads, cas",
        "lock",
    ]
    assert dict(_together(["lock"])) == {"lock": PARTS["lock"]}


@pytest.mark.skipif(
    (Path(sys.executable).parent / "etcd").exists(), reason="etcd stands beside the interpreter"
)
def test_a_store_that_is_not_installed_is_named_and_left_out(tmp_path, monkeypatch, capsys):
    file = tmp_path / "bench.json"
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setenv("COLUMNS", "120")
    measured("unary", file)
    told = capsys.readouterr().out
    assert table.main([str(file)]) == 0
    markdown = capsys.readouterr().out

    assert "skipped because not installed: etcd" in told
    assert "| operations per second | kvraft | kvraft's goal |" in markdown
    assert "\n| CAS by unary calls, 64 callers | " in markdown
    assert "etcd" not in markdown


@pytest.mark.skipif(not is_in_clone(LAST_RELEASE), reason="the release is not in this clone")
def test_the_last_release_is_measured_with_its_own_servers(monkeypatch):
    def code_of(pid):
        """Return where the process finds the server's package and the client's."""
        variables = Path(f"/proc/{pid}/environ").read_text().split("\0")
        environment = dict(each.split("=", 1) for each in variables if each)
        program = "import kvraft, kvraft_client; print(kvraft.__file__, kvraft_client.__file__)"
        command = [sys.executable, "-c", program]
        return subprocess.check_output(command, env=environment, text=True).split()

    monkeypatch.setattr(local_cluster, "subprocess", subprocess)  # a fork has the present code
    (released,) = (each for each in contenders() if each.kind == RELEASED)
    before = dict(os.environ)
    with released.servers() as servers:
        files = code_of(servers.pids[0])

    assert ["kvraft-release-" in file for file in files] == [True] * 2
    assert dict(os.environ) == before


@pytest.mark.skipif(not is_in_clone(LAST_RELEASE), reason="the release is not in this clone")
def test_a_part_is_compared_with_the_last_release(capsys):
    status = versus_release.main(["memory", "--quick", "--rounds", "1"])

    told = capsys.readouterr().out
    lines = [[cell.strip() for cell in line.split("│")[1:-1]] for line in told.splitlines()]
    rows = {cells[0]: cells for cells in lines if cells}
    assert rows.keys() == FIGURES["memory"]
    _, unit, own, released, ratio, *_ = rows["resident, no keys"]
    assert unit == "MiB"
    assert float(ratio.split()[0]) == pytest.approx(float(own) / float(released), abs=0.02)
    assert status == ("WORSE" in told)


@pytest.mark.skipif(not has_go(), reason="Go is not installed")
@pytest.mark.parametrize("kind", [OWN, "etcd"])
def test_the_go_client_checks_each_reply(kind, capfd):
    contender = next((each for each in contenders() if each.kind == kind), None)
    if contender is None:
        pytest.skip(f"{kind} is not installed")

    async def run(servers):
        client_type = AsyncClient if kind == OWN else EtcdClient
        async with contender.client(servers) as store, client_type(servers.endpoints) as other:
            for workload, problem in (GO_CAS, "conflict on"), (GO_READ, "value of"):
                with go_client(kind, workload, 2, servers.endpoints[store.leader]) as client:
                    await other.put(b"go/00000000001", b"from another writer")
                    with pytest.raises(RuntimeError, match="exited early"):
                        await client.closed_loop(2.0, warm_s=0.0, at_edge=lambda: None)
                assert f"unexpected {problem} go/00000000001" in capfd.readouterr().err

    with closing(one_loop), contender.servers() as servers:
        one_loop.run(run(servers))


def test_an_unknown_part_is_one_clear_line():
    command = [sys.executable, "-m", "benchmarks", "failovr"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert done.returncode == 2
    assert "unknown part 'failovr'; choose from startup, failover" in done.stderr
