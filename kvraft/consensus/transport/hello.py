"""The wire format of the handshake: HELLO from the dialler, one answer from the acceptor.

A handshake starts with a fixed header: magic, version u16, kind u8, body length u16, crc32 u32.
A new release may append fields to the body, and older releases skip them. Only an incompatible
format change increases the version number.
"""

import struct
from dataclasses import replace
from zlib import crc32

from kvraft.consensus.interface import (
    Committed,
    Frontends,
    Hello,
    ProtocolError,
    TermStart,
)
from kvraft.problems import Problem

HELLO_VERSION = 1
_MAGIC = b"KVRF"
TLS_RECORDS = (b"\x15", b"\x16")
"""First bytes of a TLS alert and of a TLS handshake."""
SAME_ON_ALL = "set --peer-tls-* on all nodes or on none"
_PRELUDE = struct.Struct(">4sHBHI")
_CHECKED = struct.Struct(">4sHBH")  # the handshake header without its checksum
_HELLO, _ACK, _REFUSED = 1, 2, 3
_FIXED = struct.Struct(">QQQQHHH?QBH")  # the fixed-size fields at the start of a handshake body
_ADDED = struct.Struct(">IQQQBB")  # memory limit, commit position, list lengths
_START = struct.Struct(">QQI")  # a term's first log index, the term, and a checksum
_MEMBER = struct.Struct(">QB")  # a member's disk ID and the length of its name, which follows
_TAG = struct.Struct(">BB")  # tag and length of an optional field
_CLUSTER_NAME, _NEXT_DISK_ID, _FLAGS_OF_NODE, _ADDRESS, _MEANT_FOR = 1, 2, 3, 4, 5
_LEARNERS = 16  # one byte for each learner: its position in the sorted list of members
_FRONTENDS = 17  # one byte for TLS, and two for the HTTP port
_CONFIGURED, _LEARNER, _COPY = 1, 2, 8
_ALWAYS = 4 | 16  # without these flags, kvraft 0.9 and 1.0 omit warning codes and reached peers
MAX_BODY_BYTES = 2_048
MAX_ADDRESS_BYTES = 255
MAX_NAME_BYTES = 64
MAX_ENDPOINT_BYTES = 400
"""Maximum length of the client address in a handshake; enough for any host name and port."""


class UnknownHelloVersionError(ProtocolError):
    """The peer's handshake has a format version that this node cannot read."""


def encode_hello(hello: Hello) -> bytes:
    """Encode the dialler's handshake message; raise ValueError if a field is out of range."""
    return _framed(_HELLO, _hello_body(hello))


def encode_ack(hello: Hello) -> bytes:
    """Encode the response that accepts a handshake; raise ValueError if a field is out of range."""
    return _framed(_ACK, _hello_body(hello))


def encode_refused(refusal: Problem) -> bytes:
    """Encode the response that refuses a handshake, truncated to the size that the peer accepts."""
    body = refusal.encode()[:MAX_BODY_BYTES]
    return _framed(_REFUSED, body.decode(errors="ignore").encode())


class HelloReader:
    """Reads one handshake message, which may arrive in any number of fragments."""

    def __init__(self, *, answer: bool) -> None:
        self._kinds = (_ACK, _REFUSED) if answer else (_HELLO,)
        self._held = b""

    def feed(self, data: bytes) -> Hello | Problem | None:
        """Add received bytes, and return the handshake message once it is complete.

        Raises ProtocolError if the bytes are not exactly one handshake message, and
        UnknownHelloVersionError if the message has an unsupported version.
        """
        self._held += data
        if self._held[:1] in TLS_RECORDS:
            raise ProtocolError(f"the peer uses TLS, and this node does not; {SAME_ON_ALL}")
        if not _MAGIC.startswith(self._held[: len(_MAGIC)]):
            raise ProtocolError("the sender is not a kvraft peer (wrong magic bytes)")
        if len(self._held) < _PRELUDE.size:
            return None
        _, version, kind, length, checksum = _PRELUDE.unpack_from(self._held)
        if kind not in self._kinds:
            raise ProtocolError(f"the handshake has message kind {kind}; expected {self._kinds}")
        if length > MAX_BODY_BYTES:
            raise ProtocolError(f"the handshake has {length} bytes; the limit is {MAX_BODY_BYTES}")
        if version != HELLO_VERSION and kind != _REFUSED:
            raise UnknownHelloVersionError(
                f"handshake version {version} is not supported (expected {HELLO_VERSION}): the "
                "nodes must not be more than one release of kvraft apart"
            )
        body = self._held[_PRELUDE.size :]
        if len(body) < length:
            return None
        if len(body) > length:
            raise ProtocolError("unexpected bytes after the handshake message")
        if crc32(body, crc32(self._held[: _CHECKED.size])) != checksum:
            raise ProtocolError("the handshake message has a wrong checksum")
        return Problem.decode(_text(body)) if kind == _REFUSED else _hello(body)


def _framed(kind: int, body: bytes) -> bytes:
    checked = _CHECKED.pack(_MAGIC, HELLO_VERSION, kind, len(body))
    return checked + crc32(body, crc32(checked)).to_bytes(4) + body


def _hello_body(hello: Hello) -> bytes:
    name = _bounded("node name", hello.name, MAX_NAME_BYTES)
    endpoint = _bounded("endpoint", hello.endpoint, MAX_ENDPOINT_BYTES)
    try:
        fixed = _FIXED.pack(
            hello.cluster_id,
            hello.origin,
            hello.disk_id,
            hello.boot_id,
            hello.protocol_min,
            hello.protocol_max,
            hello.command_version,
            hello.rejoining,
            hello.members_index,
            len(name),
            len(endpoint),
        )
    except struct.error as error:
        raise ValueError(f"a field of the handshake {hello} is out of range: {error}") from None
    begin = fixed + name + endpoint
    return begin + _added(hello, room=MAX_BODY_BYTES - len(begin))


