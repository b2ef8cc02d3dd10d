"""The messages between nodes, and their binary encoding."""

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter
from struct import Struct
from struct import error as struct_error
from typing import Final, dataclass_transform

from kvraft.consensus.interface import ProtocolError
from kvraft.consensus.log import pickles
from kvraft.consensus.log.records import Entry

# -- The messages


@dataclass_transform(frozen_default=True)
def _message[T](cls: type[T]) -> type[T]:
    """Declare a message dataclass. Only the type checker enforces immutability, for speed."""
    return dataclass(slots=True, unsafe_hash=True)(cls)


@_message
class Message:
    """Base class of all peer messages; `term` is the sender's current term."""

    term: int


@_message
class Append(Message):
    """Raft's AppendEntries request; the response echoes `sequence`."""

    sequence: int
    previous_index: int
    previous_term: int
    commit: int
    entries: tuple[Entry, ...]
    """The entries to append. Their indexes are not sent, but follow from `previous_index`."""


@_message
class _AppendAnswer(Message):
    request_term: int
    sequence: int
    success: bool
    index: int
    """The last index that matches the leader's log or, on a rejection, the index to retry from."""


@_message
class AppendAck(_AppendAnswer):
    """An active member's response to `Append`; the acknowledged entries are durable on its disk."""


@_message
class Progress(_AppendAnswer):
    """A rejoining node's response to an append, used for flow control but not for commits."""


@_message
class VoteRequest(Message):
    """A request for a vote in `term`; `forced` asks for the vote even if a leader is alive."""

    last_index: int
    last_term: int
    forced: bool


@_message
class VoteAnswer(Message):
    """The response to a vote request. Refusals are sent too, so that split votes are detected."""

    granted: bool


@_message
class PreVoteRequest(Message):
    """Asks whether the receiver would vote for the sender in the next term; changes no state."""

    round: int
    last_index: int
    last_term: int


@_message
class PreVoteAnswer(Message):
    """The response to a pre-vote request; it echoes the request's `round`."""

    round: int
    granted: bool


@_message
class HigherTerm(Message):
    """Tells the receiver that its term is outdated."""


@_message
class Heartbeat(Message):
    """A leader's heartbeat.

    `last_acked` is the number of the last heartbeat whose ack from this follower has arrived.
    """

    number: int
    last_acked: int
    commit: int


@_message
class HeartbeatAck(Message):
    """The response to heartbeat `number`, from a node in the same term."""

    number: int


@_message
class TimeoutNow(Message):
    """Asks the target of a leadership transfer to campaign immediately (Raft thesis 3.10)."""


@_message
class SnapshotChunk(Message):
    """A chunk of a snapshot, starting at byte `offset`; `total` is the size of the snapshot."""

    index: int
    snapshot_term: int
    offset: int
    total: int
    commit: int
    data: bytes


@_message
class SnapshotAck(Message):
    """Acknowledges snapshot data up to `offset`. `installed` is set once the snapshot is loaded."""

    request_term: int
    index: int
    offset: int
    installed: bool


@_message
class Join(Message):
    """Asks the leader to register the sender's new disk, so that the sender can vote."""

    disk_id: int
    command_version: int


@_message
class ReadAsk(Message):
    """Asks the leader for a read index; `nonce` identifies the request."""

    nonce: int


@_message
class ReadAnswer(Message):
    """The leader's response to a read index request: the index to apply before reading."""

    nonce: int
    index: int


@_message
class Ping(Message):
    """Checks that the receiver is alive, because a second process has claimed its node name."""

    rival: int


@_message
class Pong(Message):
    """The response to a `Ping`."""

    rival: int


@_message
class NextDisk(Message):
    """Announces the ID that the sender's disk will have after the pending disk ID rotation."""

    disk_id: int


@_message
class Moved(Message):
    """Reports that a member is reachable at a different address than the log records."""

    name: str
    address: str


@_message
class ApplicationMessage(Message):
    """Bytes for the application, such as a forwarded command."""

    payload: bytes


