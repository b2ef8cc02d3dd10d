"""Both tasks of a watch stream send events, so a failure of one must stop the other."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from kvraft.api.common.errors import CallError
from kvraft.api.etcd.watches import WatchStream
from kvraft.core.format.commands import Outcome, Reason
from kvraft.etcd import watch_pb2

pytestmark = pytest.mark.tier("slow")


@pytest.mark.asyncio
async def test_no_later_revision_is_sent_after_a_half_sent_one():
    service, served = Mock(), []
    service.calls.spawn = lambda work: asyncio.create_task(work())
    stream = WatchStream(service, Mock(), AsyncMock())
    stream._watches = dict.fromkeys((1, 2), Mock(**{"watcher.take_tail.return_value": None}))

    async def fail_in_the_middle(watch_id, _watch):
        served.append(watch_id)
        stream._on_news(watch_id + 1)
        await asyncio.sleep(0)  # the other task now waits for its turn
        raise CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, "the events were dropped")

    async def requests():
        stream._ready[1] = None
        yield watch_pb2.WatchRequest()

    stream._serve = fail_in_the_middle
    with pytest.raises(CallError):
        await stream.run(requests())

    assert served == [1]
