"""`--owner` against a node of an older release, which ignores the filter."""

import pytest

from kvraft.v1 import lease_pb2

pytestmark = pytest.mark.tier("slow")


def test_an_older_node_cannot_make_the_command_revoke_the_leases_of_all_users(kvraft, node):
    answer = lease_pb2.LeaseServiceListResponse(header=node.header(), leases=[{"lease_id": 1}])
    node.script["ListLeases"] = [lambda *_: answer]
    refused = kvraft("lease", "revoke", "--owner", "shop")

    assert "the node runs a release before 0.5" in refused.stderr
    assert refused.exit_code != 0
    assert node.named("Revoke") == []