def _added(hello: Hello, room: int) -> bytes:
    committed = hello.committed or Committed(0, 0, 0)
    members = b""
    for name, disk_id in sorted(hello.members.items()):
        data = _bounded("node name", name, MAX_NAME_BYTES)
        members += _MEMBER.pack(disk_id, len(data)) + data
    tagged = _tagged(hello)
    room -= _ADDED.size + len(members) + len(tagged)
    count = max(0, min(len(hello.term_starts), room // _START.size))
    starts = hello.term_starts[len(hello.term_starts) - count :]
    facts = _ADDED.pack(hello.memory_limit >> 20, *committed, len(hello.members), count)
    return facts + members + b"".join(_START.pack(*start) for start in starts) + tagged


def _tagged(hello: Hello) -> bytes:
    flags = _CONFIGURED * hello.is_configured | _LEARNER * hello.is_learner
    flags |= _ALWAYS | _COPY * hello.is_copy
    fields = {
        _CLUSTER_NAME: _bounded("cluster name", hello.cluster_name, MAX_NAME_BYTES),
        _NEXT_DISK_ID: hello.next_disk_id.to_bytes(8) if hello.next_disk_id else b"",
        _FLAGS_OF_NODE: flags.to_bytes(),
        _ADDRESS: _bounded("address", hello.address, MAX_ADDRESS_BYTES),
        _MEANT_FOR: _bounded("node name", hello.meant_for, MAX_NAME_BYTES),
        _LEARNERS: bytes(at for at, it in enumerate(sorted(hello.members)) if it in hello.learners),
        _FRONTENDS: b"" if hello.frontends is None else struct.pack(">?H", *hello.frontends),
    }
    return b"".join(_TAG.pack(tag, len(data)) + data for tag, data in fields.items() if data)


def _bounded(what: str, text: str, limit: int) -> bytes:
    data = text.encode()
    if len(data) > limit:
        raise ValueError(f"{what} {text!r} has {len(data)} bytes; the limit is {limit}")
    return data


def _hello(body: bytes) -> Hello:
    if len(body) < _FIXED.size:
        raise ProtocolError(f"the handshake has {len(body)} bytes; the minimum is {_FIXED.size}")
    *ids, rejoining, members_index, name_size, endpoint_size = _FIXED.unpack_from(body)
    cluster_id, origin, disk_id, boot_id, low, high, command = ids
    endpoint_at = _FIXED.size + name_size
    if len(body) < endpoint_at + endpoint_size:
        raise ProtocolError("the handshake is shorter than its length fields say")
    name = _text(body[_FIXED.size : endpoint_at])
    if not name or name_size > MAX_NAME_BYTES:
        raise ProtocolError(f"a node name must have 1 to {MAX_NAME_BYTES} bytes, got {name_size}")
    endpoint = _text(body[endpoint_at : endpoint_at + endpoint_size])
    first = Hello(
        cluster_id,
        origin,
        name,
        disk_id,
        boot_id,
        low,
        high,
        command,
        endpoint,
        rejoining,
        members_index,
    )
    added = body[endpoint_at + endpoint_size :]
    hello = _with_added(first, added) if added else first
    texts = (name, endpoint, hello.cluster_name, hello.address, hello.meant_for, *hello.members)
    if not "".join(texts).isprintable():  # control characters could corrupt our log output
        raise ProtocolError("the handshake contains unprintable text")
    return hello


def _with_added(hello: Hello, data: bytes) -> Hello:
    members: dict[str, int] = {}
    try:
        mebibytes, *committed, count, starts = _ADDED.unpack_from(data)
        at = _ADDED.size
        for _ in range(count):
            disk_id, size = _MEMBER.unpack_from(data, at)
            at += _MEMBER.size + size
            if at > len(data):
                raise ProtocolError("the handshake is shorter than its length fields say")
            members[_text(data[at - size : at])] = disk_id
        found = [_START.unpack_from(data, at + number * _START.size) for number in range(starts)]
        fields = _read_tagged(data, at + starts * _START.size)
    except struct.error:
        raise ProtocolError("the handshake is shorter than its length fields say") from None
    flags, served = int.from_bytes(fields.get(_FLAGS_OF_NODE, b"")), fields.get(_FRONTENDS)
    return replace(
        hello,
        memory_limit=mebibytes << 20,
        committed=Committed(*committed) if committed[0] else None,
        term_starts=tuple(TermStart(*each) for each in found),
        members=members,
        next_disk_id=int.from_bytes(fields.get(_NEXT_DISK_ID, b"")),
        cluster_name=_text(fields.get(_CLUSTER_NAME, b"")),
        is_configured=bool(flags & _CONFIGURED),
        is_learner=bool(flags & _LEARNER),
        learners=frozenset(it for at, it in enumerate(members) if at in fields.get(_LEARNERS, b"")),
        address=_text(fields.get(_ADDRESS, b"")),
        meant_for=_text(fields.get(_MEANT_FOR, b"")),
        is_copy=bool(flags & _COPY),
        frontends=Frontends(bool(served[0]), int.from_bytes(served[1:3])) if served else None,
    )


def _read_tagged(data: bytes, at: int) -> dict[int, bytes]:
    fields = {}
    while at < len(data):
        tag, size = _TAG.unpack_from(data, at)
        at += _TAG.size + size
        if at > len(data):
            raise ProtocolError("the handshake is shorter than its length fields say")
        fields[tag] = data[at - size : at]
    return fields


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise ProtocolError("the handshake contains text that is not UTF-8") from None
