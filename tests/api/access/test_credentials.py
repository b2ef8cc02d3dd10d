"""How the frontends identify a caller, and how a lagging node avoids refusing it wrongly."""

import asyncio
import ssl
from contextlib import asynccontextmanager
from datetime import datetime
from math import inf

import grpc
import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from kvraft.api.access import refusals
from kvraft.api.access.controller import CATCH_UP_S
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.etcd.gateway import EtcdGateway
from kvraft.core.format.access_commands import (
    RECOVERY,
    AddEtcdUser,
    AddToken,
    AddUser,
    ChangeUser,
    Grant,
    Mode,
    RevokeToken,
    SetAccess,
    SetRole,
    Verb,
    token_digest,
)
from kvraft.core.format.commands import As, Outcome, Put, Reason
from kvraft.core.format.encoding import encode_command
from kvraft.core.format.limits import RequestLimits
from kvraft.etcd import watch_pb2 as etcd_watch_pb2
from kvraft.etcd import watch_pb2_grpc as etcd_watch_pb2_grpc
from kvraft.net.tls import Certificates, ClientAuth, TlsFiles
from kvraft.node.in_memory import MemoryNode
from kvraft.replica.outcomes import RequestFailure
from kvraft.v1 import access_pb2, access_pb2_grpc
from tests.support.nodes.closed_node import RECOVERY_TOKEN, bearer, closed_node, grants, token
from tests.support.nodes.http_node import close

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

KV, WHO = "/kvraft.v1.KVService/", "/kvraft.v1.AccessService/WhoAmI"
OWN = {"key": b"app/k"}
FRONTENDS = ["in-process", "nghttp2", "http", "grpcio", "shared", "pipeline"]


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_token_is_accepted_in_each_form_but_never_guessed(frontend):
    good, other = token("reader"), token("admin")
    forms = {
        "OK": [
            {"authorization": f"Bearer {good}"},
            {"authorization": f"bearer  {good}"},
            {"authorization": good},
            {"token": good},
            {"token": good, "authorization": f"Bearer {good}"},
            {"token": "", "authorization": good},
        ],
        "UNAUTHENTICATED": [
            {},
            {"authorization": "Bearer"},
            {"authorization": f"Basic {good}"},
            {"authorization": good[:-1]},
            {"authorization": token_digest(good.encode()).hex()},
            {"authorization": "reader.example"},
            {"token": good, "authorization": other},
        ],
    }
    async with closed_node() as closed:
        for code, listed in forms.items():
            for metadata in listed:
                reply = await closed.call(frontend, KV + "Get", OWN, metadata=metadata)
                assert reply.code == code, metadata
                assert good[:-1] not in reply.text


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_client_cannot_claim_an_identity_or_an_address(frontend):
    names = ("user", "kvraft-user", "x-forwarded-user", "x-remote-user", "x-ssl-client-cn")
    claims = dict.fromkeys(names, "admin") | {"x-forwarded-for": "192.0.2.1"}
    wrapped = encode_command(As(RECOVERY, Put(b"other/k", b"v")))
    async with closed_node() as closed:
        reply = await closed.call(frontend, KV + "Put", OWN, metadata=claims)
        assert reply.code == "UNAUTHENTICATED"
        assert "192.0.2.1" not in closed.refusals[0].address
        reply = await closed.call(frontend, KV + "Put", {**OWN, "value": wrapped}, "writer")
        assert (reply.code, closed.node.store.keys.entry(b"other/k")) == ("OK", None)


async def test_no_request_message_has_a_field_for_its_caller():
    async with closed_node() as closed:
        kinds = {method.request.DESCRIPTOR for method in closed.services.methods.values()}
    naming = {kind.name for kind in kinds if {"user", "caller"} & {*kind.fields_by_name}}
    subjects = "Login SetPassword CreateToken CheckAccess SetLeaseQuota LeaseServiceList"
    assert naming == {f"{it}Request" for it in subjects.split()}


async def test_http_asks_for_a_token_and_judges_each_request_of_a_connection():
    async with closed_node() as closed:
        web = await closed.web()
        assert (
            (await web.ask("GET", "/v1/kv/app/k")).headers["www-authenticate"].startswith("Bearer")
        )
        reader, writer = await web.open()
        for line, status in ((f"Authorization: {token('reader')}\r\n", b"404"), ("", b"401")):
            writer.write(
                f"HEAD /v1/kv/app/k HTTP/1.1\r\nHost: {web.address}\r\n{line}\r\n".encode()
            )
            assert (await reader.readuntil(b"\r\n\r\n")).split()[1] == status
        await close(writer)


