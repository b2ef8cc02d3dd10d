"""The benchmarks run on real nodes and report their figures. The speed does not matter here."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import grpc
import pytest

from benchmarks import __main__ as runner
from benchmarks.catalog import PARTS, TESTS
from benchmarks.loads.callers import GO, Callers
from benchmarks.part import Store
from benchmarks.work import record
from kvraft.etcd.kv_pb2 import PutRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT
from tests.harness.releases import LAST_RELEASE, folder_of

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

COMMAND = sys.executable, "-m", "benchmarks"
SELECTIONS = {
    "distance": ["--case=of 2 ms"],
    "growth": ["--case=10,000", "--case=65,536"],
    "pairs": [
        "--case=write flood + read flood",
        "--case=large lists + large delete",
        "--case=large values + leaked streams",
        "--case=backup + slow follower",
    ],
    "outage": ["--case=SIGSTOP, 1 sync", "--case=-9`, 4 processes"],
}
"""The other cases of these parts differ only in their numbers, or combine the same loads."""
ROWS = {
    **{name: len(PARTS[name].cases) for name in ("throughput", "contention")},
    "distance": 14, "access": 3, "growth": 2, "failover": 13, "startup": 3, "outage": 4,
    "memory": 3, "mixed": 3, "checker": 8, "watches": 16, "leases": 9, "busy": 7, "overload": 19,
    "large-store": 13, "churn": 11, "fleet": 20, "events": 14, "pairs": 8, "sync": 26,
    "patient": 15, "crowded-key": 12, "large-values": 3, "history": 1,
    "archive": 11, "archive-restore": 4,
}  # fmt: skip


def measured(folder, part, *options):
    """Run a part at its tiny size, and return each store's figures by name."""
    file = folder / "bench.json"
    subprocess.run([*COMMAND, part, "--quick", f"--json={file}", *options], cwd=ROOT, check=True)
    results = json.loads(file.read_text())[part]
    assert results["errors"] == {}
    (stores,) = results["rounds"]
    return [{each["name"]: each for each in figures} for figures in stores.values()]


def test_the_runner_measures_a_real_cluster(tmp_path, capfd):
    case = "CAS, 1 caller"

    (figures,) = measured(tmp_path, "throughput", f"--case={case}", "--beside=none")

    assert list(figures) == [case]
    assert min(figures[case]["value"], *figures[case]["details"].values()) > 0
    assert f"\n| {case} | " in capfd.readouterr().out


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("part", PARTS)
def test_each_part_reports_its_figures(part, tmp_path):
    if PARTS[part].runs_on_etcd:
        tools.require("go")

    own, *others = measured(tmp_path, part, *SELECTIONS.get(part, ()))

    assert (len(own), len(others)) == (ROWS[part], PARTS[part].runs_on_etcd)
    for figures in (own, *others):
        assert figures.keys() <= own.keys()
        assert next(iter(figures.values()))["value"] > 0


@pytest.mark.long
def test_a_failed_test_fails_the_run_after_the_other_parts(monkeypatch, tmp_path):
    monkeypatch.setitem(TESTS, "kubernetes", "no-such-file")
    monkeypatch.setattr(runner, "_measure", lambda name, *_: (tmp_path / name).touch() or [])

    assert runner.main(["kubernetes", "checker"]) == 1
    assert (tmp_path / "checker").exists()


@pytest.mark.long
def test_a_release_is_measured_with_its_own_nodes_and_client(tmp_path):
    variable = f"PYTHONPATH={folder_of(LAST_RELEASE)}"
    with (
        Store("release", LAST_RELEASE).cluster(size=1) as cluster,
        Callers("python", "cas", 1).running(cluster.start()) as (client,),
    ):
        for process in (cluster[0], client):
            assert variable in Path(f"/proc/{process.pid}/environ").read_text()

    own, released = measured(tmp_path, "throughput", "--case=unary", f"--beside={LAST_RELEASE}")
    assert list(own) == list(released) == ["CAS by unary calls, 64 callers"]
    own, released = measured(tmp_path, "growth", "--case=10,000", f"--beside={LAST_RELEASE}")
    assert list(own) == list(released) == ["10,000 keys"]


@pytest.mark.long
@pytest.mark.parametrize("store", ["kvraft", "etcd"])
def test_the_go_client_checks_each_reply(store, tmp_path, capfd):
    with (
        Cluster(tmp_path, 1, etcd=tools.etcd() if store == "etcd" else None) as cluster,
        grpc.insecure_channel(cluster.start().endpoints) as channel,
    ):
        for workload, problem in ("cas", "conflict on"), ("read", "value of"):
            with Callers(GO, workload, 2).running(cluster) as (client,):
                KVStub(channel).Put(PutRequest(key=b"go/00000000001", value=b"another writer's"))
                client.send(0, 60)
                assert client.wait() == 1
            assert f"unexpected {problem} go/00000000001" in capfd.readouterr().err


@pytest.mark.long
def test_the_counts_of_work_repeat():
    operations = ["lone-put", "lone-cas", "lone-lock", "keepalive-burst"]

    first, second = (record.count(each, None) for each in (operations, operations[::-1]))

    assert record.reproducible(first) == record.reproducible(second)
    assert 0 < first["lone-cas, client"] < first["lone-lock, client"]


@pytest.mark.long
def test_a_tenth_more_work_per_put_fails(tmp_path):
    for folder in ("kvraft", "benchmarks", "tests/harness"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    counts = record.count(["put", "lone-put"], None)
    (tmp_path / record.RECORD.relative_to(ROOT)).write_text(json.dumps({record.PYTHON: counts}))
    handlers, line = tmp_path / "kvraft/api/etcd/keys.py", "command = put_command(request)"
    waste = "_ = 0; " * (counts["put, leader"] // 10 // 2)  # two bytecodes each
    handlers.write_text(handlers.read_text().replace(line, waste + line))

    command = [*COMMAND, "work", "--case=put"]
    done = subprocess.run(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True, check=False)

    failed = {line.split(": ")[1] for line in done.stderr.splitlines() if line.startswith("FAILED")}
    assert (done.returncode, failed) == (1, {"put, leader", "put, all nodes"})
