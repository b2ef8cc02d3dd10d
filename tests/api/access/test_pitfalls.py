"""Mistakes that other stores have made in access control, tried through the frontends."""

import asyncio

import pytest

from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.core.format.access_commands import (
    AddToken,
    ChangeRole,
    ChangeUser,
    Grant,
    Mode,
    RevokeToken,
    SetAccess,
    SetRole,
    Verb,
    token_digest,
)
from kvraft.core.format.commands import (
    Acquire,
    GuardPrefix,
    LeaseGrant,
    Put,
    Reason,
    Release,
    SetInvariant,
)
from kvraft.etcd import watch_pb2 as etcd_watch_pb2
from kvraft.v1 import cluster_pb2, kv_pb2, lock_pb2, watch_pb2
from tests.support.core.locks import turn
from tests.support.nodes.closed_node import PIPELINE, bearer, closed_node, grants, next_of, token

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

OVER_HTTP = ["http", "shared"]
GRPC = ["nghttp2", "grpcio"]
UNARY = ["in-process", *GRPC, *OVER_HTTP]
every_frontend = pytest.mark.parametrize("frontend", [*UNARY, "pipeline"])
unary_frontends = pytest.mark.parametrize("frontend", UNARY)
etcd_frontends = pytest.mark.parametrize("frontend", [*GRPC, *OVER_HTTP])
grpc_frontends = pytest.mark.parametrize("frontend", GRPC)

KV, LEASE, LOCK = "/kvraft.v1.KVService/", "/kvraft.v1.LeaseService/", "/kvraft.v1.LockService/"
CLUSTER, ETCD = "/kvraft.v1.ClusterService/", "/etcdserverpb.KV/"
WATCH, ETCD_WATCH = "/kvraft.v1.WatchService/Watch", "/etcdserverpb.Watch/Watch"
OWN, SECRET = {"key": b"app/k"}, {"key": b"other/secret"}
DENIED = "PERMISSION_DENIED"
IS_NEW = {
    "key": b"app/new",
    "target": "TARGET_VERSION",
    "operator": "OPERATOR_EQUAL",
    "operands": [{"integer": 0}],
}
NO_READING = ChangeRole("reader", revoke=grants(b"app/", Verb.READ))


async def codes(closed, frontend, user, calls):
    return [(await closed.call(frontend, path, fields, user)).code for path, fields in calls]


# -- Transactions, conditions and ranges


@every_frontend
async def test_operations_are_checked_at_every_depth_and_in_both_branches(frontend):
    async with closed_node() as closed:
        for operation in ({"put": SECRET}, {"get": SECRET}, {"delete": SECRET}):
            nested = {"txn": {"condition": {"clause": IS_NEW}, "otherwise": [operation]}}
            reply = await closed.call(
                frontend, KV + "Txn", {"then": [{"put": OWN}, nested]}, "editor"
            )
            assert reply.code == DENIED, reply
        assert len(closed.node.store.keys) == 0


@etcd_frontends
async def test_etcd_operations_are_checked_at_every_depth_also_without_a_write(frontend):
    async with closed_node() as closed:
        for operation in ({"request_put": SECRET}, {"request_range": SECRET}):
            nested = {"request_txn": {"failure": [{"request_txn": {"success": [operation]}}]}}
            reply = await closed.call(frontend, ETCD + "Txn", {"success": [nested]}, "editor")
            assert reply.code == DENIED


@every_frontend
async def test_previous_values_and_leases_of_others_need_their_rights(frontend):
    async with closed_node() as closed:
        await closed.apply(Put(b"app/k", b"hidden"))
        lease = await closed.call(frontend, LEASE + "Grant", {"ttl_ms": 60_000}, "stranger")
        previous, leased = (
            {**OWN, "return_previous": True},
            {**OWN, "lease_id": lease.response.lease_id},
        )
        calls = [(KV + "Put", previous), (KV + "Delete", previous), (KV + "Put", leased)]
        calls += [(KV + "Txn", {"then": [{"put": each}]}) for each in (previous, leased)]
        assert await codes(closed, frontend, "writer", calls) == [DENIED] * 5
        assert closed.node.store.keys.entry(b"app/k").value == b"hidden"


