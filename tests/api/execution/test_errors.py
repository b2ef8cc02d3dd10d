"""Every row of the table of errors, as a client sees it."""

import asyncio
import gc
import weakref
from dataclasses import replace

import grpc
import pytest
from grpc import StatusCode

from kvraft.api.common.errors import STATUS, CallError
from kvraft.api.services import Services
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.results import Refused
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.v1 import kv_pb2
from tests.support.nodes.grpc_wire import Wire, failing

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

REFUSALS = [
    (Reason.INVALID, StatusCode.INVALID_ARGUMENT),
    (Reason.TOO_LARGE, StatusCode.INVALID_ARGUMENT),
    (Reason.TTL_OUT_OF_RANGE, StatusCode.INVALID_ARGUMENT),
    (Reason.TOO_MANY_ENTRIES, StatusCode.INVALID_ARGUMENT),
    (Reason.DUPLICATE_KEY, StatusCode.INVALID_ARGUMENT),
    (Reason.KEY_NOT_FOUND, StatusCode.NOT_FOUND),
    (Reason.LEASE_NOT_FOUND, StatusCode.NOT_FOUND),
    (Reason.MEMBER_UNKNOWN, StatusCode.NOT_FOUND),
    (Reason.MEMBER_SILENT, StatusCode.UNAVAILABLE),
    (Reason.LEASE_EXISTS, StatusCode.ALREADY_EXISTS),
    (Reason.LEASE_FULL, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.TOO_MANY_LEASES, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.NO_SPACE, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.OVERLOAD, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.TOO_MANY_INVARIANTS, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.INVARIANT, StatusCode.FAILED_PRECONDITION),
    (Reason.WRONG_TYPE, StatusCode.FAILED_PRECONDITION),
    (Reason.ABANDONED, StatusCode.FAILED_PRECONDITION),
    (Reason.KEY_REUSED, StatusCode.INVALID_ARGUMENT),
    (Reason.STALE_FENCE, StatusCode.FAILED_PRECONDITION),
    (Reason.FENCE_REQUIRED, StatusCode.FAILED_PRECONDITION),
    (Reason.ALREADY_HELD, StatusCode.FAILED_PRECONDITION),
    (Reason.LOCK_MODE, StatusCode.FAILED_PRECONDITION),
    (Reason.DEADLOCK, StatusCode.ABORTED),
    (Reason.LOCK_NOT_FOUND, StatusCode.NOT_FOUND),
    (Reason.TOO_MANY_WAITERS, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.TOO_MANY_LOCKS, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.TOO_MANY_GUARDS, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.TOO_MANY_SESSIONS, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.UNAUTHENTICATED, StatusCode.UNAUTHENTICATED),
    (Reason.PERMISSION_DENIED, StatusCode.PERMISSION_DENIED),
    (Reason.USER_EXISTS, StatusCode.ALREADY_EXISTS),
    (Reason.USER_NOT_FOUND, StatusCode.NOT_FOUND),
    (Reason.ROLE_EXISTS, StatusCode.ALREADY_EXISTS),
    (Reason.ROLE_NOT_FOUND, StatusCode.NOT_FOUND),
    (Reason.ROLE_NOT_GRANTED, StatusCode.FAILED_PRECONDITION),
    (Reason.PERMISSION_NOT_GRANTED, StatusCode.FAILED_PRECONDITION),
    (Reason.CREDENTIAL_EXISTS, StatusCode.ALREADY_EXISTS),
    (Reason.CREDENTIAL_NOT_FOUND, StatusCode.NOT_FOUND),
    (Reason.LOCKOUT, StatusCode.FAILED_PRECONDITION),
    (Reason.ACCESS_LIMIT, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.QUOTA_EXCEEDED, StatusCode.RESOURCE_EXHAUSTED),
    (Reason.UPGRADE_PENDING, StatusCode.FAILED_PRECONDITION),
    (Reason.OTHER_CLUSTER, StatusCode.FAILED_PRECONDITION),
]
ENDED = Reason.SESSION_EXPIRED
NOT_APPLIED, UNKNOWN = Outcome.NOT_APPLIED, Outcome.UNKNOWN
DENIALS = [
    # reason and outcome of the node; status and reason that the client must see
    (Reason.NO_QUORUM, NOT_APPLIED, StatusCode.UNAVAILABLE, "NO_QUORUM"),
    (Reason.NOT_LEADER, NOT_APPLIED, StatusCode.UNAVAILABLE, "NOT_LEADER"),
    (Reason.SHUTTING_DOWN, NOT_APPLIED, StatusCode.UNAVAILABLE, "SHUTTING_DOWN"),
    (Reason.UNKNOWN_RESULT, UNKNOWN, StatusCode.UNAVAILABLE, "UNKNOWN_RESULT"),
    (Reason.DEADLINE, UNKNOWN, StatusCode.DEADLINE_EXCEEDED, "UNKNOWN_RESULT"),
    (Reason.DEADLINE, NOT_APPLIED, StatusCode.DEADLINE_EXCEEDED, "DEADLINE"),
    (Reason.OVERLOAD, NOT_APPLIED, StatusCode.RESOURCE_EXHAUSTED, "OVERLOAD"),
    (Reason.NO_SPACE, NOT_APPLIED, StatusCode.RESOURCE_EXHAUSTED, "NO_SPACE"),
    (Reason.COMPACTED, NOT_APPLIED, StatusCode.OUT_OF_RANGE, "COMPACTED"),
    (Reason.FUTURE, NOT_APPLIED, StatusCode.OUT_OF_RANGE, "FUTURE"),
    (Reason.CORRUPT, NOT_APPLIED, StatusCode.DATA_LOSS, "CORRUPT"),
]


