"""The calls of one pipeline, without a network: windows, ids, replies, breaks."""

import grpc
import pytest

from kvraft.v1 import error_pb2, kv_pb2
from kvraft_client._wire import pipeline
from kvraft_client._wire.pipeline import (
    CallFailed,
    NoPipeline,
    PipelinedCall,
    Window,
    ended,
    late,
    request_of,
    settle_all,
    settle_broken,
)


class WindowHarness:
    """A window, and what its callers were told."""

    def __init__(self):
        self.window = Window()
        self.told = {}

    def enter(self, name, size=10, field="put", request=None, deadline=5.0):
        def settle(answer):
            assert name not in self.told, "told twice"
            self.told[name] = answer

        call = PipelinedCall(field, request, size, deadline, settle)
        self.window.enter(call)
        return call

    def reply(self, *calls, **fields):
        replies = [
            kv_pb2.PipelineReply(id=call.call_id, **(fields or {"put": kv_pb2.PutResponse()}))
            for call in calls
        ]
        settle_all(self.window, kv_pb2.PipelineResponse(replies=replies))


@pytest.fixture
def harness():
    return WindowHarness()


def test_waiting_calls_are_sent_together_in_order(harness):
    assert not harness.window.can_send
    calls = [harness.enter(number) for number in range(3)]
    assert harness.window.can_send
    assert harness.window.take() == calls
    assert [call.call_id for call in calls] == [1, 2, 3]
    assert not harness.window.can_send
    assert harness.window.take() == []


def test_only_the_first_waiting_call_wakes_the_sender():
    window = Window()

    def enter():
        return window.enter(PipelinedCall("put", None, 1, 5.0, print))

    assert [enter(), enter()] == [True, False]
    assert len(window.take()) == 2
    assert [enter(), enter()] == [True, False], "both that went are still out"


def test_replies_may_come_in_any_order(harness):
    calls = [harness.enter(number) for number in range(3)]
    harness.window.take()
    harness.reply(calls[2])
    harness.reply(calls[0], calls[1])
    assert list(harness.told) == [2, 0, 1]


def test_a_reply_without_a_caller_is_dropped(harness):
    call = harness.enter("a")
    harness.window.take()
    harness.reply(call)
    harness.reply(call)
    harness.reply(PipelinedCall("put", None, 1, 1.0, lambda _: None))
    assert list(harness.told) == ["a"]


def test_the_calls_of_a_message_are_limited(harness):
    for number in range(pipeline.BATCH_CALLS + 1):
        harness.enter(number)
    assert len(harness.window.take()) == pipeline.BATCH_CALLS
    assert len(harness.window.take()) == 1


def test_a_message_has_a_size_limit_unless_it_has_one_call(harness):
    small, large, last = harness.enter(1), harness.enter(2, 3 << 20), harness.enter(3)
    assert harness.window.take() == [small]
    assert harness.window.take() == [large]
    assert harness.window.take() == [last]


def test_calls_in_flight_are_limited(harness):
    for number in range(pipeline.CALLS_MAX + 1):
        harness.enter(number)
    out = []
    while batch := harness.window.take():
        out += batch
    assert len(out) == pipeline.CALLS_MAX
    assert not harness.window.can_send
    harness.reply(out[7])
    assert harness.window.can_send
    assert len(harness.window.take()) == 1


def test_bytes_in_flight_are_limited(harness):
    first = harness.enter(1, pipeline.BYTES_MAX)
    harness.enter(2)
    assert harness.window.take() == [first]
    assert not harness.window.can_send
    harness.reply(first)
    assert len(harness.window.take()) == 1
    harness.enter(3)
    assert harness.window.can_send, "what was answered takes no room"


def test_steady_small_calls_do_not_overtake_a_large_call(harness):
    harness.enter("first")
    large, sent = harness.enter("large", 2 * pipeline.BYTES_MAX), []
    for number in range(2):
        harness.enter(number)
        sent += harness.window.take()
    assert sent[1:] == [large]


def test_a_call_larger_than_the_window_is_sent_alone(harness):
    harness.enter(1, 2 * pipeline.BYTES_MAX)
    assert len(harness.window.take()) == 1


def test_a_call_cancelled_before_sending_was_not_sent(harness):
    call, other = harness.enter("a"), harness.enter("b")
    assert harness.window.leave(call) is False
    assert harness.window.take() == [other]


