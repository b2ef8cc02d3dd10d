"""Mistakes of administrators, and administrative requests of other callers."""

import asyncio
from dataclasses import replace

import pytest

from kvraft.api.access.audit import Audit
from kvraft.api.native import access_messages
from kvraft.core.format.access_commands import AddToken, AddUser, SetRole, token_digest
from kvraft.core.format.limits import GRANTS_PER_ROLE
from tests.support.nodes.closed_node import closed_node, token

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

ACCESS = "/kvraft.v1.AccessService/"
READING = {"verb": "VERB_READ", "prefix": b"app/"}


class Lines:
    """The audit log of a node."""

    dropped = 0

    def __init__(self, closed):
        self.seen = []
        closed.services.access_controller.audit = Audit(self)

    def put(self, fields, *, is_frequent):
        self.seen.append((fields["user"], fields["outcome"], is_frequent))


async def test_the_role_root_takes_no_grants_that_would_seem_to_limit_it():
    async with closed_node() as closed:
        await closed.apply(SetRole("root"))
        for method, field in (("SetRole", "grants"), ("UpdateRole", "add_grants")):
            fields = {"name": "root", field: [READING]}
            reply = await closed.call("in-process", ACCESS + method, fields, "admin")
            assert reply.code == "INVALID_ARGUMENT"
            assert "always has all rights" in reply.text
        listed = (await closed.call("in-process", ACCESS + "ListRoles", {}, "admin")).response
        shown = {role.name: role.grants for role in listed.roles}
        assert shown["root"] == shown["admin"]


async def test_the_status_omits_an_administrator_whose_tokens_have_expired():
    async with closed_node() as closed:
        expired = AddToken("former", token_digest(b"old"), expires_unix_ms=1)
        await closed.apply(AddUser("former", ("admin",)), expired)
        status = await closed.call("in-process", ACCESS + "AccessStatus", {}, "admin")
        assert status.response.admins == ["admin"]


async def test_too_many_grants_are_rejected_before_they_are_converted(monkeypatch):
    """A request has room for enough grants to stall the node for seconds."""
    converted, convert = [], access_messages.grant_of
    monkeypatch.setattr(access_messages, "grant_of", lambda it: converted.append(it) or convert(it))
    async with closed_node() as closed:
        fields = {"name": "large", "grants": [READING] * (GRANTS_PER_ROLE + 1)}
        reply = await closed.call("in-process", ACCESS + "SetRole", fields)
        assert (reply.code, len(converted)) == ("INVALID_ARGUMENT", 0)


async def test_only_administrators_can_write_to_the_audit_log_without_a_rate_limit():
    async with closed_node() as closed:
        lines = Lines(closed)
        for user in ("nobody", "admin"):
            reply = await closed.call("in-process", ACCESS + "AddUser", {"name": "\n"}, user)
            assert reply.code == "INVALID_ARGUMENT"
        assert lines.seen == [("nobody", "INVALID", True), ("admin", "INVALID", False)]


async def test_a_lagging_node_records_the_user_of_a_token_that_it_did_not_know():
    async with closed_node() as closed:
        lines = Lines(closed)
        context, done = closed.context("new"), asyncio.get_running_loop().create_future()
        adding = asyncio.ensure_future(
            closed.apply(AddToken("admin", token_digest(token("new").encode())))
        )
        barrier = closed.node.read_barrier
        closed.node.read_barrier = lambda *given: adding.add_done_callback(
            lambda _: barrier(*given)
        )
        closed.services.gateway.submit(context, AddUser("eve"), done.set_result)
        await done
        assert lines.seen == [("admin", "OK", False)]


async def test_a_node_that_has_not_applied_the_switch_confirms_no_member(monkeypatch):
    monkeypatch.setattr("kvraft.api.native.access.CONFIRMATION_S", 0.05)
    async with closed_node() as closed:
        switch = ("in-process", ACCESS + "SetAccessMode", {"mode": "ACCESS_MODE_ON"}, "admin")
        assert (await closed.call(*switch)).response.pending_members == []
        submit = closed.node.submit

        def answer_early(command, deadline, done, *_):  # as the leader answers a lagging follower
            submit(command, deadline, lambda it: done(replace(it, index=it.index + 1_000)))

        closed.node.submit = answer_early
        assert (await closed.call(*switch)).response.pending_members == [closed.node.name]


async def test_a_change_by_a_user_without_the_right_causes_no_read_barrier():
    async with closed_node() as closed:
        barriers, barrier = [], closed.node.read_barrier
        closed.node.read_barrier = lambda *given: barriers.append(barrier(*given))
        reply = await closed.call("in-process", ACCESS + "RemoveUser", {"name": "admin"}, "nobody")
        assert (reply.code, barriers) == ("PERMISSION_DENIED", [])
