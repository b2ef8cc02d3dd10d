"""`kvraft status --require-quorum`, and following the advice for a long TTL, on real nodes."""

import json
import re

import pytest

from tests.support.processes.command_line import run

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def test_the_advised_limit_allows_the_rejected_ttl(module_cluster):
    there = {"KVRAFT_ENDPOINTS": module_cluster.endpoints}
    refused = run("put k v --ttl 36h", 1, **there)

    run(re.search("`kvraft (.*)`", refused.stderr)[1], **there)

    run("put k v --ttl 36h", **there)
    assert json.loads(run("get k --show-ttl -o json", **there).stdout)["ttl_ms"] == 129_600_000


def test_only_the_flag_makes_the_status_fail_without_a_quorum(cluster):
    there = {"KVRAFT_ENDPOINTS": cluster.endpoints}
    leader = cluster.leader()
    first, second = (each for each in cluster if each is not leader)

    first.kill()
    run("status --require-quorum", **there)

    second.kill()  # for a moment, the leader's status still claims a quorum
    run("status --require-quorum --timeout 1s", 1, **there)
    run("status", **there)
