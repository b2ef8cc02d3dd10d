"""lease, status, hash, transfer, snapshot."""

import json
import re
import socket
import sys
import time
from unittest.mock import Mock

import click
import grpc
import pytest

from kvraft.cli.admin.snapshots import backup_target
from kvraft.cli.admin.status import named_problems, print_nodes
from kvraft.cli.ui.arguments import names_in
from kvraft.problems import Code
from kvraft.v1 import cluster_pb2, kv_pb2
from kvraft_client._results.cluster import NodeStatus, NodeWarning, PeerStatus
from tests.harness.paths import ROOT
from tests.harness.waiting import be_patient
from tests.support.client.fake_answers import NO_QUORUM, deny
from tests.support.client.fake_node import FakeNode

pytestmark = pytest.mark.tier("slow")


def test_leases_as_json(kvraft, node):
    granted = json.loads(kvraft("lease", "grant", "10", "-o", "json").stdout)
    lease_id = str(granted["lease_id"])

    assert granted == {"lease_id": "1", "ttl_ms": 10_000}
    assert json.loads(kvraft("lease", "keepalive", lease_id, "-o", "json").stdout) == granted
    for key in b"a", b"\xff":
        node.store.put(key, b"", lease_id=1)
    node.store.advance(1.5)
    assert json.loads(kvraft("lease", "show", lease_id, "-o", "json").stdout) == {
        "lease_id": "1",
        "ttl_ms": 10_000,
        "remaining_ms": 8_500,
        "keys": [{"key": "a"}, {"key_base64": "/w=="}],
    }
    assert json.loads(kvraft("lease", "list", "-o", "json").stdout) == {
        "leases": [{"lease_id": "1", "ttl_ms": 10_000, "remaining_ms": 8_500, "keys": 2}]
    }
    assert json.loads(kvraft("lease", "revoke", lease_id, "-o", "json").stdout) == {
        "lease_id": "1",
        "deleted": 2,
    }


@pytest.mark.parametrize(
    ("words", "call"),
    [
        (("lease", "grant", "10"), "Grant"),
        (("lease", "revoke", "100"), "Revoke"),
        (("invariant", "set", "k", "--min", "0"), "SetInvariant"),
        (("invariant", "remove", "k"), "SetInvariant"),
    ],
)
def test_commands_that_change_the_store_accept_fences_and_keys(kvraft, node, words, call):
    node.script[call] = [deny(grpc.StatusCode.FAILED_PRECONDITION, "STALE_FENCE")]
    kvraft(*words, "--fence", "jobs=7", "--idempotency-key", "import-17")
    (request,) = node.named(call)

    assert [(each.lock, each.token) for each in request.fences] == [(b"jobs", 7)]
    assert request.identity.idempotency_key == b"import-17"


def test_leases_for_people(kvraft, node):
    assert kvraft("lease", "grant", "2.4").stdout == "lease 1 granted for 2.4 s\n"
    assert kvraft("lease", "keepalive", "1").stdout == "lease 1 renewed for 2.4 s\n"
    for key in b"a", b"\xff":
        node.store.put(key, b"", lease_id=1)
    node.store.advance(1.5)
    assert "lease 1: 0.9 of 2.4 s remain, 2 keys\n  a\n" in kvraft("lease", "show", "1").stdout
    assert "1" in kvraft("lease", "list").stdout.split()
    assert kvraft("lease", "revoke", "1").stdout == "lease 1 revoked, 2 keys deleted\n"


@pytest.mark.parametrize("command", ["keepalive", "revoke"])
def test_a_lease_that_is_gone(kvraft, command):
    result = kvraft("lease", command, "7")

    assert result.exit_code == 1
    assert result.stderr.startswith("kvraft: error: ")


@pytest.mark.parametrize("given", ["0", "-3", "99999999999999999999", "x"])
def test_a_lease_id_is_checked(kvraft, node, given):
    result = kvraft("lease", "revoke", "--", given)

    assert result.exit_code == 1
    assert "'ID'" in result.stderr
    assert node.calls == []


