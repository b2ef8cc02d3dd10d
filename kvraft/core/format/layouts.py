"""Declarative binary layouts, from which both an encoder and a decoder are generated.

`layout(Fence, lock=BYTES_16, token=INT64)` returns a `Form`: a codec that can be used alone or as a
field of a larger layout. Every write uses several codecs, so for speed their functions are
generated as source code, as in `dataclasses`. For `Fence` (`_UNPACK` is the template below):

    def encode(it):
        lock = it.lock
        token = it.token
        return b"".join((pack_0(len(lock)), lock, pack_1(token)))

    def read(reader):
        _UNPACK lock
        lock = reader.take(lock)
        _UNPACK token
        return constructor(lock, token)
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from itertools import repeat
from struct import Struct
from typing import Any, NamedTuple, NoReturn, dataclass_transform

# -- Immutable values that are cheap to create
# Every command and result creates several small immutable objects. A frozen dataclass sets each
# field through `object.__setattr__`, which is three times slower, so only the type checker enforces
# immutability.


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def value[T](cls: type[T]) -> type[T]:
    """Make a class a hashable dataclass with slots. Only the type checker enforces immutability."""
    return dataclass(slots=True, unsafe_hash=True)(cls)


# -- Decoding of untrusted bytes
# On any input, a reader raises only CodecError and never allocates more than the input's size.


class CodecError(ValueError):
    """Data could not be encoded or decoded."""


class UnknownCommandError(CodecError):
    """The data was written by a newer kvraft. The node must exit and report the needed version."""


INT64_MAX = (1 << 63) - 1
INT64_MIN = -(1 << 63)
U8 = Struct("<B")
U16 = Struct("<H")
U32 = Struct("<I")
I64 = Struct("<q")


class Reader:
    """A cursor over bytes. `subject` names the data in error messages.

    Hot paths may read `data` between `offset` and `end` directly.
    """

    __slots__ = ("data", "end", "offset", "subject")

    def __init__(self, data: bytes, subject: str, offset: int = 0, end: int | None = None) -> None:
        self.data = data
        self.offset = offset
        self.end = len(data) if end is None else end
        self.subject = subject

    def unpack(self, layout: Struct) -> tuple[Any, ...]:
        start = self.offset
        end = start + layout.size
        if end > self.end:
            raise self.short(layout.size)
        self.offset = end
        return layout.unpack_from(self.data, start)

    def number(self, layout: Struct) -> int:
        """Read a struct that has a single integer field."""
        start = self.offset
        end = start + layout.size
        if end > self.end:
            raise self.short(layout.size)
        self.offset = end
        value: int = layout.unpack_from(self.data, start)[0]
        return value

    def take(self, size: int) -> bytes:
        start = self.offset
        end = start + size
        if end > self.end:
            raise self.short(size)
        self.offset = end
        return self.data[start:end]

    def accept(self, expected: bytes) -> bool:
        """Consume `expected` if it comes next, and return whether it did."""
        if not self.data.startswith(expected, self.offset, self.end):
            return False
        self.offset += len(expected)
        return True

    def part(self, size: int, subject: str) -> Reader:
        """Return a reader for the next `size` bytes, without copying them."""
        start = self.offset
        end = start + size
        if end > self.end:
            raise self.short(size)
        self.offset = end
        return Reader(self.data, subject, start, end)

    def text(self, size: int) -> str:
        """Read `size` bytes of UTF-8 text."""
        raw = self.take(size)
        try:
            return raw.decode()
        except UnicodeDecodeError as error:
            raise CodecError(f"{self.subject}: {raw!r} is not UTF-8") from error

    def rest(self) -> bytes:
        start = self.offset
        self.offset = self.end
        return self.data[start : self.end]

    def ahead(self) -> memoryview:
        """Return the remaining bytes without consuming or copying them."""
        return memoryview(self.data)[self.offset : self.end]

    def finish(self) -> None:
        """Raise CodecError if unread bytes remain."""
        left = self.end - self.offset
        if left:
            raise CodecError(f"{self.subject}: found {left} unexpected bytes after the end")

    def short(self, size: int) -> CodecError:
        """Return the error for a read of `size` bytes past the end of the data."""
        left = self.end - self.offset
        return CodecError(f"{self.subject}: data is cut off ({size} bytes expected, {left} left)")


def sized(length: Struct, data: bytes) -> bytes:
    """Prefix `data` with its length. Raises `struct.error` if the length is out of range."""
    return length.pack(len(data)) + data


# -- Codecs


class Form[T](NamedTuple):
    """The encoder and decoder for one type of value. Only `encode` and `read` are required.

    The string fields are optional source code templates, in which {0} stands for a field name. The
    code generator uses them to inline this codec into larger codecs, for speed.
    """

    encode: Callable[[T], bytes]
    read: Callable[[Reader], T]
    kind: Any = None
    """The class that this codec encodes. It is used to choose among the codecs of a union type."""
    inner: Any = None
    """An object, such as a nested codec, that is made available to the generated source code."""
    format_char: str = ""
    """The `struct` format character of the number, such as a length, that starts the encoding.
    Empty if the encoding does not start with a number.
    """
    number: str = "{0}"
    """Source code template that computes the number, such as a length, that starts the encoding."""
    tail: str = "encode_{0}({0})"
    """Source code template that encodes the bytes after the length or other leading number."""
    decoded: str = "read_{0}(reader)"
    """Template of the expression that decodes the value, given its leading number in {0}."""


# -- Decoding errors


def refused(reader: Reader, *words: object) -> NoReturn:
    raise CodecError(f"{reader.subject}: {' '.join(map(str, words))}")


def optional_number(reader: Reader, present: int, number: int) -> int | None:
    """Decode an optional number. An absent number must be encoded as 0, and becomes None."""
    if number and not present:
        refused(reader, number, "is given for an absent number, which must be 0")
    return number if present else None


# -- Generated functions


_UNPACK = """_start = reader.offset
 _end = _start + {size}
 if _end > reader.end: raise reader.short({size})
 reader.offset = _end
 {names}, = unpack_{run}(reader.data, _start)"""


def _runs(forms: Mapping[str, Form[Any]]) -> Iterator[dict[str, Form[Any]]]:
    run = {}
    for name, form in forms.items():
        run[name] = form
        if form.tail:
            yield run
            run = {}
    if run:
        yield run


def _functions(
    forms: Mapping[str, Form[Any]], prologue: list[str], result: str, constructor: object = None
) -> tuple[Callable[[Any], bytes], Callable[[Reader], Any]]:
    """Generate the encoder and the decoder function for a sequence of fields.

    Args:
        forms: The codec of each field, by field name.
        prologue: Source lines with which the encoder starts.
        result: The source expression that the decoder returns.
        constructor: A class that `result` may call.
    """
    known: dict[str, Any] = {"constructor": constructor, "repeat": repeat}
    known |= {"refused": refused, "optional_number": optional_number}
    pieces, reading = [], []
    for at, run in enumerate(_runs(forms)):
        numbers = {name: form for name, form in run.items() if form.format_char}
        if numbers:
            struct = Struct("<" + "".join(form.format_char for form in numbers.values()))
            known |= {f"pack_{at}": struct.pack, f"unpack_{at}": struct.unpack_from}
            packed = ", ".join(form.number.format(name) for name, form in numbers.items())
            pieces.append(f"pack_{at}({packed})")
            reading.append(_UNPACK.format(size=struct.size, names=", ".join(numbers), run=at))
        for name, form in run.items():
            known |= {f"encode_{name}": form.encode, f"read_{name}": form.read}
            known[f"inner_{name}"] = form.inner
            pieces += [form.tail.format(name)] if form.tail else []
            reading += [f"{name} = {form.decoded.format(name)}"] if form.decoded != "{0}" else []
    # Two byte strings are joined fastest with `+`. With more, `+` would copy the data repeatedly.
    whole = " + ".join(pieces) if len(pieces) in {1, 2} else f"b''.join(({', '.join(pieces)}))"
    encode = "\n ".join(["def encode(it):", *prologue, f"return {whole}"])
    read = "\n ".join(["def read(reader):", *reading, f"return {result}"])
    exec(f"{encode}\n{read}", known)  # noqa: S102 - only our templates and field names
    return known["encode"], known["read"]


def layout[T](kind: type[T], options: str = "", /, **fields: Form[Any]) -> Form[T]:
    """Return a codec that encodes a class's fields in the order of the keyword arguments.

    `options` names the boolean and optional fields. The first encoded byte has one flag for each,
    starting at the lowest bit. An optional field that is None is omitted, or is 0 if numeric.
    """
    names: tuple[str, ...] = kind.__match_args__  # type: ignore[attr-defined]  # of dataclasses
    bits = {name: 1 << place for place, name in enumerate(options.split())}
    assert {*bits, *fields} == {*names}, f"{kind.__name__} has the fields {names}"
    forms = {name: _optional(form, bits.get(name)) for name, form in fields.items()}
    prologue = [f"{name} = it.{name}" for name in names]
    if issubclass(kind, tuple):  # unpacking a NamedTuple such as KeyValue is faster
        prologue = [f"{', '.join(names)}, = it"]
    if bits:
        unknown = "refused(reader, 'unknown options', format(options, '#04x'))"
        check = f"options if options < {1 << len(bits)} else {unknown}"
        forms = {"options": FLAG._replace(decoded=check), **forms}
        prologue.append("options = 0")
    for name, bit in bits.items():
        given = f"{name} is not None" if name in fields else name
        prologue.append(f"if {given}: options |= {bit}")
    values = [name if name in fields else f"options & {bits[name]} != 0" for name in names]
    return Form(*_functions(forms, prologue, f"constructor({', '.join(values)})", kind), kind)


def _optional(form: Form[Any], bit: int | None) -> Form[Any]:
    if bit is None:
        return form
    if form.tail:
        encode = "(b'' if {0} is None else encode_{0}({0}))"
        read = f"read_{{0}}(reader) if options & {bit} else None"
        return form._replace(format_char="", tail=encode, decoded=read)
    zero = "optional_number(reader, 0, {0}) if {0} else None"
    return form._replace(number="{0} or 0", decoded=f"{{0}} if options & {bit} else {zero}")


# -- Field codecs


def _field(
    format_char: str,
    number: str = "{0}",
    tail: str = "",
    decoded: str = "{0}",
    *,
    kind: Any = None,
    inner: Any = None,
) -> Form[Any]:
    form = Form(bytes, Reader.rest, kind, inner, format_char, number, tail, decoded)
    encode, read = _functions({"it": form}, [], "it")
    if number == "{0}" and not tail:
        encode = Struct(f"<{format_char}").pack
    return form._replace(encode=encode, read=read)


INT64: Form[int] = _field("q", kind=int)
UINT16: Form[int] = _field("H")
UINT32: Form[int] = _field("I")
FLAG: Form[bool] = _field(
    "B", decoded="{0} == 1 if {0} < 2 else refused(reader, {0}, 'is not a valid flag (0 or 1)')"
)
BYTES_8, BYTES_16, BYTES_32 = [
    _field(char, "len({0})", "{0}", "reader.take({0})", kind=bytes) for char in "BHI"
]
"""Byte strings with a length prefix of 8, 16 or 32 bits."""
TEXT_8, TEXT_16, TEXT_32 = [
    _field(char, "len({0} := {0}.encode())", "{0}", "reader.text({0}) if {0} else ''", kind=str)
    for char in "BHI"
]
REST: Form[bytes] = _field("", tail="{0}", decoded="reader.rest()")
"""Codec for a byte string that takes up the rest of the input, without a length prefix."""


def one_of[E: IntEnum](kind: type[E]) -> Form[E]:
    """Return the one-byte codec for an enum whose values start at 1."""
    refusal = f"refused(reader, {{0}}, 'is not a valid {kind.__name__}')"
    members = {member.value: member for member in kind}
    return _field("B", decoded=f"inner_{{0}}.get({{0}}) or {refusal}", inner=members)


def one_or_none[E: IntEnum](kind: type[E]) -> Form[E | None]:
    """Return the one-byte codec for an optional enum; None is encoded as 0."""
    form = one_of(kind)
    return _field("B", "{0} or 0", decoded=f"{form.decoded} if {{0}} else None", inner=form.inner)


def maybe[T](form: Form[T]) -> Form[T | None]:
    """Return the codec for an optional value: a presence byte, followed by the value."""
    tail = "(b'' if {0} is None else inner_{0}.encode({0}))"
    decoded = f"inner_{{0}}.read(reader) if ({FLAG.decoded}) else None"
    return _field("B", "{0} is not None", tail, decoded, inner=form)


def many[T](count: Struct, form: Form[T]) -> Form[tuple[T, ...]]:
    """Return the codec for a tuple of values, prefixed with their count."""
    tail = "b''.join(map(inner_{0}.encode, {0}))"
    decoded = "tuple(map(inner_{0}.read, repeat(reader, {0})))"
    return _field(count.format[1:], "len({0})", tail, decoded, inner=form)


def framed[T](length: Struct, form: Form[T]) -> Form[T]:
    """Return a codec that prefixes a value with the length of its encoding."""
    encode, read = form.encode, form.read

    def read_part(reader: Reader) -> T:
        part = reader.part(reader.number(length), reader.subject)
        value = read(part)
        part.finish()
        return value

    return Form(lambda value: sized(length, encode(value)), read_part, form.kind)


def constant[T](value: T) -> Form[T]:
    """Return a codec that writes no bytes, for a constant that its type tag alone identifies."""
    return Form(lambda _: b"", lambda _: value, type(value))


def tagged(words: str, forms: Mapping[int, Form[Any]]) -> Form[Any]:
    """Return the codec for a union of types, selected by a leading tag byte.

    Encoding any other type fails with the message "<type name> <words>".
    """
    encoders = {form.kind: (U8.pack(tag), form.encode) for tag, form in forms.items()}
    readers = {tag: form.read for tag, form in forms.items()}

    def encode(value: object) -> bytes:
        if value.__class__ not in encoders:
            raise CodecError(f"{type(value).__name__} {words}")
        tag, encode_value = encoders[value.__class__]
        return tag + encode_value(value)

    def read(reader: Reader) -> object:
        at = reader.offset
        known = readers.get(reader.data[at]) if at < reader.end else None
        if known is None:
            refused(reader, "type", reader.number(U8), words)
        reader.offset = at + 1
        return known(reader)

    return Form(encode, read)
