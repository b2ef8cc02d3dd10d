"""Converts etcd's messages from and to JSON, as etcd's JSON gateway does.

protobuf's `json_format` is not used. It decodes invalid base64 as garbage, and it cannot pause in
the middle of a large response. The functions here cover only the field types of etcd's API.
"""

import json
import re
from binascii import a2b_base64, b2a_base64
from collections.abc import Callable, Iterator, Mapping, MutableSequence
from decimal import Decimal
from functools import cache
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from kvraft.frontends.http.json_bodies import TooManyValuesError, check_values, is_large


class JsonError(ValueError):
    """A request body is not valid JSON for its method."""


class _Field(NamedTuple):
    name: str
    label: bytes
    """The field's name as it precedes the value in a JSON object."""
    is_repeated: bool
    is_message: bool
    descriptor: Any


@cache
def _fields(kind: Any) -> Mapping[str | int, _Field]:
    """Return the fields of a message type, by their number and by both spellings of their name."""
    empty = GetMessageClass(kind)()
    found: dict[str | int, _Field] = {}
    for each in kind.fields:
        is_repeated = isinstance(getattr(empty, each.name), MutableSequence)
        label = f'"{each.name}":'.encode()
        field = _Field(each.name, label, is_repeated, each.message_type is not None, each)
        found |= dict.fromkeys((each.number, each.name, each.json_name), field)
    return found


# -- Requests


DEPTH_MAX: Final = 64
"""Maximum nesting of messages in a request. protobuf itself cannot encode more than 100 levels."""
_SPACE: Final = re.compile(r"[ \t\r\n]*")
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*+)(\.[0-9]++)?([eE][+-]?[0-9]++)?")
_TO_STANDARD: Final = bytes.maketrans(b"-_", b"+/")


class _Object:
    """The members of a JSON object, including any duplicates."""

    def __init__(self, pairs: list[tuple[str, Any]]) -> None:
        self.pairs = pairs


def _refuse_constant(name: str) -> None:
    raise ValueError(f"{name} is not a JSON value")


_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=_Object, parse_float=Decimal, parse_constant=_refuse_constant
)


class Requests:
    """Reads the JSON objects of a request body, one after another."""

    def __init__(self, kind: Callable[[], Message], body: bytes) -> None:
        self._kind = kind
        self._text = body.decode(errors="surrogateescape")  # string fields refuse invalid UTF-8
        self._at = 0
        self.is_large, self._is_checked = is_large(body), False
        self._skip_space()

    @property
    def left(self) -> int:
        """The number of characters that have not been read."""
        return len(self._text) - self._at

    def read(self) -> Message:
        """Return the next request, which is empty at the end of the body. Raises JsonError."""
        request = self._kind()
        if not self._is_checked:
            try:
                check_values(self._text)
            except TooManyValuesError as error:
                raise JsonError(str(error)) from None
            self._is_checked = True
        if self.left:
            try:
                content, self._at = _DECODER.raw_decode(self._text, self._at)
            except (ValueError, ArithmeticError, RecursionError) as error:
                raise JsonError(f"the request body is not valid JSON: {error}") from None
            self._skip_space()
            _fill(request, content, DEPTH_MAX)
        return request

    def _skip_space(self) -> None:
        if space := _SPACE.match(self._text, self._at):
            self._at = space.end()


def _fill(message: Any, content: object, depth: int) -> None:
    """Copy a JSON object into a message. Unknown fields and null values are ignored."""
    kind = message.DESCRIPTOR
    if not isinstance(content, _Object):
        raise JsonError(f"{kind.name} must be a JSON object")
    if not depth:
        raise JsonError(f"the request has more than {DEPTH_MAX} levels of nested objects")
    message.SetInParent()
    fields, seen = _fields(kind), set()
    for name, given in content.pairs:
        if (field := fields.get(name)) is None:
            continue
        if field.name in seen:
            raise JsonError(f"the field {field.name} of {kind.name} is given twice")
        seen.add(field.name)
        if given is None:
            continue
        group = field.descriptor.containing_oneof
        if group is not None and (other := message.WhichOneof(group.name)):
            raise JsonError(f"{kind.name} can have only one of {other} and {field.name}")
        if field.is_repeated and not isinstance(given, list):
            raise JsonError(f"the field {field.name} of {kind.name} must be a JSON array")
        for each in given if field.is_repeated else (given,):
            _set(message, field, each, depth)


def _set(message: Any, field: _Field, given: object, depth: int) -> None:
    """Set a field, or append an element to a repeated field."""
    if field.is_message:
        inner = getattr(message, field.name)
        _fill(inner.add() if field.is_repeated else inner, given, depth - 1)
        return
    expected, parse = _PARSERS[field.descriptor.type]
    try:
        if field.descriptor.enum_type is not None and isinstance(given, str):
            if (named := field.descriptor.enum_type.values_by_name.get(given)) is None:
                return  # etcd ignores an unknown name, like an unknown field
            given = named.number
        if field.is_repeated:
            getattr(message, field.name).append(parse(given))
        else:
            setattr(message, field.name, parse(given))
    except ValueError, TypeError, ArithmeticError:
        kind = message.DESCRIPTOR.name
        raise JsonError(f"the field {field.name} of {kind} must be {expected}") from None


