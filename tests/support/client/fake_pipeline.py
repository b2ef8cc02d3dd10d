"""The pipeline of a fake node; each call runs on its own thread."""

import queue
import threading
import time
from contextlib import suppress

import grpc
from google.protobuf.message import DecodeError

from kvraft.v1 import error_pb2, kv_pb2


class Aborted(Exception):  # noqa: N818 - it is no error
    """A call that ended with a status."""


class Cut(Exception):  # noqa: N818 - it is no error
    """A call that ended with its stream."""


class CallContext:
    """The context of one call."""

    def __init__(self, timeout_ms, stream):
        self._ends = time.monotonic() + timeout_ms / 1000
        self._stream = stream
        self._details = []
        self.error = None

    def time_remaining(self):
        return self._ends - time.monotonic()

    def is_active(self):
        return self._stream.is_active()

    def set_trailing_metadata(self, trailer):
        self._details = [value for key, value in trailer if key == "grpc-status-details-bin"]

    def cut(self):
        self._stream.cancel()
        raise Cut

    def abort(self, code, message):
        self.error = error_pb2.ErrorStatus(code=code.value[0], message=message)
        with suppress(DecodeError):
            for details in self._details:
                self.error = error_pb2.ErrorStatus.FromString(details)
        raise Aborted


class FakePipeline:
    """Serves the streams of one node."""

    def __init__(self, node, *, follows):
        """`follows`: an Acquire gets all its replies, until it is granted or has ended."""
        self._node, self._follows = node, follows
        self.batches = []
        """How many calls each message had."""

    def serve(self, requests, context):
        replies = queue.SimpleQueue()
        context.add_callback(lambda: replies.put(None))

        def read():
            try:
                for message in requests:
                    self.batches.append(len(message.calls))
                    for call in message.calls:
                        threading.Thread(
                            target=self._run, args=(call, context, replies), daemon=True
                        ).start()
            except grpc.RpcError:
                pass
            replies.put(None)

        threading.Thread(target=read, daemon=True).start()
        while (reply := replies.get()) is not None:
            yield kv_pb2.PipelineResponse(replies=[reply])

    def _run(self, call, stream, replies):
        context = CallContext(call.timeout_ms, stream)
        kind = call.WhichOneof("request")
        request = getattr(call, kind)
        try:
            if kind != "acquire":
                answer = self._node.run(request, context)
                replies.put(kv_pb2.PipelineReply(id=call.id, **{kind: answer}))
                return
            for answer in self._node.Acquire(request, context, "Acquire"):
                more = self._follows and answer.HasField("queued")
                replies.put(kv_pb2.PipelineReply(id=call.id, acquire=answer, more=more))
                if not more:
                    return
        except Aborted:
            replies.put(kv_pb2.PipelineReply(id=call.id, error=context.error))
        except Cut:
            return