@etcd_frontends
async def test_etcd_previous_values_and_leases_of_others_need_their_rights(frontend):
    async with closed_node() as closed:
        await closed.apply(LeaseGrant(60_000, 7), Put(b"other/secret", b"v", 7))
        puts = [{**OWN, "prev_kv": True}, {**OWN, "lease": 7}]
        calls = [(ETCD + "Put", put) for put in puts] + [(ETCD + "DeleteRange", puts[0])]
        calls += [(ETCD + "Txn", {"success": [{"request_put": put}]}) for put in puts]
        assert await codes(closed, frontend, "writer", calls) == [DENIED] * 5


@every_frontend
async def test_not_even_an_administrator_deletes_an_empty_prefix(frontend):
    async with closed_node() as closed:
        for span in ({"prefix": b""}, {"range": {}}):
            calls = [(KV + "Delete", span), (KV + "Txn", {"then": [{"delete": span}]})]
            refused = "INVALID" if frontend in ("http", "shared") else "INVALID_ARGUMENT"
            assert await codes(closed, frontend, "admin", calls) == [refused] * 2


OPEN_RANGES = [
    {"range": {"start": b"app/"}},
    {"range": {"start": b"app/", "end": b"app1"}},
    {"range": {"start": b"", "end": b"app0"}},
    {"range": {"start": b"\0"}},
    {"prefix": b"app"},
]


@every_frontend
async def test_a_range_must_be_covered_as_a_whole(frontend):
    async with closed_node() as closed:
        for span in OPEN_RANGES:
            calls = [(KV + "List", span), (KV + "Delete", span), (WATCH, span)]
            calls += [(KV + "Txn", {"then": [{kind: span}]}) for kind in ("list", "delete")]
            calls = [call for call in calls if closed.serves(frontend, call[0])]
            assert set(await codes(closed, frontend, "editor", calls)) == {DENIED}, span
        beyond = {"prefix": b"app/", "after": b"z"}
        assert (await closed.call(frontend, KV + "List", beyond, "editor")).code == "OK"


@etcd_frontends
async def test_an_etcd_range_from_a_key_on_must_be_covered_as_a_whole(frontend):
    async with closed_node() as closed:
        for span in ({**OWN, "range_end": b"\0"}, {"key": b"\0", "range_end": b"\0"}):
            calls = [(ETCD + name, span) for name in ("Range", "DeleteRange")]
            calls += [(ETCD + "Txn", {"compare": [span]})]
            assert await codes(closed, frontend, "editor", calls) == [DENIED] * 3
            watch = await closed.call(frontend, ETCD_WATCH, {"create_request": span}, "editor")
            assert watch.response.canceled
            assert "permission denied" in watch.response.cancel_reason


@every_frontend
async def test_a_condition_on_an_unreadable_key_is_refused_whether_or_not_it_holds(frontend):
    async with closed_node() as closed:
        await closed.apply(Put(b"other/secret", b"v"))
        replies = []
        for guess in (1, 2):
            clause = {**IS_NEW, **SECRET, "operands": [{"integer": guess}]}
            put = {**OWN, "condition": {"clause": clause}}
            replies.append((await closed.call(frontend, KV + "Put", put, "editor"))[:2])
        assert replies[0] == replies[1]
        assert replies[0][0] == DENIED


@every_frontend
async def test_the_present_rights_decide_a_read_of_the_past(frontend):
    async with closed_node() as closed:
        await closed.apply(Put(b"app/k", b"v"), Put(b"other/secret", b"v"))
        past = {"revision": closed.node.store.revision}
        await closed.apply(Put(b"app/k", b"w"), SetRole("reader", grants(b"other/", Verb.READ)))
        calls = [(KV + "Get", {**OWN, **past}), (KV + "List", {"prefix": b"app/", **past})]
        calls += [(KV + "Get", {**SECRET, **past})]
        assert await codes(closed, frontend, "reader", calls) == [DENIED, DENIED, "OK"]
        if closed.serves(frontend, ETCD + "Range"):
            calls = [(ETCD + "Range", {**key, **past}) for key in (OWN, SECRET)]
            assert await codes(closed, frontend, "reader", calls) == [DENIED, "OK"]


