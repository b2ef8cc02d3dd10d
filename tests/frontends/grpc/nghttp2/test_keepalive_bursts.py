"""Keepalives that arrive together share one call, and still get a response each."""

import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import LeaseGrant, LeaseKeepAlive, Outcome, Reason, RenewLeases
from kvraft.etcd import lease_pb2 as etcd_pb2
from kvraft.replica.outcomes import RequestFailure
from kvraft.v1 import lease_pb2
from tests.support.net import raw_http2 as h2
from tests.support.nodes.closed_node import bearer, closed_node

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

ETCD, OWN = "/etcdserverpb.Lease/LeaseKeepAlive", "/kvraft.v1.LeaseService/KeepAlive"


async def renew(node, path, *lease_ids, user=None, last=b""):
    """Send keepalives in one frame, and return each response's ID and TTL, and the status."""
    if path == ETCD:
        requests = [etcd_pb2.LeaseKeepAliveRequest(ID=each) for each in lease_ids]
    else:
        requests = [lease_pb2.KeepAliveRequest(lease_id=each) for each in lease_ids]
    client = await h2.RawClient.connect(await node.address("nghttp2"))
    content = b"".join(map(h2.message, requests)) + last
    client.send(h2.headers(1, path, **bearer(user)), h2.data(1, content, end=True))
    reply = await client.reply(1)
    client.abort()
    responses = map(node.methods[path].response.FromString, reply.messages)
    if path == ETCD:
        return [(each.ID, each.TTL) for each in responses], reply.status
    return [(each.lease_id, each.ttl_ms // 1000) for each in responses], reply.status


def record_submissions(node):
    submitted, submit = [], node.node.submit
    node.node.submit = lambda command, *rest: (submitted.append(command), submit(command, *rest))[1]
    return submitted


@pytest.mark.parametrize("path", [ETCD, OWN])
async def test_a_burst_is_one_command_without_repetitions(path):
    async with closed_node(Mode.OFF) as node:
        await node.apply(LeaseGrant(60_000, 1), LeaseGrant(70_000, 2), LeaseGrant(60_000, 3))
        submitted, ttls = record_submissions(node), {1: 60, 2: 70, 3: 60, 404: 0}
        asked = [1, 2, 3] * 100 + [404, 3, 1]
        assert await renew(node, path, *asked) == ([(each, ttls[each]) for each in asked], 0)
        assert submitted == [RenewLeases((1, 2, 3, 404)), LeaseKeepAlive(404)]


async def test_a_burst_is_no_longer_than_the_limit_on_unanswered_keepalives():
    async with closed_node(Mode.OFF, limits=ServiceLimits(keepalives_in_flight=4)) as node:
        await node.apply(*(LeaseGrant(60_000, number) for number in range(1, 11)))
        submitted = record_submissions(node)
        responses, _ = await renew(node, ETCD, *range(1, 11))
        assert responses == [(number, 60) for number in range(1, 11)]
        assert [len(each.lease_ids) for each in submitted] == [4, 4, 2]


async def test_a_caller_that_the_node_did_not_know_at_first_sends_bursts_too():
    async with closed_node(Mode.OFF) as node:
        await node.apply(*(LeaseGrant(60_000, number) for number in range(1, 5)))
        node.services.gateway.access_controller.would_refuse = lambda *_: True
        submitted = record_submissions(node)
        await renew(node, OWN, 1, 2, 3, 4)
        assert submitted == [LeaseKeepAlive(1), RenewLeases((2, 3, 4))]


async def test_a_malformed_message_ends_the_stream_after_the_earlier_responses():
    async with closed_node(Mode.OFF) as node:
        await node.apply(LeaseGrant(60_000, 1))
        assert await renew(node, OWN, 1, 1, last=h2.message(b"\xff")) == ([(1, 60)] * 2, 3)


async def test_an_invalid_id_affects_only_its_own_response():
    async with closed_node(Mode.OFF) as node:
        await node.apply(LeaseGrant(60_000, 1))
        assert await renew(node, ETCD, 1, 0, 1) == ([(1, 60), (0, 0), (1, 60)], 0)
        assert await renew(node, OWN, 1, 0, 1) == ([(1, 60)], 3)


async def test_a_failed_burst_ends_the_stream():
    async with closed_node(Mode.OFF) as node:
        await node.apply(LeaseGrant(60_000, 1))
        failure = RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "cut off")
        node.node.submit = lambda _command, _deadline, done, *_: done(failure)
        assert await renew(node, OWN, 1, 1) == ([], 14)


@pytest.mark.parametrize("mode", [Mode.ON, Mode.DRY_RUN])
async def test_another_user_s_lease_in_a_burst_is_refused_and_reported_by_itself(mode):
    async with closed_node(mode) as node:
        for lease_id, user in ((1, "editor"), (2, "editor"), (3, "stranger")):
            fields = {"lease_id": lease_id, "ttl_ms": 60_000}
            granted = await node.call("nghttp2", "/kvraft.v1.LeaseService/Grant", fields, user)
            assert granted.code == "OK"
        found = await renew(node, OWN, 1, 2, 3, 1, user="editor")
        allowed = [(1, 60), (2, 60)]
        assert found == ((allowed, 7) if mode is Mode.ON else ([*allowed, (3, 60), (1, 60)], 0))
        assert [(it.user, it.reason) for it in node.refusals] == [
            ("editor", Reason.PERMISSION_DENIED)
        ]