def put() -> kv_pb2.PutRequest:
    return kv_pb2.PutRequest(key=b"k", value=b"v")


async def test_each_reason_is_in_the_table() -> None:
    assert set(STATUS) == set(Reason)
    assert all(StatusCode[code.name].value[0] == code for code in STATUS.values())
    assert {row[0] for row in REFUSALS} | {row[0] for row in DENIALS} | {ENDED} == set(Reason)


@pytest.mark.parametrize(("reason", "code"), REFUSALS)
async def test_a_refusal_of_the_state_machine(wire: Wire, reason, code) -> None:
    wire.node.script = [Answer(Refused(reason, "because of it"), 1, 1)]
    failed = await failing(wire.kv.Put(put()))
    assert (failed.code, failed.info.reason) == (code, reason.value)
    assert failed.metadata["outcome"] == "NOT_APPLIED"
    assert "because of it" in failed.message


@pytest.mark.parametrize(
    ("reason", "message"),
    [
        (Reason.LEASE_FULL, "the lease cannot take another key (stored text); use another lease"),
        (Reason.LEASE_EXISTS, "stored text"),
    ],
)
async def test_a_stored_error_is_explained_by_its_reason(wire: Wire, reason, message) -> None:
    wire.node.script = [Answer(Refused(reason, "stored text"), 1, 1)]
    assert (await failing(wire.kv.Put(put()))).message == message


async def test_truncating_a_long_error_keeps_its_advice(wire: Wire) -> None:
    wire.node.script = [
        RequestFailure(Reason.NO_SPACE, NOT_APPLIED, "x" * 3_000, advice="delete keys")
    ]
    failed = await failing(wire.kv.Put(put()))
    assert failed.message.endswith("xx; delete keys")
    assert len(failed.message) == 1_000


async def test_the_outcome_is_unknown_in_an_ended_session(wire: Wire) -> None:
    wire.node.script = [Answer(Refused(ENDED, "session 5 has ended"), 1, 1)]
    failed = await failing(wire.kv.Put(put()))
    assert (failed.code, failed.info.reason) == (StatusCode.FAILED_PRECONDITION, ENDED.value)
    assert failed.metadata["outcome"] == "UNKNOWN"


@pytest.mark.parametrize(("reason", "outcome", "code", "seen"), DENIALS)
async def test_errors_of_the_node_have_their_status_codes(
    wire: Wire, reason, outcome, code, seen
) -> None:
    wire.node.script = [RequestFailure(reason, outcome, "lost it")]
    failed = await failing(wire.kv.Put(put()))
    assert (failed.code, failed.info.reason) == (code, seen)
    assert failed.metadata["outcome"] == outcome.value


