"""limits, upgrade."""

import json

import grpc
import pytest

from kvraft.v1 import cluster_pb2
from tests.support.client.fake_answers import NO_QUORUM, deny

pytestmark = pytest.mark.tier("slow")

PENDING = deny(
    grpc.StatusCode.FAILED_PRECONDITION,
    "UPGRADE_PENDING",
    message="the request needs a cluster upgrade: n3 runs kvraft 0.1.0",
)


def test_limits_are_shown_and_changed(kvraft):
    assert "guards 1000 1000 1 4000" in " ".join(kvraft("limits").stdout.split())
    changed = json.loads(kvraft("limits", "set", "guards=2_000", "-o", "json").stdout)
    row = {"name": "guards", "value": 2_000, "usual": 1_000, "least": 1, "most": 4_000, "used": 0}
    assert changed == {"limits": [row]}
    shown = json.loads(kvraft("limits", "-o", "json").stdout)["limits"]
    values = {each["name"]: each["value"] for each in shown}
    assert (values["guards"], values["waiters_per_lock"]) == (2_000, 10_000)


def test_a_shorter_history_is_said_to_discard_revisions(kvraft, node):
    limits = [{"name": "history_bytes", "value": 16 << 20, "used": 60 << 20}]
    answer = cluster_pb2.SetLimitsResponse(header=node.header(), limits=limits)
    node.script["SetLimits"] = [lambda *_: answer]
    result = kvraft("limits", "set", f"history_bytes={16 << 20}")

    assert result.exit_code == 0
    assert "use of 62914560, so the oldest revisions are discarded" in result.stderr


@pytest.mark.parametrize(
    "words",
    [
        ["leases=5"],
        ["set"],
        ["set", "leases"],
        ["set", "leases=many"],
        ["set", "leases=1", "leases=2"],
        ["get", "leases=1"],
    ],
    ids=" ".join,
)
def test_an_unchanged_limit_is_refused_before_it_is_sent(kvraft, node, words):
    result = kvraft("limits", *words)

    assert result.exit_code == 1
    assert "NAME=VALUE" in result.stderr or "is given twice" in result.stderr
    assert node.calls == []


def test_a_limit_waits_for_the_last_node(kvraft, node):
    node.script["SetLimits"] = [PENDING]
    result = kvraft("limits", "set", "leases=5")

    assert result.exit_code == 1
    assert "n3 runs kvraft 0.1.0" in result.stderr


def test_an_upgrade_can_be_held_and_released(kvraft, node):
    assert kvraft("upgrade", "hold").stdout == "upgrade held\n"
    assert json.loads(kvraft("upgrade", "go", "-o", "json").stdout) == {"held": False}
    assert [request.hold for request in node.named("HoldUpgrade")] == [True, False]


def test_the_status_names_what_an_upgrade_waits_for(kvraft, node):
    def answer(request, context):
        return cluster_pb2.StatusResponse(
            header=node.header(), command_version=2, upgrade_waits_for=["n3 runs kvraft 0.1.0"]
        )

    node.script["Status"] = [answer] * 3
    assert kvraft("upgrade").stdout == (
        "version in use: 2\nupgrade pending: n3 runs kvraft 0.1.0\n"
    )
    assert json.loads(kvraft("upgrade", "-o", "json").stdout) == {
        "versions": [2],
        "waits_for": ["n3 runs kvraft 0.1.0"],
    }
    assert "n3 runs kvraft 0.1.0" in kvraft("status").stderr


def test_nodes_of_the_first_release_tell_no_version(kvraft):
    assert kvraft("upgrade").stdout == "version in use: unknown\n"


def test_an_upgrade_without_any_node_is_an_error(kvraft, node):
    node.script["Status"] = [NO_QUORUM] * 100
    result = kvraft("upgrade")

    assert result.exit_code == 1
    assert "no endpoint responded" in result.stderr