def _exactly(kind: type) -> Callable[[Any], Any]:
    def parse(given: object) -> object:
        if type(given) is not kind:
            raise TypeError
        return given

    return parse


def _integer(given: Any) -> int:
    """Accept a number or a string, in any notation of a whole number. protobuf checks the range."""
    if isinstance(given, str) and _NUMBER.fullmatch(given):
        given = Decimal(given)
    if isinstance(given, Decimal) and abs(given) < 1 << 64 and given == given.to_integral_value():
        return int(given)
    if type(given) is not int:
        raise TypeError
    return given


def _bytes(given: object) -> bytes:
    """Accept the standard and the URL-safe alphabet of base64, with or without padding."""
    if not isinstance(given, str):
        raise TypeError
    text = given.encode("ascii").translate(_TO_STANDARD, delete=b"\r\n")
    padding = b"" if text.endswith(b"=") else b"=" * (-len(text) % 4)
    return a2b_base64(text + padding, strict_mode=True)


_PARSERS: Final[Mapping[int, tuple[str, Callable[[Any], Any]]]] = {
    FieldDescriptor.TYPE_BYTES: ("a string in base64", _bytes),
    FieldDescriptor.TYPE_STRING: ("a string in UTF-8", _exactly(str)),
    FieldDescriptor.TYPE_BOOL: ("true or false", _exactly(bool)),
    FieldDescriptor.TYPE_INT64: ("a signed 64-bit integer", _integer),
    FieldDescriptor.TYPE_UINT64: ("an unsigned 64-bit integer", _integer),
    FieldDescriptor.TYPE_ENUM: ("the name or the number of one of its values", _integer),
}


# -- Responses


STEP_BYTES: Final = 32 << 10
"""Amount of an encoded response that is decoded in one step."""
_LENGTH_DELIMITED: Final = 2
"""The wire type of strings and messages. All other fields of etcd's API are varints."""


def pieces(kind: Callable[[], Message], data: bytes) -> Iterator[bytes]:
    """Yield the JSON text of an encoded message. Each piece takes little time, and may be empty."""
    message = kind()
    yield from _decoded(message, memoryview(data))
    yield from _object(message)


def _decoded(message: Any, data: memoryview) -> Iterator[bytes]:
    """Merge an encoded message into `message`, and yield an empty piece after each step."""
    start = at = 0
    while len(data) - start > STEP_BYTES:
        before = at
        tag, at = _varint(data, at)
        size, at = _varint(data, at)
        if tag & 7 == _LENGTH_DELIMITED:
            at += size
            if size > STEP_BYTES and (field := _fields(message.DESCRIPTOR)[tag >> 3]).is_message:
                message.MergeFromString(bytes(data[start:before]))
                inner, start = getattr(message, field.name), at
                yield from _decoded(
                    inner.add() if field.is_repeated else inner, data[at - size : at]
                )
        if at - start > STEP_BYTES:
            message.MergeFromString(bytes(data[start:at]))
            start = at
            yield b""
    message.MergeFromString(bytes(data[start:]))


def _varint(data: memoryview, at: int) -> tuple[int, int]:
    """Return the integer that starts at an offset, and the offset after it."""
    value = shift = 0
    while (byte := data[at]) & 0x80:
        value, shift, at = value | (byte & 0x7F) << shift, shift + 7, at + 1
    return value | byte << shift, at + 1


def _object(message: Message) -> Iterator[bytes]:
    fields, text, comma = _fields(message.DESCRIPTOR), b"{", b""
    for descriptor, value in message.ListFields():
        field = fields[descriptor.number]
        text, comma = text + comma + field.label, b","
        if field.is_repeated:
            separator = b"["
            for each in value:
                yield text + separator
                yield from _object(each) if field.is_message else (_scalar(descriptor, each),)
                text, separator = b"", b","
            text = b"]"
        elif field.is_message:
            yield text
            yield from _object(value)
            text = b""
        else:
            text += _scalar(descriptor, value)
    yield text + b"}"


def _scalar(descriptor: Any, value: Any) -> bytes:
    kind = descriptor.type
    if kind == FieldDescriptor.TYPE_BYTES:
        return b'"%b"' % b2a_base64(value, newline=False)
    if kind in (FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64):
        return b'"%d"' % value
    if kind == FieldDescriptor.TYPE_ENUM and value in descriptor.enum_type.values_by_number:
        value = descriptor.enum_type.values_by_number[value].name
    return json.dumps(value, ensure_ascii=False).encode()
