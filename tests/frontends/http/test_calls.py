"""HTTP and gRPC requests lead to the same handlers and the same answers."""

import json
from base64 import b64encode, encodebytes

import grpc
import grpc.aio
import pytest
from google.protobuf import json_format, message_factory

from kvraft.api.common.errors import STATUS
from kvraft.api.execution.methods import descriptors, path_of
from kvraft.core.format.commands import Outcome, Put, Reason
from kvraft.frontends.http.server import HANDOVER_RETRIES
from kvraft.frontends.metadata import DETAILS_KEY
from kvraft.replica.outcomes import RequestFailure
from kvraft.scheduling.scheduler import Priority
from kvraft.v1 import access_pb2, cluster_pb2, error_pb2, kv_pb2, lease_pb2, lock_pb2, session_pb2
from kvraft_client._wire import rpc
from tests.support.nodes.http_node import close

pytestmark = pytest.mark.asyncio


async def by_grpc(http, name, request, response):
    """The response as JSON, or the reason and outcome of the error."""
    async with grpc.aio.insecure_channel(http.grpc.address) as channel:
        call = channel.unary_unary(
            name,
            request_serializer=type(request).SerializeToString,
            response_deserializer=response.FromString,
        )
        try:
            return json_format.MessageToDict(await call(request))
        except grpc.aio.AioRpcError as error:
            details = dict(tuple(error.trailing_metadata()))[DETAILS_KEY]
            info = error_pb2.ErrorInfo.FromString(
                error_pb2.ErrorStatus.FromString(details).details[0].value
            )
            return info.reason, info.metadata["outcome"], error.details()


NOT_COMPARED = {
    "SetLimits", "HoldUpgrade", "StateHash", "TransferLeadership", "SetInvariant", "GuardPrefix",
    "Limits", "Begin", "ConfirmMove", "RaiseRevision", "AddMembers", "RemoveMember",
    "ReplaceMember", "Login", "History", "ListRuns", "ListDeadLetters",
}  # fmt: skip
UNARY = {
    path_of(method): method
    for module in (kv_pb2, lease_pb2, lock_pb2, session_pb2, cluster_pb2, access_pb2)
    for name, method in descriptors(module).items()
    if not method.server_streaming and name not in NOT_COMPARED
}
GIVEN = [
    {},
    {"key": "YQ=="},
    {"key": "YQ==", "value": "MQ==", "mustUnderstand": ["colour"]},
    {"prefix": "YQ=="},
    {"leaseId": "12"},
    {"ttlMs": "5000"},
    {"ttlMs": "1"},
]


@pytest.mark.tier("slow")
@pytest.mark.parametrize("full", UNARY)
async def test_http_and_grpc_give_the_same_answers(http, full):
    name, compared = full.removeprefix("/kvraft.v1."), 0
    response = message_factory.GetMessageClass(UNARY[full].output_type)
    for given in GIVEN:
        request = http.grpc.services.methods[full].request()
        try:
            json_format.ParseDict(given, request)
        except json_format.ParseError:
            refused = await http.json(name, given)
            assert (refused.status, refused.json["reason"]) == (400, "INVALID")
            continue
        there = await by_grpc(http, full, request, response)
        here = await http.json(name, given)
        compared += 1
        if isinstance(there, tuple):
            problem = here.json
            assert (problem["reason"], problem["outcome"], problem["detail"]) == there
            assert here.status == problem["status"] >= 400
        else:
            assert here.status == 200
            assert here.json.keys() == there.keys()
    assert compared


async def test_every_unary_method_is_compared(http):
    unary = {
        name for name, method in http.grpc.services.methods.items() if not method.streams_responses
    }
    assert UNARY.keys() <= unary
    assert {name.rpartition("/")[2] for name in unary - UNARY.keys()} <= NOT_COMPARED


async def test_an_error_has_all_details_that_grpc_gives(http):
    http.node.script = [
        RequestFailure(
            Reason.NO_QUORUM, Outcome.NOT_APPLIED, "nobody is there", retry_after_ms=1_500
        ),
        RequestFailure(Reason.NOT_LEADER, Outcome.UNKNOWN, "it was proposed", "n2"),
    ]
    told = await http.ask("PUT", "/v1/kv/a", "1")
    assert (told.status, told.headers["retry-after"]) == (503, "2")
    assert told.json == {
        "title": "Service Unavailable", "status": 503, "detail": "nobody is there",
        "reason": "NO_QUORUM", "outcome": "NOT_APPLIED", "retry_after_ms": 1500,
    }  # fmt: skip
    lost = await http.ask("PUT", "/v1/kv/a", "1")
    assert (lost.status, lost.json["outcome"], lost.json["leader_endpoint"]) == (
        504, "UNKNOWN", "127.0.0.1:4389",
    )  # fmt: skip