async def test_the_recovery_token_makes_an_administrator_and_its_use_is_logged(caplog):
    async with closed_node() as closed:
        metadata = {"authorization": RECOVERY_TOKEN}
        assert (await closed.call("in-process", KV + "Put", OWN, metadata=metadata)).code == "OK"
        assert closed.node.store.history.after(1, 1)[0].user == RECOVERY.user
        assert "uses the recovery token" in caplog.text
        assert RECOVERY_TOKEN not in caplog.text
        closed.services.access_controller.recovery = None  # another node
        reply = await closed.call("in-process", KV + "Put", OWN, metadata=metadata)
        assert reply.code == "UNAUTHENTICATED"


# -- Certificates


async def user_of(frontend, address, authority, issued, metadata):
    """Return the user that a TLS client is, or None if the node refuses the client."""
    if frontend in ("nghttp2", "grpcio"):
        pair = issued.private_key_pem.bytes(), issued.cert_chain_pems[0].bytes()
        credentials = grpc.ssl_channel_credentials(authority.cert_pem.bytes(), *pair)
        async with grpc.aio.secure_channel(address, credentials) as channel:
            ask = access_pb2_grpc.AccessServiceStub(channel).WhoAmI
            try:
                return (await ask(access_pb2.WhoAmIRequest(), metadata=(*metadata.items(),))).user
            except grpc.aio.AioRpcError as error:
                assert error.code() is grpc.StatusCode.UNAUTHENTICATED  # noqa: PT017
                return None
    context = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
    issued.configure_cert(context)
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
    path = "/v3/kv/put" if frontend == "gateway" else KV + "Put"
    body = '{"key": "YXBwL2s="}'
    headers = {"Host": address, "Content-Type": "application/json", "Content-Length": len(body)}
    lines = "".join(f"{name}: {text}\r\n" for name, text in (headers | metadata).items())
    writer.write(f"POST {path} HTTP/1.1\r\n{lines}\r\n{body}".encode())
    status = (await reader.readline()).split()[1]
    await close(writer)
    return status == b"200" or None


@pytest.mark.parametrize(
    "frontend",
    ["nghttp2", "grpcio", "http", "shared", "gateway"],
)
async def test_a_certificate_identifies_its_user_unless_a_token_is_sent(frontend, tmp_path):
    authority = trustme.CA()
    own = authority.issue_cert("127.0.0.1", "admin.example")  # the node's name confers nothing
    files = TlsFiles(*(str(tmp_path / part) for part in ("ca", "cert", "key")))
    authority.cert_pem.write_to_path(files.ca)
    own.cert_chain_pems[0].write_to_path(files.cert)
    own.private_key_pem.write_to_path(files.key)
    cases = [
        (("editor.example",), None, {}, "editor"),
        (("x.example",), "writer.example", {}, "writer"),
        (("x.example", "editor.example"), "writer.example", {}, "editor"),
        (("editor.example", "spiffe://example/app"), None, {}, "app"),
        (("editor.example",), None, bearer("writer"), "writer"),
        (("editor.example",), None, bearer("unknown"), None),
        (("x.example", "a@editor.example", "*.example"), "EDITOR.example", {}, None),
        (("x.example",), "of-etcd", {}, "of-etcd"),
        (("editor.example", "spiffe://example/app"), "of-etcd", {}, "of-etcd"),
        (("of-etcd",), "writer.example", {}, "writer"),
        (("of-etcd",), None, {}, None),
    ]
    async with closed_node() as closed:
        await closed.apply(AddUser("app", ("writer",), ("spiffe://example/app",)))
        await closed.apply(AddEtcdUser("of-etcd"), ChangeUser("of-etcd", grant_roles=("writer",)))
        tls = Certificates(files, client_auth=ClientAuth.REQUIRED)
        address = await closed.address("http" if frontend == "gateway" else frontend, tls)
        for names, common_name, metadata, user in cases:
            uris = [name for name in names if "://" in name]
            issued = issue(authority, [it for it in names if it not in uris], uris, common_name)
            found = await user_of(frontend, address, authority, issued, metadata)
            if found is True:
                found = closed.node.store.history.after(1, 99)[-1].user
            assert (found or None) == user, (names, common_name)


