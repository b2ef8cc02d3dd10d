"""Replies that come faster than they are read: the last one is not passed over."""

import asyncio

from kvraft.v1 import kv_pb2, lock_pb2
from kvraft_client._backends import aio, threads
from kvraft_client._backends.channel_health import ChannelHealth
from kvraft_client._process.clocks import boot_time
from tests.harness.waiting import until

MESSAGES = [
    kv_pb2.PipelineResponse(
        replies=[kv_pb2.PipelineReply(id=1, more=more, acquire=lock_pb2.AcquireResponse(ended=end))]
    )
    for more, end in ((True, 1), (False, 2))
]
REQUEST = lock_pb2.AcquireRequest()


def test_no_reply_is_skipped_on_threads():
    class Connection:
        health, stream_metadata, now = ChannelHealth(boot_time), None, staticmethod(boot_time)
        on_overdue = staticmethod(lambda: None)

        def __init__(self):
            self.channel, self.pulses = self, {}

        def stream_stream(self, *_):
            def begin(requests, metadata):
                assert metadata is None
                next(requests)
                yield from MESSAGES

            return begin

    replies = threads.Pipeline(
        lambda: threads.GrpcioStream(Connection(), threads.Nesting())
    ).follow("acquire", REQUEST, 5.0)
    found = [replies.read()]
    until(lambda: not replies._call.has_more)
    assert replies.has_more
    found.append(replies.read())
    assert [each.ended for each in found] == [1, 2]


def test_no_reply_is_skipped_on_an_event_loop():
    class Call:
        def __init__(self):
            self.left, self.asked = [*MESSAGES], asyncio.Event()

        async def write(self, _):
            self.asked.set()

        async def __aiter__(self):
            await self.asked.wait()
            while self.left:
                yield self.left.pop(0)

        def add_done_callback(self, _):
            pass

        def cancel(self):
            pass

    class Connection:
        health, stream_metadata, now = ChannelHealth(boot_time), None, staticmethod(boot_time)
        on_overdue = staticmethod(lambda: None)

        def __init__(self):
            self.channel, self.pulses = self, {}

        def stream_stream(self, *_):
            return lambda metadata: Call()

    async def run():
        replies = aio.Pipeline(Connection).stream().follow("acquire", REQUEST, 5.0)
        found = [await replies.read()]
        assert replies.has_more
        found.append(await replies.read())
        assert [each.ended for each in found] == [1, 2]

    asyncio.run(run())
