"""`kvraft archive` against real nodes."""

import json
import shlex
import shutil
import stat
import time
from datetime import datetime

import grpc
import pytest

from kvraft.etcd.maintenance_pb2 import DefragmentRequest
from kvraft.etcd.maintenance_pb2_grpc import MaintenanceStub
from kvraft.v1.cluster_pb2 import SnapshotRequest
from kvraft_client import KvraftError
from kvraft_client import operations as op
from kvraft_client._sync.backups import download_backup
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.archiver import ArchiverProcess
from tests.support.processes.command_line import kvraft
from tests.support.processes.upgrades import install

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

ARCHIVED, GAP = (f"kvraft_last_archive{it}_timestamp_seconds" for it in ("", "_gap"))


@pytest.fixture
def single(tmp_path):
    with Cluster(
        tmp_path, 1, metrics=True, options=["--audit-log", f"{tmp_path}/audit"]
    ) as cluster:
        yield cluster.start()


def put(cluster, key, value):
    with cluster.client() as kv:
        return kv.put(key, value).mod_revision


def restored(directory, key, *options):
    file = directory.with_name("restored")
    done = kvraft("archive", "restore", directory, file, *options)
    assert done.exit_code == 0, done.output
    return kvraft("snapshot", "read", file, key).stdout


def test_an_archiver_reports_its_progress_and_stores_the_last_write_when_it_is_stopped(single):
    first = put(single, "k", "1")
    with ArchiverProcess(single) as archiver:
        archiver.catch_up()
        idle_since = time.time()
        until(lambda: single[0].metric(ARCHIVED) > idle_since)
        assert (
            single[0].metric(GAP),
            single[0].metric("kvraft_last_backup_timestamp_seconds"),
        ) == (0, 0)
        second = ArchiverProcess(single)
        assert (second.process.wait(), "another archiver" in second.log) == (1, True)
        before = {it: it.read_bytes() for it in archiver.directory.glob("*/*")}
        put(single, "k", "2")
        assert archiver.stop() == 0

    directory = archiver.directory
    assert restored(directory, "k") == "2"
    assert restored(directory, "k", "--at", f"rev:{first}") == "1"
    assert all(path.read_bytes().startswith(data) for path, data in before.items())
    modes = {stat.S_IMODE(each.stat().st_mode) for each in (directory, *directory.rglob("*"))}
    assert modes == {0o600, 0o700}
    single[0].stop()
    events = [json.loads(line) for line in (single.folder / "audit").read_text().splitlines()]
    assert [(it["event"], it.get("with_history")) for it in events] == [
        ("archive", None),
        ("backup", 1),
    ]


@pytest.mark.tier("release")
def test_an_archiver_holds_back_no_log_and_records_the_gap(single):
    put(single, "k", "before")
    with ArchiverProcess(single) as archiver, single.client() as kv:
        archiver.catch_up()
        before = f"@{archiver.reached_s():.3f}"
        archiver.kill()
        for _ in range(10):  # the node reads these from its disk
            kv.put("large", bytes(1_000_000))
        archiver.start()
        archiver.catch_up()
        assert "gap" not in archiver.log
        archiver.kill()
        kv.put("k", "missed")
        missed = f"@{time.time():.3f}"
        for _ in range(20):  # more than the node retains behind a snapshot
            kv.put("large", bytes(1_000_000))
        with grpc.insecure_channel(single.endpoints) as channel:
            MaintenanceStub(channel).Defragment(DefragmentRequest(), timeout=LIMIT_S)
        archiver.start()
        kv.put("k", "after")
        archiver.catch_up()
        until(lambda: single[0].metric(GAP))

    checked = kvraft("archive", "check", archiver.directory, "-o", "json")
    assert (checked.exit_code, len(json.loads(checked.stdout)["periods"])) == (2, 2)
    refused = kvraft("archive", "restore", archiver.directory, single.folder / "no", "--at", missed)
    assert (refused.exit_code, "gap" in refused.stderr) == (1, True)
    assert not (single.folder / "no").exists()
    assert restored(archiver.directory, "k", "--at", before) == "before"
    assert restored(archiver.directory, "k") == "after"


@pytest.mark.tier("release")
def test_a_store_that_was_bootstrapped_by_mistake_gets_its_own_timeline(single):
    put(single, "k", "real")
    with ArchiverProcess(single, "--keep", "1s") as archiver:
        archiver.catch_up()
        (real,) = archiver.timelines()
        single.kill()
        shutil.rmtree(single[0].data)
        single.start()
        put(single, "k", "mistake")
        until(lambda: len(archiver.timelines()) == 2)
        archiver.catch_up()
        (mistake,) = set(archiver.timelines()) - {real}
        (oldest, *_) = sorted(mistake.glob("*.base"))
        until(lambda: put(single, "other", "1") and not oldest.exists())

    for words in (
        ["check", archiver.directory],
        ["restore", archiver.directory, single.folder / "no"],
    ):
        refused = kvraft("archive", *words)
        assert (refused.exit_code, str(real) in refused.stderr) == (1, True)
    assert (restored(real, "k"), restored(mistake, "k")) == ("real", "mistake")