@pytest.mark.parametrize(
    ("reason", "header"), [(Reason.NO_QUORUM, "close"), (Reason.OVERLOAD, None)]
)
async def test_only_a_node_without_a_quorum_ends_the_connection(http, reason, header):
    http.node.script = [RequestFailure(reason, Outcome.NOT_APPLIED, "refused")]

    assert (await http.ask("PUT", "/v1/kv/a", "1")).headers.get("connection") == header


@pytest.mark.parametrize("headers", [{}, {"Idempotency_Key": "k"}])
async def test_a_write_that_a_change_of_leader_rejects_is_repeated(http, headers):
    http.node.script = [
        RequestFailure(Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED, "n2 is shutting down"),
        RequestFailure(Reason.NOT_LEADER, Outcome.NOT_APPLIED, "n2 is not the leader"),
        RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "no leader", retry_after_ms=20),
    ]

    assert (await http.ask("PUT", "/v1/kv/a", "1", **headers)).status == 201


async def rejected(http, reason, *request, **headers):
    http.node.script = [RequestFailure(reason, Outcome.NOT_APPLIED, "so", retry_after_ms=1_500)]
    return await http.ask(*request, Content_Type="application/json", **headers)


@pytest.mark.parametrize(
    "write",
    [
        ("PUT", "/v1/kv/a", "1"),
        ("DELETE", "/v1/kv/a"),
        ("POST", "/kvraft.v1.KVService/Put", '{"key": "YQ=="}'),
        ("POST", "/kvraft.v1.SessionService/Close", '{"sessionId": 1}'),
    ],
)
async def test_a_rejection_never_denies_an_earlier_attempt(http, write, monkeypatch):
    monkeypatch.setattr("kvraft.frontends.http.server.HANDOVER_RETRIES", 0)
    passing = ("NO_QUORUM", "NOT_LEADER", "SHUTTING_DOWN", "DEADLINE", "OVERLOAD", "NO_SPACE")
    for name in (*passing, "INVALID", "PERMISSION_DENIED"):
        plain = await rejected(http, Reason(name), *write)
        keyed = await rejected(http, Reason(name), *write, Idempotency_Key="k")

        assert (plain.json["reason"], plain.json["outcome"]) == (name, "NOT_APPLIED")
        assert keyed.json == plain.json | ({"outcome": "UNKNOWN"} if name in passing else {})
        assert keyed.headers.get("retry-after") == plain.headers.get("retry-after")


async def test_a_request_id_in_the_body_counts_like_the_header(http):
    body = '{"key": "YQ==", "identity": {"idempotencyKey": "YQ=="}}'
    told = await rejected(http, Reason.NO_QUORUM, "POST", "/kvraft.v1.KVService/Put", body)
    assert (told.status, told.json["outcome"]) == (503, "UNKNOWN")


@pytest.mark.parametrize(
    "read", [("GET", "/v1/kv/a"), ("POST", "/kvraft.v1.KVService/Get", '{"key": "YQ=="}')]
)
async def test_a_rejected_read_is_not_applied_despite_an_idempotency_key(http, read):
    failure = RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "so")
    http.node.read_barrier = lambda _deadline, done, *_: done(failure)
    told = await http.ask(*read, Content_Type="application/json", Idempotency_Key="k")
    assert (told.status, told.json["outcome"]) == (503, "NOT_APPLIED")


@pytest.mark.parametrize(
    ("method", "body", "status"),
    [
        ("KVService/Txn", "", 400),
        ("KVService/Txn", "\n", 400),
        ("KVService/Txn", "{}", 200),
        ("SessionService/Open", "", 200),
        ("ClusterService/Status", "", 200),
    ],
)
async def test_only_a_transaction_needs_a_body(http, method, body, status):
    told = await http.ask("POST", f"/kvraft.v1.{method}", body, Content_Type="application/json")
    assert told.status == status


async def test_the_server_and_the_client_agree_on_which_methods_write(http):
    methods = http.grpc.services.methods
    differing = {
        methods[each.path].name
        for each in vars(rpc).values()
        if isinstance(each, rpc.Method)
        and methods[each.path].http_paths
        and methods[each.path].is_write == (each.effect is rpc.Effect.READ)
    }
    assert differing == {"SessionService/Open"}  # the client abandons an unused session


