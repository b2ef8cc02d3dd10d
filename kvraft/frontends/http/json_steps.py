"""Converts large responses to JSON in slices of the scheduler."""

from collections import deque
from collections.abc import Callable, Iterator, MutableSequence
from typing import Any, Final

from google.protobuf import json_format
from google.protobuf.message import Message

from kvraft.scheduling.scheduler import Priority, Scheduler

SMALL_BYTES: Final = 4 << 10
"""A message up to this size is converted at once."""
BLOCK_BYTES: Final = 256 << 10
"""The pieces of a conversion are joined to blocks of about this size."""


async def blocks_of(
    scheduler: Scheduler, pieces: Iterator[bytes], size: int, hold: Callable[[int], None]
) -> deque[bytes]:
    """Join the JSON `pieces` of a message of `size` bytes into blocks, pausing for other work.
    `hold` is called with the memory in use.
    """
    if size <= SMALL_BYTES:
        return deque((b"".join(pieces),))
    blocks, block, total = deque[bytes](), bytearray(), 0
    hold(size)
    await scheduler.next_slice(Priority.BULK)
    for piece in pieces:
        block += piece
        if len(block) >= BLOCK_BYTES:
            blocks.append(bytes(block))
            total, block = total + len(block), bytearray()
        if scheduler.should_yield():
            hold(max(total + len(block), size))
            await scheduler.next_slice(Priority.BULK)
    if block:
        blocks.append(bytes(block))
    return blocks


def protobuf_pieces(message: Message) -> Iterator[bytes]:
    """Yield the text of protobuf's JSON mapping, which `json_format` can only build as a whole."""
    if message.ByteSize() <= SMALL_BYTES:
        yield _whole(message)
        return
    for number, (field, value) in enumerate(message.ListFields()):
        yield b", " if number else b"{"
        label = f'"{field.json_name}": '.encode()
        if isinstance(value, Message):
            yield label
            yield from protobuf_pieces(value)
        elif isinstance(value, MutableSequence):
            for index, each in enumerate(value):
                yield b", " if index else label + b"["
                if field.message_type is None:
                    yield _alone(message, field, [each])[len(label) + 1 : -1]
                else:
                    yield from protobuf_pieces(each)
            yield b"]"
        else:
            yield _alone(message, field, value)
    yield b"}"


def _alone(message: Message, field: Any, value: object) -> bytes:
    """Return the JSON text of one field, as "name": value without the enclosing braces."""
    return _whole(type(message)(**{field.name: value}))[1:-1]


def _whole(message: Message) -> bytes:
    return json_format.MessageToJson(message, indent=None, ensure_ascii=False).encode()
