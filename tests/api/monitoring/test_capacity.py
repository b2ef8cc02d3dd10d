"""A warning and a metric show each limit that is nearly reached."""

import re

import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.monitoring.capacity import RESOURCES
from kvraft.core.format.access_commands import AddUser, SetRole
from kvraft.core.format.commands import LeaseGrant, Limit, SetLimits
from kvraft.core.format.limits import ROLES, USERS
from tests.harness.paths import ROOT
from tests.harness.waiting import eventually
from tests.support.net.raw_http2 import RawClient, headers
from tests.support.nodes.closed_node import bearer, closed_node

pytestmark = pytest.mark.asyncio

MANUAL = ROOT / "docs/reference/diagnostics.md"


def warnings(node):
    return [(each.code.name, dict(each.fields)) for each in node.services.capacity.problems()]


def near(resource, used, limit):
    return "LIMIT_NEAR", {"resource": resource, "used": str(used), "limit": str(limit)}


async def test_the_leader_warns_above_85_percent_of_a_limit_of_the_cluster(monkeypatch):
    async with closed_node() as node:
        await node.apply(SetLimits((Limit("leases", 20),)), *[LeaseGrant(60_000)] * 17)
        assert warnings(node) == []

        await node.apply(LeaseGrant(60_000))
        assert warnings(node) == [near("leases", 18, 20)]
        (problem,) = node.services.capacity.problems()
        assert "kvraft limits" in problem.advice
        scraped = (await (await node.web()).ask("GET", "/metrics")).body.decode()
        assert 'kvraft_resource_used{resource="leases",scope="cluster"} 18.0' in scraped
        assert 'kvraft_resource_limit{resource="leases",scope="cluster"} 20.0' in scraped

        monkeypatch.setattr(node.node._node, "leader", "other")
        assert warnings(node) == []


@pytest.mark.tier("slow")
async def test_users_and_roles_are_limits_too():
    async with closed_node() as node:
        access = node.node.store.access
        users = [AddUser(f"u{n}") for n in range(USERS - len(access.users))]
        await node.apply(*users, *(SetRole(f"r{n}", ()) for n in range(ROLES - len(access.roles))))

        assert warnings(node) == [near("users", USERS, USERS), near("roles", ROLES, ROLES)]


async def test_a_limit_that_has_a_warning_of_its_own_is_not_reported_twice():
    async with closed_node() as node:
        usage = {"state_bytes": (99, 100), "memory_bytes": (5, 0)}
        node.services.capacity.add(lambda: usage)
        assert warnings(node) == [near("state_bytes", 99, 100)]

        usage["state_bytes"] = (100, 100)
        assert warnings(node) == []


@pytest.mark.parametrize(
    ("user", "warning"),
    [("editor", near("streams", 9, 10)), (None, ("STRANGERS_LIMITED", {"resources": "calls"}))],
)
async def test_the_streams_of_users_and_of_strangers_count_separately(user, warning):
    async with closed_node(limits=ServiceLimits(calls=10, stranger_calls=10)) as node:
        client = await RawClient.connect(await node.address("nghttp2"))
        client.send(*(headers(n, "KVService/Pipeline", **bearer(user)) for n in range(1, 18, 2)))
        await eventually(lambda: len(node.services.pipelines.open) == 9)

        assert warnings(node) == [warning]
        client.abort()
        await eventually(lambda: not warnings(node))


async def test_the_manual_lists_every_resource_with_its_scope():
    rows = re.findall(r"^\| `(node|cluster)` \| (.*?) \|", MANUAL.read_text(), re.MULTILINE)
    listed = {name: scope for scope, names in rows for name in re.findall(r"`(\w+)`", names)}

    assert listed == {name: resource.scope for name, resource in RESOURCES.items()}
