"""Heartbeats with access control, and the age of `Settings` whose node has fallen silent."""

import time

import grpc
import pytest

from kvraft.v1 import kv_pb2, kv_pb2_grpc
from kvraft_client.settings import Settings
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import until
from tests.support.nodes.access_node import closed_node, open_node

pytestmark = pytest.mark.tier("slow")

__all__ = ["closed_node", "open_node"]


def test_only_a_known_user_gets_heartbeats(closed_node):
    def has_heartbeat(token):
        metadata = ("kvraft-heartbeats", "a client"), ("token", token)
        request = kv_pb2.PipelineRequest(calls=[{"id": 1, "get": {"key": b"k"}}])
        with grpc.insecure_channel(closed_node.endpoint) as channel:
            stub = kv_pb2_grpc.KVServiceStub(channel)
            responses = list(stub.Pipeline(iter([request]), metadata=metadata))
        return any(each.HasField("heartbeat") for each in responses)

    assert has_heartbeat(closed_node.user("ann"))
    assert not has_heartbeat("wrong")


def test_the_age_of_settings_counts_from_the_last_heartbeat(open_node):
    with Relay(open_node.endpoint) as relay:
        settings = Settings("shop/", endpoints=relay.endpoint)
        assert (dict(settings), settings.cut_off_s) == ({}, 0)
        relay.cut(Cut.STALL)
        open_node.admin.put("shop/colour", "red")
        changed_at = time.monotonic()
        until(lambda: settings.cut_off_s)
        assert time.monotonic() - changed_at < settings.cut_off_s + 0.1

        relay.cut(None)
        until(lambda: settings.cut_off_s == 0)
        assert dict(settings) == {"colour": "red"}
        settings.close()
