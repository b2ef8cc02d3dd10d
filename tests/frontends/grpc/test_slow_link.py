"""A client stays with its node while a large value on a slow link delays the heartbeats."""

import time

import pytest

from kvraft_client import Client
from tests.harness.cluster import Cluster
from tests.harness.relay import Relay
from tests.harness.waiting import LIMIT_S

pytestmark = [
    pytest.mark.exclusive,
    pytest.mark.tier("release"),
    pytest.mark.usefixtures("forked_nodes"),
]
VALUE = bytes(1 << 20)
TRANSFER_S = 4.0


def throttle(data):
    time.sleep(len(data) / len(VALUE) * TRANSFER_S)
    return data


@pytest.mark.parametrize("direction", ["upload", "download"])
def test_a_value_of_one_mebibyte_moves_no_stream(tmp_path, direction):
    with (
        Cluster(tmp_path) as cluster,
        Relay(cluster.start().endpoints) as relay,
        cluster.client() as direct,
        # A write with a request ID would be retried after 1.5 s, whatever the node does.
        Client(relay.endpoints, exactly_once=False, timeout=LIMIT_S) as kv,
        kv.watch("watched") as watch,
    ):
        relay.mangle = throttle
        if direction == "upload":
            kv.put("other", VALUE)
        direct.put("watched", VALUE if direction == "download" else "")
        assert watch.next(LIMIT_S) is not None
        metrics = kv.metrics()
        assert (metrics.attempts - metrics.calls, metrics.watch_resumes) == (0, 0)
