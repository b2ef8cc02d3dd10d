"""A store that is full says so at once."""

from unittest.mock import Mock

import grpc
import pytest

from kvraft.api.common.errors import failure_error, status_of
from kvraft.core.format.commands import Put
from kvraft.core.format.limits import RequestLimits
from kvraft.problems import Code
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.writes.space import SpaceGuard
from kvraft.v1 import error_pb2
from kvraft_client import NoSpace
from tests.support.client.fake_node import deny


def hint(state_bytes, free_bytes):
    """What the store says about trying again, where it has no room."""
    low = Code.LEADER_DISK_LOW.of(free_bytes=free_bytes, needed_bytes=1)
    disk = Mock(stops_growth=None if free_bytes is None else low, stops_log=None)
    admission = SpaceGuard(RequestLimits(state_bytes=10), ReplicaLimits(), disk)
    denied = admission.check(Put(b"k", b"v"), Mock(keys=Mock(size_bytes=state_bytes)))
    (detail,) = status_of(failure_error(denied), {}).details
    return error_pb2.ErrorInfo.FromString(detail.value).metadata.get("retry_after_ms")


def test_a_write_waits_only_for_space_on_the_disk_of_the_leader():
    """It hands over to a node with room; keys and values stay until somebody deletes."""
    assert hint(state_bytes=10, free_bytes=None) is None
    assert hint(state_bytes=0, free_bytes=0) == "1000"


@pytest.mark.parametrize(("told", "sent"), [({}, 1), ({"retry_after_ms": 1}, 3)])
def test_a_full_store_is_reported_long_before_the_timeout(start, connect, told, sent):
    node = start()
    full = deny(grpc.StatusCode.RESOURCE_EXHAUSTED, "NO_SPACE", **told)
    node.script["Put"] = [full] * 1_000

    with pytest.raises(NoSpace):
        connect(node).put("k", "v", timeout=10)
    assert len(node.named("Put")) == sent