# -- Binary encoding
# A message consists of a type byte, a version byte, the sender's term and a body. Lengths are
# checked before anything is built, and received data is never unpickled. Input that is not exactly
# one message raises `ProtocolError`.


VERSION: Final = 1
"""Version of the message encoding; peers check their compatibility in the handshake."""
TERM_MAX: Final = 1 << 62
"""Largest term accepted from a peer; a correct node never comes close to it."""

_HEAD: Final = Struct("<BBQ")  # header: message type, encoding version, sender's term
_APPEND: Final = Struct("<QQQQI")  # sequence, previous index and term, commit index, entry count
_ENTRY: Final = Struct("<QBI")  # a log entry's term, type and payload length
_CHUNK: Final = Struct("<QQQQQ")  # snapshot index and term, offset, total size, commit index
_COMMAND, _NO_OP = 0, 1
_APPEND_TYPE, _CHUNK_TYPE, _APPLICATION_TYPE, _MOVED_TYPE = 1, 2, 3, 21

_FIXED: Final[dict[int, tuple[type[Message], Struct]]] = {
    4: (AppendAck, Struct("<QQ?Q")),
    5: (Progress, Struct("<QQ?Q")),
    6: (VoteRequest, Struct("<QQ?")),
    7: (VoteAnswer, Struct("<?")),
    8: (PreVoteRequest, Struct("<QQQ")),
    9: (PreVoteAnswer, Struct("<Q?")),
    10: (HigherTerm, Struct("<")),
    11: (Heartbeat, Struct("<QQQ")),
    12: (HeartbeatAck, Struct("<Q")),
    13: (TimeoutNow, Struct("<")),
    14: (SnapshotAck, Struct("<QQQ?")),
    15: (Join, Struct("<QH")),
    16: (ReadAsk, Struct("<Q")),
    17: (ReadAnswer, Struct("<QQ")),
    18: (Ping, Struct("<Q")),
    19: (Pong, Struct("<Q")),
    20: (NextDisk, Struct("<Q")),
}


def _packer(cls: type[Message], kind: int, body: Struct) -> Callable[[Message], bytes]:
    whole = Struct(_HEAD.format + body.format[1:])
    fields = attrgetter("term", *(name for name in cls.__dataclass_fields__ if name != "term"))
    single = len(cls.__dataclass_fields__) == 1

    def pack(message: Message) -> bytes:
        values = fields(message)
        return whole.pack(kind, VERSION, *((values,) if single else values))

    return pack


_PACKERS: Final = {cls: _packer(cls, kind, body) for kind, (cls, body) in _FIXED.items()}


def encode(message: Message) -> bytes:
    """Encode a message; raise ValueError if a number is out of range."""
    try:
        pack = _PACKERS.get(type(message))
        if pack is not None:
            return pack(message)
        if isinstance(message, Append):
            return _encode_append(message)
        if isinstance(message, SnapshotChunk):
            return _encode_chunk(message)
        if isinstance(message, ApplicationMessage):
            return _HEAD.pack(_APPLICATION_TYPE, VERSION, message.term) + message.payload
        assert isinstance(message, Moved)
        text = f"{message.name}\n{message.address}"
        return _HEAD.pack(_MOVED_TYPE, VERSION, message.term) + text.encode()
    except struct_error as error:
        raise ValueError(f"{message!r} cannot be encoded: {error}") from error


def decode(data: bytes) -> Message:
    """Decode a message; raise ProtocolError unless `data` is exactly one valid message."""
    try:
        kind, version, term = _HEAD.unpack_from(data)
    except struct_error:
        raise ProtocolError(f"message of {len(data)} bytes is too short for a header") from None
    if version != VERSION:
        raise ProtocolError(f"unsupported message version {version}; expected {VERSION}")
    if term > TERM_MAX:
        raise ProtocolError(f"term {term} is implausibly high")
    reader = _READERS.get(kind)
    if reader is not None:
        return reader(data, term)
    fixed = _FIXED.get(kind)
    if fixed is None:
        raise ProtocolError(f"unknown message type {kind}")
    cls, body = fixed
    if len(data) != _HEAD.size + body.size:
        raise ProtocolError(
            f"{cls.__name__} message has {len(data)} bytes, but must be {_HEAD.size + body.size}"
        )
    return cls(term, *body.unpack_from(data, _HEAD.size))