async def test_reads_that_share_a_pipeline_message_are_judged_one_by_one():
    async with closed_node() as closed:
        for options in ({}, {"consistency": "CONSISTENCY_SERIALIZABLE"}):
            keys = enumerate((OWN, SECRET, OWN))
            calls = [{"id": number, "get": {**key, **options}} for number, key in keys]
            request = kv_pb2.PipelineRequest(calls=calls)
            stream, errors = await closed.stream("nghttp2", PIPELINE, request, bearer("reader")), {}
            while (response := (await next_of(stream)).response) is not None:
                errors |= {each.id: each.HasField("error") for each in response.replies}
            assert errors == {0: False, 1: True, 2: False}


@grpc_frontends
async def test_a_fence_on_an_etcd_read_needs_the_lock(frontend):
    async with closed_node() as closed:
        metadata = {**bearer("reader"), "kvraft-fence": "app/l=1"}
        assert (await closed.call(frontend, ETCD + "Range", OWN, metadata=metadata)).code == DENIED


# -- Listings


@unary_frontends
async def test_a_lease_shows_only_the_keys_that_the_caller_may_see(frontend):
    async with closed_node() as closed:
        await closed.apply(LeaseGrant(60_000, 7), Put(b"app/k", b"", 7), Put(b"other/k", b"", 7))
        seen = {}
        for user in ("reader", "nobody", "operator"):
            it = (await closed.call(frontend, LEASE + "Describe", {"lease_id": 7}, user)).response
            seen[user] = ([*it.keys], it.key_count, it.header.filtered)
        assert seen == {
            "reader": ([b"app/k"], 1, True),
            "nobody": ([], 0, True),
            "operator": ([b"app/k", b"other/k"], 2, False),
        }
        path = "/etcdserverpb.Lease/LeaseTimeToLive"
        if closed.serves(frontend, path):
            reply = await closed.call(frontend, path, {"ID": 7, "keys": True}, "reader")
            assert reply.code == DENIED or reply.response.keys == [b"app/k"]


@unary_frontends
async def test_no_response_about_users_contains_a_digest(frontend):
    async with closed_node() as closed:
        for name in ("ListUsers", "WhoAmI", "AccessStatus"):
            reply = await closed.call(frontend, f"/kvraft.v1.AccessService/{name}", {}, "admin")
            data, secret = reply.response.SerializeToString(), token("admin").encode()
            assert b"admin" in data
            for hidden in (secret, token_digest(secret), token_digest(secret).hex().encode()):
                assert hidden not in data


async def test_a_user_lists_only_its_own_leases_in_full_pages():
    async with closed_node(limits=ServiceLimits(lease_page=2)) as closed:
        for number in range(1, 13):
            grant = {"ttl_ms": 60_000, "lease_id": number}
            owner = "editor" if number in (5, 6, 11) else "stranger"
            await closed.call("in-process", LEASE + "Grant", grant, owner)
        pages = []
        for user, after in (("editor", 0), ("editor", 6), ("nobody", 0), ("operator", 0)):
            it = (await closed.call("in-process", LEASE + "List", {"after": after}, user)).response
            pages.append(([each.lease_id for each in it.leases], it.more, it.header.filtered))
        assert pages == [
            ([5, 6], True, True),
            ([11], False, True),
            ([], False, True),
            ([1, 2], True, False),
        ]