def test_status_as_json(kvraft, node, closed_port):
    result = kvraft("--endpoints", f"{node.endpoint},{closed_port}", "status", "-o", "json")
    one, none = json.loads(result.stdout)["nodes"]

    assert result.exit_code == 0
    assert one == one | {
        "name": "n1",
        "endpoint": node.endpoint,
        "role": "leader",
        "leader": "n1",
        "term": 1,
        "commit": 12,
        "applied": 12,
        "revision": 1,
        "counters": {"entries": 5, "fsyncs": 3},
        "cluster_id": "0000000000000007",
    }
    assert none == none | {"endpoint": closed_port, "name": None, "role": None, "counters": {}}
    assert "UNAVAILABLE" in none["error"]
    assert one.keys() >= none.keys() - {"error"}


def test_status_for_people(kvraft, node):
    shown = kvraft("status").stdout

    assert node.endpoint in shown
    assert "leader" in shown


def test_status_shows_room_and_certificates(kvraft, node):
    told = {"state_limit_bytes": 512 << 20, "disk_free_bytes": 5 << 30, "certificate_end_s": 86_400}

    def answer(request, context):
        counters = {"store_used_permille": 250}
        return cluster_pb2.StatusResponse(header=node.header(), counters=counters, **told)

    node.script["Status"] = [answer, answer]
    shown = kvraft("status").stdout
    for words in (" 25% ", " 5.0 GiB ", " 1970-01-02"):
        assert words in shown
    assert max(map(len, shown.splitlines())) <= 100
    (status,) = json.loads(kvraft("status", "-o", "json").stdout)["nodes"]
    assert status == status | told


@pytest.mark.parametrize(("age_s", "cell"), [(5 * 3_600 + 60, " 5h"), (None, " rev:7")])
def test_status_shows_how_far_back_the_history_reaches(kvraft, node, age_s, cell):
    oldest_ms = 0 if age_s is None else int((time.time() - age_s) * 1_000)
    counters = {"history_oldest_revision": 7, "history_oldest_unix_ms": oldest_ms}
    answer = cluster_pb2.StatusResponse(header=node.header(), counters=counters)
    node.script["Status"] = [lambda *_: answer] * 2

    assert cell in kvraft("status").stdout
    (status,) = json.loads(kvraft("status", "-o", "json").stdout)["nodes"]
    assert status["history_oldest_revision"] == 7
    assert (status["history_oldest_time"] is None) == (age_s is None)


def test_status_as_json_has_the_warning_that_the_manual_shows(kvraft, node):
    manual = (ROOT / "docs/monitoring.md").read_text()
    fields = {"address": "10.0.0.4:4380", "node": "n4"}
    problem = Code.NOT_ADDED.of(**fields)
    shown = {"code": "NOT_ADDED", "fact": problem.fact, "advice": problem.advice, "fields": fields}
    assert all(f"`{name}`" in manual for name in shown)
    warning = cluster_pb2.NodeWarning(
        code=problem.code.name, fact=problem.fact, advice=problem.advice, fields=problem.fields
    )
    told = {"problems": [str(problem)], "warnings": [warning]}
    node.script["Status"] = [
        lambda *_: cluster_pb2.StatusResponse(
            header=node.header(), peers=[{"name": "n2", **told}], **told
        ),
    ]

    (status,) = json.loads(kvraft("status", "-o", "json").stdout)["nodes"]
    assert status["warnings"] == status["peers"][0]["warnings"] == [shown]
    assert status["problems"] == [str(problem)]


def test_a_warning_names_the_nodes_that_have_it():
    def node(name, *problems):
        return NodeStatus("127.0.0.1:1", name=name, problems=problems)

    same = "the settings do not have rejoin = true"
    nodes = [node("n1", same, "n1 waits"), node("n2"), node("n3", same, "cannot reach n1: refused")]
    assert [*named_problems(nodes)] == [
        f"n1, n3: {same}",
        "n1 waits",
        "n3: cannot reach n1: refused",
    ]


def test_the_others_tell_what_is_wrong_with_a_node_that_no_client_reaches():
    lost = "no client on another machine can reach 127.0.0.1:4379"
    heard = (PeerStatus("n1", True, 5, 40, (lost,)), PeerStatus("n3", False, 0, None, ("old",)))
    nodes = [
        NodeStatus("10.0.0.1:4379", error="refused"),
        NodeStatus("10.0.0.2:4379", name="n2", peers=heard),
        NodeStatus("10.0.0.4:4379", name="n4", peers=(PeerStatus("n1", True, 0, 9_000, ()),)),
    ]
    assert [*named_problems(nodes)] == [f"n1: {lost}"]