def test_a_call_cancelled_after_sending_keeps_its_slot_until_the_reply(harness):
    calls = [harness.enter(number) for number in range(pipeline.CALLS_MAX)]
    while harness.window.take():
        pass
    assert harness.window.leave(calls[0]) is True
    harness.enter("next")
    assert not harness.window.can_send, "the store still works on it"
    harness.reply(calls[0])
    assert harness.window.can_send
    assert harness.told == {}


def test_a_broken_stream_settles_every_call_once(harness):
    sent, answered, gone = harness.enter("sent"), harness.enter("answered"), harness.enter("gone")
    assert harness.window.take() == [sent, answered, gone]
    harness.enter("waiting")
    harness.reply(answered)
    harness.window.leave(gone)
    settle_broken(harness.window, CallFailed(grpc.StatusCode.UNAVAILABLE, "reset"))
    settle_broken(harness.window, CallFailed(grpc.StatusCode.UNAVAILABLE, "again"))
    assert set(harness.told) == {"sent", "answered", "waiting"}
    assert (harness.told["sent"].details(), harness.told["sent"].sent) == ("reset", True)
    assert (harness.told["waiting"].details(), harness.told["waiting"].sent) == ("reset", False)
    harness.reply(sent)
    assert not harness.window.can_send


def test_a_node_without_pipelines_has_applied_nothing(harness):
    harness.enter("sent")
    harness.window.take()
    harness.enter("waiting")
    settle_broken(harness.window, CallFailed(grpc.StatusCode.UNIMPLEMENTED, "no such method"))
    assert {type(each) for each in harness.told.values()} == {NoPipeline}
    assert len(harness.told) == 2


def test_a_node_that_has_answered_knows_pipelines(harness):
    first = harness.enter("first")
    harness.enter("second")
    harness.window.take()
    harness.reply(first)
    settle_broken(harness.window, CallFailed(grpc.StatusCode.UNIMPLEMENTED, "odd"))
    assert isinstance(harness.told["second"], CallFailed)


def test_a_failed_call_has_the_same_error_as_a_unary_one(harness):
    call = harness.enter("a")
    harness.window.take()
    status = error_pb2.ErrorStatus(code=8, message="full")
    harness.reply(call, error=status)
    told = harness.told["a"]
    assert (told.code(), told.details()) == (grpc.StatusCode.RESOURCE_EXHAUSTED, "full")
    ((key, value),) = told.trailing_metadata()
    assert key == "grpc-status-details-bin"
    assert error_pb2.ErrorStatus.FromString(value) == status
    assert told.sent


def test_a_status_of_no_known_code_is_unknown(harness):
    call = harness.enter("a")
    harness.window.take()
    harness.reply(call, error=error_pb2.ErrorStatus(code=77))
    assert harness.told["a"].code() is grpc.StatusCode.UNKNOWN


def test_a_reply_of_another_type_is_an_error(harness):
    call = harness.enter("a", field="update")
    harness.window.take()
    harness.reply(call)
    assert harness.told["a"].code() is grpc.StatusCode.INTERNAL


def test_a_message_has_the_id_timeout_and_request_of_each_call(harness):
    request = kv_pb2.PutRequest(key=b"k", value=b"v")
    for deadline in (12.5, 10.0001, 9.0):
        harness.enter(deadline, request=request, deadline=deadline)
    message = request_of(harness.window.take(), 10.0)
    assert [call.id for call in message.calls] == [1, 2, 3]
    assert [call.timeout_ms for call in message.calls] == [2_500, 1, 1]
    assert all(call.put == request for call in message.calls)


def test_a_stream_that_ends_normally_fails_its_open_calls():
    assert ended(None).code() is grpc.StatusCode.UNAVAILABLE
    assert ended(None).sent


def test_an_expired_unsent_call_is_known_as_not_sent():
    assert (late(sent=False).sent, late(sent=True).sent) == (False, True)
    assert late(sent=True).code() is grpc.StatusCode.DEADLINE_EXCEEDED


def test_expired_calls_are_found_whether_sent_or_not():
    window = Window()
    calls = [PipelinedCall("get", None, 1, deadline, print) for deadline in (3.0, 1.0, 2.0)]
    for call in calls[:2]:
        window.enter(call)
    window.take()
    window.enter(calls[2])
    assert window.next_deadline == 1.0

    assert window.late(0.9) == []
    assert set(window.late(2.0)) == {calls[1], calls[2]}

    window.leave(calls[1])
    window.leave(calls[2])
    assert window.next_deadline == 3.0
    assert window.late(2.0) == []