async def test_a_user_sees_only_the_turns_on_keys_that_it_may_see():
    async with closed_node() as closed:
        await closed.apply(turn("a", "app/k"), turn("b", "other/k"))
        for user, keys in (("reader", [b"app/k"]), ("locker", [])):
            reply = await closed.call("http", "/kvraft.v1.LockService/List", {"turns": True}, user)
            assert [each.name for each in reply.response.locks] == keys
            assert reply.response.header.filtered


async def test_the_list_of_locks_skips_hidden_ranges_and_fills_its_pages():
    names = [b"%c%d" % (letter, digit) for letter in b"abcde" for digit in range(10)]
    given = (
        *grants(b"b", Verb.SEE),
        Grant(Verb.LOCK, b"b5", b"c2"),
        Grant.of_key(Verb.LOCK, b"e3"),
    )
    async with closed_node() as closed:
        held = (Acquire(name * 8, (name,), ttl_ms=60_000) for name in names)
        await closed.apply(*held, SetRole("locker", given))
        visible = [*names[10:22], b"e3"]
        for prefix, limit in ((b"", 1), (b"", 5), (b"", 100), (b"c", 1), (b"d", 5), (b"e", 5)):
            found, request = [], {"prefix": prefix, "limit": limit}
            while True:
                page = (await closed.call("in-process", LOCK + "List", request, "locker")).response
                found += [each.name for each in page.locks]
                assert page.header.filtered
                if not page.more:
                    break
                assert len(page.locks) == limit
                request["after"] = found[-1]
            assert found == [name for name in visible if name.startswith(prefix)]


async def test_contention_guards_and_invariants_name_only_what_the_caller_may_see():
    async with closed_node() as closed:
        for prefix in (b"app/", b"other/"):
            conflict = {"key": prefix + b"k", "expect": {"version": 9}}
            await closed.call("in-process", KV + "CompareAndSet", conflict, "admin")
            waiters = (Acquire(prefix * n, (prefix,), ttl_ms=60_000) for n in (4, 5))
            rules = GuardPrefix(prefix + b"g/", b"l"), SetInvariant(prefix + b"n", False, 0)
            await closed.apply(*waiters, *rules)
        for name in ("Contention", "ListGuards", "ListInvariants"):
            for user, is_filtered in (("stranger", True), ("operator", False)):
                it = (await closed.call("in-process", CLUSTER + name, {}, user)).response
                data = it.SerializeToString()
                assert (b"other/" in data, b"app/" not in data) == (True, is_filtered), name
                assert it.header.filtered is is_filtered


# -- Revocation


@every_frontend
@pytest.mark.parametrize("is_revoked_first", [True, False])
async def test_a_write_and_a_revocation_in_flight_take_effect_in_log_order(
    frontend, is_revoked_first
):
    async with closed_node() as closed:
        node, held = closed.node, asyncio.Queue()
        submit, node.submit = node.submit, lambda *call: held.put_nowait(call)
        writing = asyncio.create_task(closed.call(frontend, KV + "Put", OWN, "writer"))
        revoking = asyncio.create_task(closed.apply(SetRole("writer")))
        calls = [await held.get(), await held.get()]
        calls.sort(key=lambda call: isinstance(call[0].command, SetRole), reverse=is_revoked_first)
        node.submit = submit
        for call in calls:
            submit(*call)
        await revoking
        assert (await writing).code == (DENIED if is_revoked_first else "OK")


async def events(stream, count):
    found = []
    while len(found) < count:
        found += [each.entry.value for each in (await next_of(stream)).response.events]
    return found