def test_an_empty_node_that_is_not_a_member_is_not_advised_to_bootstrap():
    def empty(name):
        problem = Code.DIRECTORY_EMPTY.of(node=name, detail="")
        warning = NodeWarning(problem.code.name, problem.fact, problem.advice)
        return NodeStatus("h:1", name=name, problems=(str(problem),), warnings=(warning,))

    member = NodeStatus("h:2", name="n2", cluster_id=7, voters=("n2", "n3", "n4"))

    (alone,) = named_problems([empty("n1")])
    (beside,) = named_problems([empty("n1"), member])
    assert "kvraft bootstrap" in alone
    assert "kvraft bootstrap" not in beside
    assert "n2 does not list it as a member" in beside


def test_status_of_a_node_that_does_not_tell_its_room(kvraft):
    assert "store" not in kvraft("status").stdout
    (status,) = json.loads(kvraft("status", "-o", "json").stdout)["nodes"]
    assert status == status | dict.fromkeys(
        ("state_limit_bytes", "disk_free_bytes", "certificate_end_s")
    )


@pytest.mark.usefixtures("patient_probe")
def test_the_status_of_an_unreachable_cluster_is_an_error(kvraft, closed_port):
    result = kvraft("status", "--endpoints", closed_port)

    assert result.exit_code == 1
    (line,) = result.stderr.splitlines()
    assert line.startswith("kvraft: error: no endpoint")
    assert "still starting" in line
    assert "UNAVAILABLE" in result.stdout


def test_missing_hashes_are_an_error(kvraft):
    told = kvraft("hash", "-o", "json")
    shown = json.loads(told.stdout)

    assert shown["hashes"][0] == {"node": "n1", "index": 12, "revision": 9, "digest": "ab"}
    assert (shown["missing"], shown["equal"]) == (["n3"], True)
    words = (
        "kvraft: n3 did not respond in time or had no memory for the hash, "
        "so not all nodes were compared\n"
    )
    assert (told.exit_code, told.stderr) == (3, words)
    assert (kvraft("hash").exit_code, kvraft("hash").stderr) == (3, words)


def test_the_hash_names_an_endpoint_of_another_cluster(kvraft, node):
    other = FakeNode()
    other.store.cluster_id = 8
    named = f"{other.endpoint} is in a different cluster than {node.endpoint}"
    mixed = ("--endpoints", f"{node.endpoint},{other.endpoint}", "hash")
    try:
        told, shown = kvraft(*mixed), json.loads(kvraft(*mixed, "-o", "json").stdout)
    finally:
        other.stop()

    assert f"kvraft: warning: {named}\n" in told.stderr
    assert shown["problems"] == [named]


def test_hashes_that_differ_are_an_error(kvraft, node):
    def answer(request, context):
        hashes = [cluster_pb2.NodeHash(node=name, index=1, digest=name) for name in ("n1", "n2")]
        return cluster_pb2.StateHashResponse(header=node.header(), hashes=hashes)

    node.script["StateHash"] = [answer]
    result = kvraft("hash")

    assert result.exit_code == 1
    assert "differ" in result.stderr


def test_hashes_at_different_indexes_do_not_differ(kvraft, node):
    def answer(request, context):
        hashes = [
            cluster_pb2.NodeHash(node=name, index=index, digest=name)
            for index, name in enumerate(("n1", "n2"))
        ]
        return cluster_pb2.StateHashResponse(header=node.header(), hashes=hashes)

    node.script["StateHash"] = [answer]

    assert kvraft("hash").exit_code == 0


def test_transfer(kvraft):
    assert kvraft("transfer", "n3").stdout == "n3 is the leader\n"
    assert json.loads(kvraft("transfer", "-o", "json").stdout) == {"leader": "n2"}


@pytest.mark.tier("release")
def test_a_backup_without_a_majority_is_refused_as_soon_as_any_read(
    kvraft, node, tmp_path, monkeypatch
):
    monkeypatch.setattr("kvraft_client._config.connection.DEFAULT_TIMEOUT_S", 0.5)
    node.script["Limits"] = [NO_QUORUM] * 1_000
    refused = kvraft("snapshot", "save", str(tmp_path / "backup"))

    assert refused.exit_code == 1
    assert "use --serializable" in refused.stderr
    assert node.named("Snapshot") == []
    assert kvraft("snapshot", "save", str(tmp_path / "own"), "--serializable").exit_code == 0