async def test_the_error_has_the_leader_and_its_endpoint(wire: Wire) -> None:
    wire.node.script = [
        RequestFailure(Reason.NOT_LEADER, NOT_APPLIED, "n1 does not lead", leader="n2")
    ]
    failed = await failing(wire.kv.Put(put()))
    assert failed.metadata["leader"] == "n2"
    assert failed.metadata["leader_endpoint"] == "127.0.0.1:4389"


async def test_a_leader_without_a_known_endpoint_is_named(wire: Wire) -> None:
    wire.node.script = [
        RequestFailure(Reason.NOT_LEADER, NOT_APPLIED, "n1 does not lead", leader="n3")
    ]
    failed = await failing(wire.kv.Put(put()))
    assert failed.metadata["leader"] == "n3"
    assert "leader_endpoint" not in failed.metadata


@pytest.mark.parametrize(
    ("reason", "given", "told"),
    [
        (Reason.OVERLOAD, 70, "70"),
        (Reason.OVERLOAD, None, "100"),
        (Reason.NO_SPACE, None, "1000"),
        (Reason.NO_QUORUM, 100, "100"),
        (Reason.NO_QUORUM, None, None),
    ],
)
async def test_an_overloaded_node_says_when_to_retry(wire: Wire, reason, given, told) -> None:
    wire.node.script = [RequestFailure(reason, NOT_APPLIED, "later", retry_after_ms=given)]
    failed = await failing(wire.kv.Put(put()))
    assert failed.metadata.get("retry_after_ms") == told


async def test_a_condition_that_fails_is_an_answer(wire: Wire) -> None:
    await wire.kv.Put(put())
    answer = await wire.kv.CompareAndSet(
        kv_pb2.CompareAndSetRequest(key=b"k", value=b"w", expect=kv_pb2.Expect(absent=True))
    )
    assert not answer.succeeded
    assert answer.entry.value == b"v"


async def test_a_read_without_a_quorum_is_unavailable(wire: Wire) -> None:
    wire.node.script = [
        RequestFailure(Reason.NO_QUORUM, NOT_APPLIED, "cut off", retry_after_ms=100)
    ]
    failed = await failing(wire.kv.Get(kv_pb2.GetRequest(key=b"k")))
    assert (failed.code, failed.info.reason) == (StatusCode.UNAVAILABLE, "NO_QUORUM")
    assert failed.metadata == {"outcome": "NOT_APPLIED", "retry_after_ms": "100"}


async def test_a_long_message_of_odd_characters_still_arrives(wire: Wire) -> None:
    wire.node.script = [RequestFailure(Reason.NO_QUORUM, NOT_APPLIED, "\u00e4\n\x00" * 3_000)]
    failed = await failing(wire.kv.Put(put()))
    assert failed.info.reason == "NO_QUORUM"
    assert len(failed.message) == 1_000


class Request:
    """Stands for a message, of which there are no weak references."""


async def test_a_refused_request_is_freed_without_the_collector(frontend, node, limits) -> None:
    """It may have 4 MiB, and a client can have very many refused."""
    refused: list[weakref.ref[Request]] = []

    def refuse(request: Request) -> None:
        refused.append(weakref.ref(request))
        raise CallError(Reason.TOO_LARGE, NOT_APPLIED, "too large")

    services, path = Services(node, limits=limits), "/kvraft.v1.KVService/Put"
    row = replace(services.methods[path], function=refuse)
    method = services.methods[path] = services.bind(row, services.gateway)
    vars(method)["decode"] = lambda _: Request()
    server = frontend(services, "127.0.0.1:0")
    await server.start()
    gc.disable()
    try:
        async with grpc.aio.insecure_channel(server.address) as channel, asyncio.timeout(10):
            await failing(channel.unary_unary(path)(b""))
            while refused[0]() is not None:
                await asyncio.sleep(0)
    finally:
        gc.enable()
        await server.stop(0)