@pytest.mark.tier("release")
@pytest.mark.parametrize("writes", [1, 20])
def test_a_node_on_an_older_copy_of_its_data_cannot_extend_the_timeline(single, writes):
    (node,), copy = single, single.folder / "copy"
    node.options += ["--disposable-data", "true"]  # the node does not notice the copy
    node.stop()
    shutil.copytree(node.data, copy)
    single.start()
    with ArchiverProcess(single) as archiver:
        archiver.catch_up()
        for _ in range(5):
            put(single, "k", "real")
        archiver.stop()
        node.stop()
        shutil.rmtree(node.data)
        copy.rename(node.data)
        single.start()
        for _ in range(writes):
            put(single, "k", "other")
        archiver.start()
        until(lambda: "contradicts" in archiver.log)
        assert archiver.stop() == 0
    assert restored(archiver.directory, "k") == "real"


@pytest.mark.tier("release")
def test_an_archiver_skips_older_nodes_and_outlasts_a_rollback(tmp_path):
    with Cluster(tmp_path, release="2.0") as cluster, ArchiverProcess(cluster.start()) as archiver:
        put(cluster, "k", "1")
        until(lambda: "needs a node of kvraft 2.1" in archiver.log)
        with cluster.client() as kv, pytest.raises(KvraftError, match="history"):
            download_backup(kv._caller, SnapshotRequest(with_history=True), tmp_path / "base", 5, 5)
        assert (archiver.timelines(), (tmp_path / "base").exists()) == ([], False)

        follower = next(node for node in reversed(cluster.nodes) if node is not cluster.leader())
        install(None, follower)
        archiver.catch_up()
        install("2.0", follower)
        revision = put(cluster, "k", "2")
        put(cluster, "k", "3")
        install(None, follower)
        archiver.catch_up()

    assert kvraft("archive", "check", archiver.directory).exit_code == 0
    assert restored(archiver.directory, "k", "--at", f"rev:{revision}") == "2"


@pytest.mark.tier("release")
def test_a_backup_tells_its_time_and_the_last_release_restores_it(single):
    put(single, "k", "1")
    file, began = single.folder / "backup", time.time()
    assert kvraft("snapshot", "save", file, "--endpoints", single.endpoints).exit_code == 0
    told = json.loads(kvraft("snapshot", "check", file, "-o", "json").stdout)
    assert began - 0.001 <= datetime.fromisoformat(told["time"]).timestamp() <= time.time()
    assert told["time"] in kvraft("snapshot", "check", file).stdout

    old = single.add("old")
    old.release = "2.0"
    old.start("--restore", str(file), peers=[old])
    single.wait_ready([old])
    with old.client() as kv:
        assert kv.get("k").value == b"1"


@pytest.mark.tier("release")
def test_undo_joins_the_archive_with_the_history(single):
    with ArchiverProcess(single) as archiver, single.client() as kv:
        archiver.catch_up()
        kv.set_limits({"history_bytes": 16 << 20})
        for name in "abc":
            kv.put(f"app/{name}", "good")
        since = f"rev:{kv.get('app/c').mod_revision + 1}"
        mistake = kv.txn(then=[*(op.delete(f"app/{it}") for it in "abc"), op.put("z", "")])
        kv.put("app/b", "archived")
        for _ in range(20):
            kv.put("large", bytes(1_000_000))
            archiver.catch_up()
        words = [
            "undo",
            "app/",
            "--since",
            since,
            "--until",
            f"rev:{mistake.revision}",
            "--endpoints",
            single.endpoints,
        ]
        assert "--archive" in kvraft(*words).stderr
        archiver.catch_up()
        archiver.stop()
        kv.put("app/c", "live")

        report = kvraft(*words, "--archive", archiver.directory)
        assert report.exit_code == 2, report.output
        applied = kvraft(*shlex.split(report.stdout.splitlines()[-1])[1:])
        assert applied.exit_code == 2, applied.output
        assert [it.value for it in kv.list("app/")] == [b"good", b"archived", b"live"]

        kv.put("app/d", "after the archive's end")
        until_now = f"rev:{kv.get('app/d').mod_revision}"
        both = [*words[:5], until_now, *words[6:], "--archive", archiver.directory, "--apply"]
        applied = kvraft(*both)
        assert applied.exit_code == 0, applied.output
        assert [it.value for it in kv.list("app/")] == [b"good"] * 3

        for _ in range(20):
            kv.put("large", bytes(1_000_000))
        hole = kvraft(*words, "--archive", archiver.directory, "--apply")
        assert (hole.exit_code, "the archive ends at" in hole.stderr) == (1, True)