@pytest.mark.tier("release")
def test_a_refused_rescue_backup_ends_with_the_timeout_of_a_read(
    kvraft, node, tmp_path, monkeypatch
):
    monkeypatch.setattr("kvraft_client._config.connection.DEFAULT_TIMEOUT_S", 0.5)
    node.script["Snapshot"] = [NO_QUORUM] * 100  # a command that kept retrying would succeed
    refused = kvraft("snapshot", "save", str(tmp_path / "backup"), "--serializable")

    assert refused.exit_code == 1
    assert "--data-dir" in refused.stderr
    assert not [*tmp_path.glob("backup*")]


def test_snapshot_save(kvraft, node, tmp_path):
    target = tmp_path / "backup"
    result = kvraft("snapshot", "save", str(target), "-o", "json")

    assert json.loads(result.stdout) == {
        "file": str(target),
        "index": 12,
        "revision": 9,
        "bytes": 12,
    }
    assert target.read_bytes() == b"headbodytail"

    again = kvraft("snapshot", "save", str(target), "--serializable")

    assert again.stdout == f"{target}: 12 bytes, revision 9, index 12\n"
    assert [request.consistency for request in node.named("Snapshot")] == [
        kv_pb2.CONSISTENCY_LINEARIZABLE,
        kv_pb2.CONSISTENCY_SERIALIZABLE,
    ]


@pytest.mark.parametrize(
    ("words", "method", "least_s"),
    [(["hash"], "StateHash", 100), (["snapshot", "save", "-"], "Snapshot", 1_000)],
)
def test_a_large_store_gets_more_time(kvraft, node, monkeypatch, words, method, least_s):
    be_patient(monkeypatch)

    def large(request, context):
        return cluster_pb2.StatusResponse(
            header=node.header(), quorum_reachable=True, state_bytes=2 << 30
        )

    remaining_s = []
    node.script["Status"] = [large] * 100
    node.script[method] = [lambda _, context: remaining_s.append(context.time_remaining())]

    kvraft(*words)

    assert remaining_s[0] > least_s


def test_snapshot_save_into_a_pipe(kvraft, node, monkeypatch):
    result = kvraft("snapshot", "save", "-")

    assert result.stdout_bytes == b"headbodytail"
    assert result.stderr == "-: 12 bytes, revision 9, index 12\n"

    monkeypatch.setattr(sys, "stdout", Mock(isatty=lambda: True))
    with pytest.raises(click.BadParameter, match="to a terminal: append `> back"):
        backup_target("-")


def test_the_error_of_a_node_is_a_line_of_its_own(kvraft, node):
    """A table as wide as a terminal would break it into pieces."""
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        gone = f"127.0.0.1:{silent.getsockname()[1]}"
        shown = kvraft("--endpoints", f"{node.endpoint},{gone}", "status").stdout
    row, line = [line for line in shown.splitlines() if gone in line]
    assert row.split() == [gone, "no", "answer"]
    assert re.fullmatch(rf" {gone}: UNAVAILABLE: .*Connection refused.*", line)


def test_snapshot_save_where_it_cannot_be(kvraft, tmp_path):
    result = kvraft("snapshot", "save", str(tmp_path / "none" / "backup"))

    assert result.exit_code == 1
    assert f"directory {tmp_path / 'none'} does not exist" in result.stderr
    assert result.stderr.count("\n") == 1


def test_nodes_are_named_with_commas_or_one_by_one():
    assert names_in(["n2, n3", "n4"]) == ["n2", "n3", "n4"]
    with pytest.raises(click.BadParameter, match="expected a node name"):
        names_in([""])


def test_the_table_of_nodes_fits_a_narrow_terminal(capsys, monkeypatch):
    monkeypatch.setattr("kvraft.cli.admin.status.output_width", lambda: 50)
    figures = {"term": 3, "commit_index": 1_200, "revision": 900, "keys": 32}
    print_nodes([NodeStatus("127.0.0.1:4379", name="n1", role="follower", **figures)])
    shown = capsys.readouterr().out
    assert max(map(len, shown.splitlines())) <= 50
    assert {"127.0.0.1:4379", "follower", "no", "quorum"} <= {*shown.split()}