@pytest.mark.tier("slow")
@pytest.mark.parametrize("reason", STATUS)
async def test_every_reason_has_a_status(http, reason):
    http.node.script = (HANDOVER_RETRIES + 1) * [
        RequestFailure(reason, Outcome.NOT_APPLIED, "so it is")
    ]
    told = await http.ask("PUT", "/v1/kv/a", "1")
    assert (told.json["reason"], 400 <= told.status < 600) == (reason.value, True)
    assert (told.status == 500) == (reason is Reason.CORRUPT)


@pytest.mark.parametrize(
    ("target", "headers", "body", "status"),
    [
        ("/kvraft.v1.KVService/Gte", {}, "{}", 404),
        ("/kvraft.v1.KVService/Pipeline", {}, "{}", 400),
        ("/kvraft.v1.KVService/Get", {}, '{"kee": ""}', 400),
        ("/kvraft.v1.KVService/Get", {}, "[" * 100_000, 400),
        ("/kvraft.v1.KVService/Get", {}, b"\xff", 400),
        ("/kvraft.v1.KVService/Get", {"Content-Type": "text/plain"}, "{}", 415),
        ("/kvraft.v1.KVService/Get", {"Content-Type": "Application/JSON;x=y"}, '{"key":"YQ"}', 200),
        ("/kvraft.v1.KVService/Get?timeout=x", {}, "{}", 400),
        ("/kvraft.v1.KVService/Get", {}, "[]", 400),
        ("/kvraft.v1.KVService/Get", {}, "null", 400),
        ("/kvraft.v1.KVService/Get", {}, '{"key": "YQ==", "key": "Yg=="}', 400),
        ("/kvraft.v1.KVService/Get", {}, '{"key": "YQ=="}'.encode("utf-8-sig"), 200),
        ("/kvraft.v1.KVService/Get", {}, '{"key": "YQ=="}'.encode("utf-16"), 200),
        ("/kvraft.v1.KVService/Get", {}, '{"key": null, "revision": 5.5}', 400),
    ],
)  # fmt: skip
async def test_a_mistake_is_refused(http, target, headers, body, status):
    told = await http.ask("POST", target, body, **{"Content-Type": "application/json", **headers})
    assert told.status == status, told
    assert json.loads(told.body)


@pytest.mark.parametrize(
    ("method", "headers", "body", "named"),
    [
        ("Txn", {}, '{"then": [{"put": {"key": 1234}}]}', "key must be base64"),
        ("Get", {}, '{"key": "YQ==", "consistency": true}', "cannot be true or false"),
        ("Gte", {}, "{}", "did you mean /kvraft.v1.KVService/Get?"),
        ("Put", {"If-Match": "2"}, '{"key": "YQ=="}', "`condition`"),
        ("Put", {"If-None-Match": "*"}, '{"key": "YQ=="}', "`condition`"),
        ("Put", {"Kvraft-Fence": "a=1"}, '{"key": "YQ=="}', "`fences`"),
        ("Put", {"Content-Encoding": "gzip"}, '{"key": "YQ=="}', "Content-Encoding:"),
        # of which 12 characters are base64
        ("Put", {}, '{"key": "YQ==", "value": "hello, world 12"}', "aGVsbG8sIHdvcmxkIDEy instead"),
        ("Txn", {}, '{"then": [{"put": {"key": "item:1234"}}]}', "key must be base64"),
        ("Put", {}, '{"key": "%s!"}' % (" " * 500_000), "key must be base64"),
    ],
)
async def test_an_unknown_field_is_refused_by_name(http, method, headers, body, named):
    headers = {"Content-Type": "application/json", **headers}
    told = await http.ask("POST", f"/kvraft.v1.KVService/{method}", body, **headers)
    assert (told.status, named in told.json["detail"]) == (404 if method == "Gte" else 400, True), (
        told
    )
    assert http.node.store.revision == 1


async def test_a_key_for_each_request_applies_changes_once(http):
    """A proxy that may repeat requests adds one to all of them."""
    for revision in (2, 2, 3):
        body = {"key": "YQ==", "value": "MQ==" if revision == 2 else "Mg=="}
        once = {"Idempotency_Key": f'"r{revision}"'}
        told = await http.json("KVService/Put", body, **once)
        assert told.json["entry"]["modRevision"] == str(revision)
    own = {"idempotencyKey": "b3du"}
    for _ in range(2):  # that of the body counts
        told = await http.json(
            "KVService/Put", {"key": "YQ==", "identity": own}, Idempotency_Key="other"
        )
        assert told.json["header"]["revision"] == "4"
    assert (await http.json("KVService/Get", {"key": "YQ=="}, Idempotency_Key="r")).status == 200
    resolve = {"identity": own}
    told = await http.json("SessionService/Resolve", resolve, Idempotency_Key="unknown")
    assert "put" in str(told.json).lower(), told