@grpc_frontends
@pytest.mark.parametrize(
    ("revocation", "code"),
    [
        (NO_READING, DENIED),
        (SetRole("reader", grants(b"app/k", Verb.READ)), DENIED),
        (ChangeUser("reader", enabled=False), "UNAUTHENTICATED"),
    ],
)
async def test_only_the_watch_that_lost_its_right_ends(frontend, revocation, code):
    async with closed_node() as closed:
        request = watch_pb2.WatchRequest(prefix=b"app/")
        lost, kept = [
            await closed.stream(frontend, WATCH, request, bearer(user))
            for user in ("reader", "editor")
        ]
        assert [(await next_of(each)).code for each in (lost, kept)] == ["OK", "OK"]
        await closed.apply(Put(b"app/k", b"1"))
        assert await events(lost, 1) == [b"1"]
        resume = closed.node.store.revision + 1

        await closed.apply(Put(b"app/k", b"2"), revocation, Put(b"app/k", b"3"))

        ended = await next_of(lost)
        assert (ended.code, ended.response["resume_revision"]) == (code, str(resume))
        assert await events(kept, 3) == [b"1", b"2", b"3"]
        assert [(each.user, each.method) for each in closed.refusals] == [
            ("reader", "WatchService/Watch")
        ]
        again = {"prefix": b"app/", "start_revision": resume}
        assert (await closed.call(frontend, WATCH, again, "reader")).code == code
        kept.cancel()


@grpc_frontends
async def test_an_etcd_watch_that_lost_its_right_gets_no_further_event(frontend):
    async with closed_node() as closed:
        request = etcd_watch_pb2.WatchRequest(create_request=OWN)
        stream = await closed.stream(frontend, ETCD_WATCH, request, {"token": token("reader")})
        assert (await next_of(stream)).response.created
        await closed.apply(NO_READING, Put(b"app/k", b"1"))
        ended = await next_of(stream)
        assert (ended.code, ended.text) == ("UNAVAILABLE", "etcdserver: permission denied")
        stream.cancel()


@pytest.mark.parametrize("frontend", ["http", OVER_HTTP[1]])
async def test_server_sent_events_end_with_the_reason(frontend):
    async with closed_node() as closed:
        target, headers = "/v1/watch?prefix=app/", bearer("reader")
        async with closed.http_stream(frontend, "GET", target, "", headers) as (status, read):
            assert (status, b"id: " in await read()) == (200, True)
            await closed.apply(NO_READING, Put(b"app/k", b"1"))
            text = await read()
        assert text.startswith(b"event: end")
        assert DENIED.encode() in text


async def test_a_watch_ends_when_its_token_expires_even_without_a_change():
    async with closed_node() as closed:
        clock = closed.node.environment
        clock.unix_time = lambda: 1_000.0
        await closed.apply(AddToken("reader", token_digest(b"brief"), expires_unix_ms=2_000_000))
        metadata = {"authorization": "brief"}
        stream = await closed.stream("nghttp2", WATCH, watch_pb2.WatchRequest(**OWN), metadata)
        assert (await next_of(stream)).code == "OK"
        clock.unix_time = lambda: 2_000.0
        assert (await next_of(stream)).code == "UNAUTHENTICATED"
        for name in ("Get", "Delete"):
            reply = await closed.call("nghttp2", KV + name, OWN, metadata=metadata)
            assert reply.code == "UNAUTHENTICATED"


async def test_an_open_watch_is_listed_by_a_dry_run_and_judged_when_access_is_switched_on():
    async with closed_node(Mode.OFF) as closed:
        request = watch_pb2.WatchRequest(**OWN)
        anonymous = await closed.stream("nghttp2", WATCH, request, {})
        early = await closed.stream("nghttp2", WATCH, request, {"authorization": "later"})
        assert [(await next_of(each)).code for each in (anonymous, early)] == ["OK", "OK"]
        await closed.apply(AddToken("reader", token_digest(b"later")), SetAccess(Mode.DRY_RUN))
        await closed.apply(SetRole("spare"))
        assert [(each.user, each.is_dry_run) for each in closed.refusals] == [("", True)]
        await closed.apply(SetAccess(Mode.ON), Put(b"app/k", b"1"))
        assert (await next_of(anonymous)).code == "UNAUTHENTICATED"
        assert await events(early, 1) == [b"1"]
        early.cancel()