def issue(authority, names, uris, common_name):
    """Issue a certificate that may also have URIs, which trustme does not offer."""
    issued = authority.issue_cert(*names, common_name=common_name)
    if not uris:
        return issued
    plain = x509.load_pem_x509_certificate(issued.cert_chain_pems[0].bytes())
    builder = x509.CertificateBuilder(
        plain.issuer,
        plain.subject,
        plain.public_key(),
        plain.serial_number,
        datetime(2020, 1, 1),  # noqa: DTZ001 - cryptography takes it as UTC
        datetime(2100, 1, 1),  # noqa: DTZ001
    )
    for each in plain.extensions:
        value = each.value
        if isinstance(value, x509.SubjectAlternativeName):
            value = x509.SubjectAlternativeName(
                [*value, *map(x509.UniformResourceIdentifier, uris)]
            )
        builder = builder.add_extension(value, each.critical)
    key = load_pem_private_key(authority.private_key_pem.bytes(), None)
    signed = builder.sign(key, SHA256()).public_bytes(Encoding.PEM)
    return trustme.LeafCert(issued.private_key_pem.bytes(), signed, [])


# -- A lagging follower


class Follower(MemoryNode):
    """Forwards commands to `upstream`, and applies `missed` only during a read barrier."""

    upstream = None
    missed = ()

    def submit(self, command, deadline, done, *_):
        (self.upstream or super()).submit(command, deadline, done)

    def read_barrier(self, deadline, done, reads=1):
        missed, self.missed = self.missed, ()
        for command in missed:
            super().submit(As(RECOVERY, command), inf, lambda _: None)
        super().read_barrier(deadline, done, reads)


@asynccontextmanager
async def lagging(mode, *missed):
    async with closed_node(mode) as leader, closed_node(mode, node_type=Follower) as follower:
        await leader.apply(*missed)
        follower.node.upstream, follower.node.missed = leader.node, missed
        yield follower


LOCK = {"key": b"k" * 16, "names": [b"app/l"], "ttl_ms": 9_000}
CALLS = [
    ("in-process", KV + "Put", OWN),
    ("in-process", KV + "Get", OWN),
    ("in-process", KV + "Get", {**OWN, "consistency": "CONSISTENCY_SERIALIZABLE"}),
    ("pipeline", KV + "Get", {**OWN, "consistency": "CONSISTENCY_SERIALIZABLE"}),
    ("in-process", "/kvraft.v1.WatchService/Watch", {**OWN, "start_revision": 1}),
    ("in-process", "/kvraft.v1.ClusterService/Status", {}),
    ("in-process", "/kvraft.v1.LockService/Acquire", LOCK),
    ("nghttp2", "/etcdserverpb.KV/Put", OWN),
]
ALL = grants(b"app/", Verb.READ, Verb.WRITE, Verb.LOCK)
NEW_TOKEN = AddToken("admin", token_digest(token("new").encode()))


@pytest.mark.parametrize(
    ("mode", "missed", "user"),
    [
        (Mode.ON, [NEW_TOKEN], "new"),
        (Mode.ON, [SetRole("nobody", ALL)], "nobody"),
        (Mode.ON, [SetAccess(Mode.OFF)], None),
        (Mode.OFF, [NEW_TOKEN, SetAccess(Mode.ON)], "new"),
        (Mode.DRY_RUN, [NEW_TOKEN, SetAccess(Mode.ON)], "new"),
    ],
    ids=["token", "grant", "off", "on", "on after a dry run"],
)
async def test_a_lagging_follower_refuses_nothing_that_the_cluster_allows(mode, missed, user):
    for frontend, path, fields in CALLS:
        async with lagging(mode, *missed) as follower:
            assert (await follower.call(frontend, path, fields, user))[:2] == ("OK", ""), path
            assert all(each.is_dry_run for each in follower.refusals)


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        (KV + "Put", OWN),
        (KV + "Get", OWN),
        (KV + "Get", {**OWN, "revision": 1}),
        ("/kvraft.v1.WatchService/Watch", {**OWN, "start_revision": 1}),
        ("/kvraft.v1.ClusterService/TransferLeadership", {}),
    ],
)
async def test_a_lagging_follower_refuses_what_the_cluster_has_revoked(path, fields):
    async with lagging(Mode.ON, SetRole("nobody")) as follower:
        follower.node.upstream, leader = None, follower.node.upstream
        await follower.apply(SetRole("nobody", (*ALL, Grant(Verb.OPERATE))))
        follower.node.upstream = leader
        reply = await follower.call("in-process", path, fields, "nobody")
        assert reply.code == "PERMISSION_DENIED"


async def test_a_node_that_cannot_catch_up_does_not_call_a_token_wrong():
    async with closed_node() as closed:
        closed.node.consensus.quorum_reachable = lambda: False
        closed.node.environment.iterate()
        for _, path, fields in CALLS[:-1]:
            assert (await closed.call("in-process", path, fields, "new")).code == "UNAVAILABLE"
        assert not closed.refusals


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.DRY_RUN])
async def test_a_follower_that_cannot_learn_of_the_switch_does_not_call_a_token_wrong(mode):
    async with lagging(mode, NEW_TOKEN, SetAccess(Mode.ON)) as follower:
        failure = RequestFailure(Reason.DEADLINE, Outcome.NOT_APPLIED, "too slow")
        follower.node.read_barrier = lambda _deadline, done, _reads=1: done(failure)
        assert (await follower.call("in-process", KV + "Put", OWN, "new")).code == "UNAVAILABLE"
        assert not follower.refusals


