"""Large responses become JSON in slices, and the text is that of protobuf's own mapping."""

import asyncio
from collections import Counter
from collections.abc import MutableMapping, MutableSequence

import pytest
from google.protobuf import json_format

from kvraft.api.services import Services
from kvraft.frontends.http import json_steps
from kvraft.frontends.http.json_steps import BLOCK_BYTES, blocks_of, protobuf_pieces
from tests.support.frameworks.scheduling import loop_scheduler
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]


def scalar(field):
    if field.enum_type is not None:
        return field.enum_type.values[-1].number
    named = {field.TYPE_BYTES: b"\xff\x00", field.TYPE_STRING: 'é"', field.TYPE_BOOL: True}
    return named.get(field.type, 7)


def fill(message, depth=3):
    message.SetInParent()
    for field in message.DESCRIPTOR.fields if depth else ():
        value = getattr(message, field.name)
        if isinstance(value, MutableMapping):
            key, item = field.message_type.fields
            if item.message_type is None:
                value[scalar(key)] = scalar(item)
            else:
                fill(value[scalar(key)], depth - 1)
        elif field.message_type is not None:
            for each in (value.add(), value.add()) if hasattr(value, "add") else (value,):
                fill(each, depth - 1)
        elif isinstance(value, MutableSequence):
            value.extend([scalar(field)] * 2)
        else:
            setattr(message, field.name, scalar(field))
    return message


async def test_the_pieces_of_every_response_are_the_text_of_json_format(monkeypatch):
    monkeypatch.setattr(json_steps, "SMALL_BYTES", 0)
    for method in Services(ScriptedNode()).methods.values():
        response = fill(method.response())
        expected = json_format.MessageToJson(response, indent=None, ensure_ascii=False)
        assert b"".join(protobuf_pieces(response)).decode() == expected


async def test_all_conversions_share_one_slice_per_iteration_and_report_their_memory():
    converted, iteration, held = Counter(), 0, []
    scheduler = loop_scheduler(lambda: converted.total() * 0.0005)

    def pieces():
        for _ in range(30):
            converted[iteration] += 1
            yield bytes(BLOCK_BYTES // 10 + 1)

    converting = asyncio.gather(
        *(blocks_of(scheduler, pieces(), 10_000, held.append) for _ in range(3))
    )
    while not converting.done():
        iteration += 1
        await asyncio.sleep(0)

    assert [len(blocks) for blocks in converting.result()] == [3, 3, 3]
    assert max(converted.values()) <= 5
    assert (min(held), max(held) > 2 * BLOCK_BYTES) == (10_000, True)