@grpc_frontends
async def test_a_pipeline_judges_its_token_at_each_call(frontend):
    async with closed_node() as closed:
        channel, token_id = await closed.channel(frontend), closed.node.store.access
        token_id = token_id.users["editor"].tokens[0].credential_id
        stream = channel.stream_stream(
            PIPELINE, kv_pb2.PipelineRequest.SerializeToString, kv_pb2.PipelineResponse.FromString
        )(metadata=tuple(bearer("editor").items()))
        found = []
        for change in (SetRole("spare"), RevokeToken(token_id)):
            await closed.apply(change)
            for kind in ("put", "get"):
                await stream.write(kv_pb2.PipelineRequest(calls=[{"id": 1, kind: OWN}]))
                found.append((await stream.read()).replies[0].error.code)
        assert found == [0, 0, 16, 16]
        stream.cancel()


@grpc_frontends
async def test_a_waiter_that_lost_its_right_is_denied_and_never_gets_the_lock(frontend):
    async with closed_node() as closed:
        await closed.apply(Acquire(b"h" * 16, (b"app/l",), ttl_ms=60_000))
        streams = []
        for user in ("locker", "admin"):
            request = lock_pb2.AcquireRequest(
                key=user.encode() * 4, names=[b"app/l"], ttl_ms=60_000
            )
            streams.append(await closed.stream(frontend, LOCK + "Acquire", request, bearer(user)))
            assert (await next_of(streams[-1])).response.HasField("queued")
        await closed.apply(SetRole("locker"))
        assert (await next_of(streams[0])).code == DENIED
        await closed.apply(Release(b"h" * 16))
        while not (await next_of(streams[1])).response.HasField("granted"):
            pass


async def test_the_node_releases_the_request_of_a_waiter_that_has_gone():
    async with closed_node() as closed:
        await closed.apply(Acquire(b"h" * 16, (b"app/l",), ttl_ms=60_000))
        request = {"key": b"w" * 16, "names": [b"app/l"], "ttl_ms": 60_000}
        reply = await closed.call("in-process", LOCK + "Acquire", request, "locker")
        assert reply.response.HasField("queued")
        for _ in range(50):  # half the time after which the request would expire
            closed.node.environment.advance(closed.node.store.limits.attach_ms / 100_000)
            closed.node.environment.iterate()
        assert closed.node.store.acquisition(b"w" * 16).ending.name == "RELEASED"


@pytest.mark.parametrize("path", [CLUSTER + "Snapshot", "/etcdserverpb.Maintenance/Snapshot"])
async def test_a_running_backup_ends_when_its_caller_loses_the_right(path):
    async with closed_node(limits=ServiceLimits(backup_chunk_bytes=64)) as closed:
        await closed.apply(ChangeUser("editor", grant_roles=("admin",)))
        method, sent = closed.methods[path], []

        async def send(response):
            sent.append(response)
            await closed.apply(ChangeUser("editor", revoke_roles=("admin",)))

        with pytest.raises(CallError) as raised:
            await method.handler(method.request(), closed.context("editor"), send)
        assert (raised.value.reason, len(sent)) == (Reason.PERMISSION_DENIED, 1)


async def test_a_watch_of_the_members_ends_when_its_user_is_disabled():
    async with closed_node() as closed:
        request = cluster_pb2.WatchMembersRequest()
        stream = await closed.stream("nghttp2", CLUSTER + "WatchMembers", request, bearer("nobody"))
        assert (await next_of(stream)).code == "OK"
        await closed.apply(ChangeUser("nobody", enabled=False))
        assert (await next_of(stream)).code == "UNAUTHENTICATED"


# -- Nodes in trouble


@every_frontend
@pytest.mark.parametrize("trouble", ["full", "overloaded", "draining"])
async def test_a_node_in_trouble_serves_nothing_that_it_would_refuse(frontend, trouble):
    async with closed_node() as closed:
        node = closed.node
        await closed.apply(Put(b"other/secret", b"v"))
        if trouble == "full":
            node.space.set_limits(1, {})
        elif trouble == "overloaded":
            node.admission.leader.room = 0
        else:
            node.stop_accepting()
        assert (await closed.call(frontend, KV + "Put", OWN, "editor")).code != "OK"
        local = {**SECRET, "consistency": "CONSISTENCY_SERIALIZABLE"}
        calls = [(KV + "Get", SECRET), (KV + "Get", local), (KV + "Delete", SECRET)]
        for user in (None, "editor"):
            found = await codes(closed, frontend, user, calls)
            assert "OK" not in found
            if trouble == "full":
                assert set(found) == {DENIED if user else "UNAUTHENTICATED"}
        assert node.store.keys.entry(b"other/secret") is not None
        assert (await closed.call(frontend, KV + "Get", local, "viewer")).code == "OK"


