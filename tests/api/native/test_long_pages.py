"""A page with many entries is encoded in slices, and still shows one revision."""

import asyncio
from itertools import count

import pytest

from kvraft.api.native.keys import SHORT_PAGE
from kvraft.api.services import Services
from kvraft.core.format.commands import Put
from kvraft.scheduling.scheduler import Priority
from kvraft.v1 import kv_pb2
from tests.support.frameworks.scheduling import loop_scheduler
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = pytest.mark.asyncio


@pytest.mark.parametrize(
    ("keys", "limit", "is_long"),
    [
        (SHORT_PAGE, 10_000, False),
        (2_000, SHORT_PAGE, False),
        (2_000, 1_999, True),
        (2_000, 2_000, True),
    ],
)
async def test_a_page_shows_one_revision_although_its_keys_change(keys, limit, is_long):
    node, ticks = ScriptedNode(), count()
    node.scheduler = loop_scheduler(lambda: next(ticks) * 0.001)
    node.form()
    names = [b"%05d" % number for number in range(keys)]
    for name in names:
        node.apply(Put(name, b""))
    services = Services(node)
    handle = services.methods["/kvraft.v1.KVService/List"].handler
    request = kv_pb2.ListRequest(prefix=b"", limit=limit)

    listing = asyncio.create_task(handle(request, services.gateway.context("test", None, None)))
    while not listing.done():
        node.apply(Put(names[min(keys, limit) - 1], b"changed"))
        await asyncio.sleep(0)

    page = listing.result()
    assert ([each.key for each in page.entries], page.more) == (names[:limit], limit < keys)
    assert page.entries[-1].mod_revision == page.header.revision
    assert (node.scheduler.usage()[Priority.BULK].waits > 5) is is_long