async def test_a_follower_that_cannot_learn_of_a_reissued_credential_does_not_call_it_wrong():
    async with lagging(Mode.ON, NEW_TOKEN) as follower:
        await follower.services.access_controller.catch_up()
        known = follower.services.access_controller.caller(follower.context("new"))
        for command in (RevokeToken(known.credential), NEW_TOKEN):
            follower.node.upstream.submit(As(RECOVERY, command), inf, lambda _: None)
        failure = RequestFailure(Reason.DEADLINE, Outcome.NOT_APPLIED, "too slow")
        follower.node.read_barrier = lambda _deadline, done, _reads=1: done(failure)
        assert (await follower.call("in-process", KV + "Put", OWN, "new")).code == "UNAVAILABLE"
        assert not follower.refusals


async def test_a_node_without_a_quorum_keeps_the_write_of_a_stranger_only_briefly():
    """No limit on bytes covers a write while it waits for the current rights."""
    async with closed_node() as closed:
        node, outcomes = closed.node, []
        node.consensus.quorum_reachable = lambda: False
        node.environment.iterate()
        gateway = EtcdGateway(closed.services.access_controller, ServiceLimits(), RequestLimits())
        gateway.submit(gateway.context("test", None, 30.0), Put(b"k", b"v"), outcomes.append)
        node.environment.advance(CATCH_UP_S + 1)
        node.environment.iterate()
        assert [each.reason for each in outcomes] == [Reason.UNAUTHENTICATED]


async def test_a_follower_catches_up_for_an_etcd_progress_report_without_a_refusal():
    async with closed_node(Mode.DRY_RUN) as closed:
        closed.node.retries.revision = closed.node.store.revision + 1
        stub = etcd_watch_pb2_grpc.WatchStub(await closed.channel("nghttp2"))
        requests = [{"progress_request": {}}, {"create_request": OWN}]
        messages = [etcd_watch_pb2.WatchRequest(**each) for each in requests]
        stream = stub.Watch(iter(messages), metadata=tuple(bearer("reader").items()))
        assert (await stream.read()).created
        stream.cancel()
        assert not closed.refusals


# -- The list of refusals


async def test_a_follower_keeps_a_refusal_that_arrives_before_the_start_of_the_dry_run():
    async with lagging(Mode.OFF, SetAccess(Mode.DRY_RUN)) as follower:
        assert (await follower.call("in-process", KV + "Put", OWN, "reader")).code == "OK"
        assert follower.node.store.access.mode is Mode.OFF
        await follower.services.access_controller.catch_up()
        assert follower.node.store.access.mode is Mode.DRY_RUN
        (listed,), _ = follower.services.access_controller.refusals.listed()
        assert (listed.latest.user, listed.count) == ("reader", 1)


async def test_a_dry_run_lists_reads_and_writes_by_user_and_reason(monkeypatch):
    monkeypatch.setattr(refusals, "LISTED_PER_USER", 2)
    async with closed_node(Mode.DRY_RUN) as closed:
        for name, key, user in [
            *[("Put", b"app/k", "reader")] * 3,
            *[("Get", b"app/k", None)] * 2,
            *[("Get", b"other/%d" % number, "reader") for number in range(3)],
            ("Get", b"app/k", "reader"),
        ]:
            assert (await closed.call("nghttp2", KV + name, {"key": key}, user)).code == "OK"
        recorded = closed.services.access_controller.refusals
        listed, dropped = recorded.listed()
        assert [(it.latest.user, it.latest.missing, it.count) for it in listed] == [
            ("reader", Grant.of_key(Verb.WRITE, b"app/k"), 3),
            ("", None, 2),
            ("reader", Grant.of_key(Verb.READ, b"other/0"), 1),
        ]
        assert (dropped, listed[0].latest.address[:10]) == (2, "127.0.0.1:")
        text = (await (await closed.web()).ask("GET", "/metrics")).body.decode()
        assert 'kvraft_access_mode{mode="dry_run"} 1' in text
        assert 'access_refusals_total{mode="dry_run",reason="PERMISSION_DENIED"} 6' in text
        await closed.apply(SetAccess(Mode.OFF))
        await closed.apply(SetAccess(Mode.DRY_RUN))
        assert recorded.listed() == ([], 0)