@pytest.mark.parametrize("text", ["hello world", "YQ== ", " YQ==", "YW\tJj", "YW\u00a0Jj"])
async def test_base64_has_no_spaces(http, text):
    told = await http.json("KVService/Put", {"key": "YQ==", "value": text})
    assert (told.status, b64encode(text.encode()).decode() in told.json["detail"]) == (400, True)


async def test_base64_may_have_line_ends(http):
    value = encodebytes(bytes(100)).decode()
    await http.json("KVService/Put", {"key": "YQ==", "value": value})
    assert (await http.ask("GET", "/v1/kv/a")).body == bytes(100)


@pytest.mark.parametrize("text", ["+/+/+/8=", "+/+/+/8", "-_-_-_8=", "-_-_-_8", "+_-/+/8="])
async def test_both_alphabets_of_base64_store_the_same_bytes(http, text):
    await http.json("KVService/Txn", {"then": [{"put": {"key": "YQ==", "value": text}}]})
    assert (await http.ask("GET", "/v1/kv/a")).body == b"\xfb\xff\xbf\xfb\xff"


@pytest.mark.parametrize("quote", ["", '"'])
@pytest.mark.parametrize(
    ("number", "status"),
    [("5000.0", 200), ("5e3", 200), ("4999.9999999999999999999", 400), ("9007199254740993.0", 400)],
)
async def test_an_integer_is_never_rounded(http, quote, number, status):
    body, headers = f'{{"ttlMs": {quote}{number}{quote}}}', {"Content-Type": "application/json"}
    told = await http.ask("POST", "/kvraft.v1.LeaseService/Grant", body, **headers)
    assert (told.status, b"must be an integer" in told.body) == (status, status == 400)


async def test_a_lease_is_renewed(http):
    lease = (await http.json("LeaseService/Grant", {"ttlMs": "10000"})).json["leaseId"]
    http.node.time_ms = 6_000
    kept = await http.json("LeaseService/KeepAlive", {"leaseId": lease})
    assert (kept.status, kept.json["leaseId"], kept.json["ttlMs"]) == (200, lease, "10000")
    http.node.time_ms = 12_000
    http.node.apply(Put(b"a", b""))
    left = await http.json("LeaseService/Describe", {"leaseId": lease})
    assert left.json["remainingMs"] == "4000"
    gone = await http.json("LeaseService/KeepAlive", {"leaseId": "99"})
    assert (gone.status, "ttlMs" in gone.json) == (200, False)


async def test_the_wait_for_a_lock_has_an_end(http):
    lease = (await http.json("LeaseService/Grant", {"ttlMs": "60000"})).json["leaseId"]
    wanted = {"names": ["YQ=="], "leaseId": lease}
    assert "granted" in (await http.json("LockService/Acquire", {"key": "MQ==", **wanted})).json
    waiting = await http.json("LockService/Acquire?timeout=300ms", {"key": "Mg==", **wanted})
    assert (waiting.status, waiting.json["outcome"]) == (504, "UNKNOWN")
    assert len(http.node.locks) == 0


async def test_a_method_is_not_a_page(http):
    assert (await http.ask("GET", "/kvraft.v1.KVService/Get")).status == 405


async def test_a_large_answer_is_converted_in_slices(http):
    for number in range(2_000):
        http.node.apply(Put(b"item/%d" % number, b"v" * 50))
    answer = await http.json("KVService/List", {"prefix": ""})
    assert len(answer.json["entries"]) == 2_000
    assert http.node.scheduler.usage()[Priority.BULK].waits >= 2


@pytest.mark.parametrize(
    "body",
    [
        r'{"\ud800": 1}',
        r'{"\ud800": 1, "\ud800": 2}',
        r'{"key": "\ud800"}',
        r'{"consistency": "\ud800"}',
        r'{"revision": "\ud800"}',
        '{"consistency": 1e999}',
        '{"consistency": NaN}',
        '{"revision": 1e999}',
        pytest.param(f'{{"revision": {"9" * 5_000}}}', id="digits"),
    ],
)
async def test_surrogates_and_infinite_numbers_are_bad_requests(http, body):
    path = "/kvraft.v1.KVService/Get"
    answer = await http.ask("POST", path, body, Content_Type="application/json")
    assert (answer.status, answer.json["reason"]) == (400, "INVALID")


async def test_a_refused_head_request_gets_a_response_without_a_body(http):
    reader, writer = await http.open()
    writer.write(b"HEAD /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999\r\n\r\n")
    try:
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 413")
    finally:
        await close(writer)