@every_frontend
async def test_a_node_without_a_quorum_stops_serving_data_after_three_seconds(frontend):
    async with closed_node() as closed:
        node, cut_off_ms = closed.node, 2_999
        await closed.apply(Put(b"app/k", b"v"))
        node.consensus.has_recent_quorum, node.cut_off_ms = lambda: False, lambda: cut_off_ms
        node.environment.iterate()
        calls = [
            (KV + "Get", {**OWN, "consistency": "CONSISTENCY_SERIALIZABLE"}),
            (KV + "Get", {**OWN, "revision": 2}),
            (ETCD + "Range", {**OWN, "serializable": True}),
            (WATCH, {**OWN, "start_revision": 2}),
        ]
        calls = [call for call in calls if closed.serves(frontend, call[0])]
        assert set(await codes(closed, frontend, "reader", calls)) == {"OK"}
        cut_off_ms = 3_000
        assert set(await codes(closed, frontend, "reader", calls)) <= {"UNAVAILABLE", "NO_QUORUM"}
        if frontend != "pipeline":
            found = [
                await closed.call(frontend, CLUSTER + "Status", {}, it) for it in ("nobody", None)
            ]
            assert [each.code for each in found] == ["OK", "UNAUTHENTICATED"]
        node.store.access.mode = Mode.DRY_RUN
        assert set(await codes(closed, frontend, "reader", calls)) == {"OK"}


@every_frontend
async def test_a_follower_with_a_hung_disk_serves_no_local_data(frontend):
    async with closed_node() as closed:
        await closed.apply(Put(b"app/k", b"v"))
        calls = [(KV + "Get", {**OWN, "consistency": "CONSISTENCY_SERIALIZABLE"})]
        closed.node._node.leader = "another"
        assert set(await codes(closed, frontend, "reader", calls)) == {"OK"}
        closed.node.hung_disk = lambda: "the disk hangs"
        assert set(await codes(closed, frontend, "reader", calls)) <= {"UNAVAILABLE", "NO_QUORUM"}


# -- Request IDs


@every_frontend
async def test_the_request_ids_of_two_users_never_meet(frontend):
    async with closed_node() as closed:
        identity = {"identity": {"idempotency_key": b"once" * 4}}
        own, resolve = {**OWN, **identity, "value": b"v"}, "/kvraft.v1.SessionService/Resolve"
        assert not (await closed.call(frontend, resolve, identity, "nobody")).response.answered
        assert (await closed.call(frontend, KV + "Put", own, "editor")).code == "OK"
        assert not (await closed.call(frontend, resolve, identity, "reader")).response.answered
        other = await closed.call(frontend, KV + "Put", own, "admin")
        assert (other.response.header.replayed, other.response.entry.version) == (False, 2)
        again = await closed.call(frontend, KV + "Put", own, "editor")
        assert (again.response.header.replayed, again.response.entry.version) == (True, 1)


async def test_the_node_retries_an_etcd_write_once_in_the_name_of_its_user():
    async with closed_node() as closed:
        closed.node.lose_answer()
        assert (await closed.call("nghttp2", ETCD + "Put", OWN, "writer")).code == "OK"
        assert (await closed.call("nghttp2", ETCD + "Put", SECRET, "stranger")).code == "OK"
        machine = closed.node.machine
        assert [each.user for each in machine.store.history.after(1, 9)] == ["writer", "stranger"]
        assert len(machine.store.sessions) == 1
