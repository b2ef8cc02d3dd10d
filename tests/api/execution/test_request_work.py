"""No repeated or recursive field of a request makes a node work in proportion to its length."""

import pytest
from google.protobuf.message import Message

from kvraft.core.format.access_commands import Mode
from tests.support.counting import Lines
from tests.support.nodes.closed_node import closed_node
from tests.support.nodes.samples import METHODS, sample

pytestmark = [pytest.mark.asyncio, pytest.mark.tier("slow")]

ITEMS = 50_000
"""The length of each field, and the bound on the lines that the node may execute for a request."""
CLAUSE = {"key": b"k", "target": "TARGET_VERSION", "operator": "OPERATOR_EQUAL"}
LEAF = {"clause": CLAUSE | {"operands": [{"integer": 1}]}}
VALID_ITEMS = {"must_understand": "detach", "peerURLs": "http://127.0.0.1:1"}
"""Items that a request may repeat."""


def child(message, field):
    """Return the message in a field, which is created if necessary."""
    value = getattr(message, field.name)
    if not isinstance(value, Message):
        return value[0] if value else value.add()
    value.SetInParent()
    return value


def is_map(field):
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def routes(message, above=()):
    """Yield the fields that lead to each repeated field, using a recursive type at most twice."""
    for field in message.DESCRIPTOR.fields:
        value, route = getattr(message, field.name), (*above, field)
        if not isinstance(value, Message | str | bytes | int | float):
            yield route
        is_new = sum(it.message_type is field.message_type for it in above) < 2
        if field.message_type is not None and not is_map(field) and is_new:
            yield from routes(child(message, field), route)


def fillings(field):
    """Yield contents for a repeated field: empty items, items of each kind, and distinct items."""
    if is_map(field):
        is_text = field.message_type.fields_by_name["value"].type == field.TYPE_STRING
        yield {f"n{it}": f"127.0.0.1:{it + 1}" if is_text else it for it in range(ITEMS)}, 1
    elif field.message_type is not None:
        yield [{}], ITEMS
        for oneof in field.message_type.oneofs:
            yield from (([{it.name: {}}], ITEMS) for it in oneof.fields if it.message_type)
    elif field.type == field.TYPE_STRING:
        yield [VALID_ITEMS.get(field.name, "")], ITEMS
        yield [f"http://127.0.0.1:{it + 1}" for it in range(ITEMS)], 1
    else:
        yield [b"k" if field.type == field.TYPE_BYTES else 1], ITEMS


async def lines_of(closed, path, request):
    with Lines() as lines:
        reply = await closed.call_in_process(path, request, {})
    return lines.count, reply


@pytest.mark.tier("release")
async def test_each_repeated_field_is_counted_before_it_is_converted():
    costly, tried = {}, set()
    async with closed_node(Mode.OFF) as closed:
        for path, method in closed.methods.items():
            for *above, field in routes(method.request()):
                if (place := (path, *above[-1:], field)) in tried:
                    continue
                tried.add(place)
                for content, times in fillings(field):
                    fields = sample(path, len(tried)) if path in METHODS else {}
                    request = holder = method.request(**fields)
                    for step in above:
                        holder = child(holder, step)
                    once = type(holder)(**{field.name: content}).SerializeToString()
                    holder.MergeFromString(once * times)
                    count, _ = await lines_of(closed, path, request)
                    if count >= ITEMS:
                        costly[f"{path} {field.name}"] = count
    assert costly == {}
    assert {"parts", "peer_addresses", "compare", "filters"} <= {it[-1].name for it in tried}


@pytest.mark.parametrize("group", ["not", "all", "any"])
@pytest.mark.parametrize(
    ("depth", "code"), [(8, "OK"), (9, "INVALID_ARGUMENT"), (40, "INVALID_ARGUMENT")]
)
async def test_the_depth_of_a_condition_is_checked_before_it_is_converted(group, depth, code):
    part, path = LEAF, "/kvraft.v1.KVService/Put"
    for _ in range(depth - 1):
        part = {group: part if group == "not" else {"parts": [part]}}
    async with closed_node(Mode.OFF) as closed:
        request = closed.methods[path].request(key=b"k", condition={"all": {"parts": 256 * [part]}})
        count, reply = await lines_of(closed, path, request)
    assert reply.code == code
    assert code == "OK" or count < 2_000