def entry_bytes(command: bytes) -> int:
    """Return the encoded size of an entry in an `Append` message."""
    return _ENTRY.size + len(command)


def _encode_append(message: Append) -> bytes:
    parts: list[bytes | memoryview] = [
        _HEAD.pack(_APPEND_TYPE, VERSION, message.term),
        _APPEND.pack(
            message.sequence,
            message.previous_index,
            message.previous_term,
            message.commit,
            len(message.entries),
        ),
    ]
    for command, _, term in message.entries:
        payload = pickles.payload_of(command)
        kind = _NO_OP if command == pickles.NO_OP else _COMMAND
        parts.append(_ENTRY.pack(term, kind, len(payload)))
        parts.append(payload)
    return b"".join(parts)


def _encode_chunk(chunk: SnapshotChunk) -> bytes:
    body = _CHUNK.pack(chunk.index, chunk.snapshot_term, chunk.offset, chunk.total, chunk.commit)
    return _HEAD.pack(_CHUNK_TYPE, VERSION, chunk.term) + body + chunk.data


def _decode_append(data: bytes, term: int) -> Append:
    at = _HEAD.size + _APPEND.size
    try:
        sequence, previous, previous_term, commit, count = _APPEND.unpack_from(data, _HEAD.size)
        if count > (len(data) - at) // _ENTRY.size:
            raise ProtocolError(f"append message of {len(data)} bytes cannot hold {count} entries")
        view, entries = memoryview(data), []
        newest = previous_term
        for index in range(previous + 1, previous + 1 + count):
            entry_term, kind, size = _ENTRY.unpack_from(data, at)
            at += _ENTRY.size
            if at + size > len(data) or kind > _NO_OP or (kind == _NO_OP and size):
                raise ProtocolError(f"append message has a malformed entry at byte {at}")
            if not newest <= entry_term <= term:
                raise ProtocolError(
                    f"append message of term {term} has an out-of-order entry of term {entry_term}"
                )
            newest = entry_term
            command = pickles.NO_OP if kind else pickles.wrap(view[at : at + size])
            entries.append(Entry(command, index, entry_term))
            at += size
    except struct_error:
        raise ProtocolError(f"append message of {len(data)} bytes is truncated") from None
    if at != len(data):
        raise ProtocolError(f"append message has {len(data) - at} extra bytes after its entries")
    return Append(term, sequence, previous, previous_term, commit, tuple(entries))


def _decode_chunk(data: bytes, term: int) -> SnapshotChunk:
    at = _HEAD.size + _CHUNK.size
    if len(data) < at:
        raise ProtocolError(f"snapshot chunk of {len(data)} bytes is truncated")
    index, snapshot_term, offset, total, commit = _CHUNK.unpack_from(data, _HEAD.size)
    if snapshot_term > term or offset + len(data) - at > total:
        raise ProtocolError(f"chunk at byte {offset} exceeds the snapshot of {total} bytes")
    return SnapshotChunk(term, index, snapshot_term, offset, total, commit, data[at:])


def _decode_application(data: bytes, term: int) -> ApplicationMessage:
    return ApplicationMessage(term, data[_HEAD.size :])


def _decode_moved(data: bytes, term: int) -> Moved:
    name, _, address = data[_HEAD.size :].decode(errors="surrogateescape").partition("\n")
    if not (name and address and (name + address).isprintable()):
        raise ProtocolError("a member's name or address is empty or unprintable")
    return Moved(term, name, address)


_READERS: Final[dict[int, Callable[[bytes, int], Message]]] = {
    _APPEND_TYPE: _decode_append,
    _CHUNK_TYPE: _decode_chunk,
    _APPLICATION_TYPE: _decode_application,
    _MOVED_TYPE: _decode_moved,
}
