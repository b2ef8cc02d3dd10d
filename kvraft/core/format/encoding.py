"""The binary encoding of requests, commands and log entries, and the cluster version that each
command needs.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from hashlib import blake2b
from struct import Struct
from struct import error as struct_error
from typing import Any

from kvraft.core.format.access_commands import (
    CALLER,
    Caller,
    ChangeRole,
    SetRole,
    Verb,
)
from kvraft.core.format.commands import (
    EXTENDED_CONFIGURATION,
    FENCES,
    MAYBE_REQUEST_ID,
    As,
    BareCommand,
    Command,
    Configure,
    Entry,
    Fence,
    MemberDisk,
    Mutation,
    Operation,
    Peer,
    Release,
    Request,
    SessionRequestId,
    SetLimits,
    Txn,
    Update,
    is_about_turn,
)
from kvraft.core.format.conditions import (
    Clause,
    Condition,
    Exact,
    Target,
    clauses_of,
    encode_condition,
    read_condition,
)
from kvraft.core.format.declarations import (
    DECLARATIONS,
    forms_by_number,
)
from kvraft.core.format.layouts import (
    FLAG,
    I64,
    CodecError,
    Form,
    Reader,
    UnknownCommandError,
    tagged,
)
from kvraft.core.format.limits import LIMITS_SINCE
from kvraft.core.format.versions import (
    FIRST_VERSION,
    LIFE_CYCLES_SINCE,
    NEWEST_VERSION,
    PREFIX_DIGESTS_SINCE,
    RELEASING_WRITES_SINCE,
    STRICT_CONDITIONS_SINCE,
    TURNS_SINCE,
)

_REQUEST, _EXTENDED_CONFIGURE, _AS, _RELEASING_REQUEST = 17, 30, 37, 59
"""The type bytes that have no declaration: the two wrappers, and the second forms of `Configure`
and `Request`.
"""
_SINCE = {_REQUEST: FIRST_VERSION, _EXTENDED_CONFIGURE: 5, _AS: 5}
_SINCE[_RELEASING_REQUEST] = RELEASING_WRITES_SINCE
_SINCE |= {each.number: each.since for each in DECLARATIONS.values()}


# -- Request encoding: the request ID, then {condition, fences, type u8, body}
# A request with a release has a type byte of its own, and begins with that release.


REQUEST_HASH_BYTES = 16
"""Size of a request hash. 64 bits would prevent accidental collisions; 128 resist deliberate
ones.
"""
_hash = partial(blake2b, digest_size=REQUEST_HASH_BYTES)
_PLAIN = b"\0\0"  # the encoding of a request without a condition or fencing tokens
_SESSION_HEADER = Struct("<B3q2sB")  # fast-path header: a session request with no condition
_BY_SESSION, _SESSION_BYTES = 1, 25
_RELEASE: Form[Release] = DECLARATIONS[Release].form
_MUTATIONS = forms_by_number(Mutation)
_MUTATION: Form[Mutation] = tagged("is not a mutation", _MUTATIONS)


def request_hash(
    mutation: Mutation, condition: Condition | None, fences: tuple[Fence, ...]
) -> bytes:
    """Hash a request's content, to detect a request ID that is reused for different content."""
    return _hash(_encode_content(mutation, condition, fences)).digest()


def _encode_content(
    mutation: Mutation, condition: Condition | None, fences: tuple[Fence, ...]
) -> bytes:
    # The format version is not hashed, so a retry is still recognised after an upgrade.
    plain = condition is None and not fences  # the common case
    head = _PLAIN if plain else encode_condition(condition) + FENCES.encode(fences)
    return head + _MUTATION.encode(mutation)


def _read_request(reader: Reader) -> Request:
    data, start, end = reader.data, reader.offset, reader.end
    if (
        start + _SESSION_HEADER.size <= end
    ):  # fast path: a session request without condition or tokens
        by, session_id, sequence, first_unacked, plain, kind = _SESSION_HEADER.unpack_from(
            data, start
        )
        if by == _BY_SESSION and plain == _PLAIN and kind in _MUTATIONS:
            reader.offset = start + _SESSION_HEADER.size
            session = SessionRequestId(session_id, sequence, first_unacked)
            asked = memoryview(data)[start + _SESSION_BYTES : end]
            return Request(_MUTATIONS[kind].read(reader), None, session, (), _hash(asked).digest())
    identity = MAYBE_REQUEST_ID.read(reader)
    digest = None if identity is None else _hash(reader.ahead()).digest()
    condition, fences = read_condition(reader), FENCES.read(reader)
    return Request(_MUTATION.read(reader), condition, identity, fences, digest)


def _read_releasing(reader: Reader) -> Request:
    release = _RELEASE.read(reader)
    return replace(_read_request(reader), release=release)


# -- Command encoding: {type u8, version u8, flags u8, body length u32}, then the body
# Each command has exactly one encoding, so a retry can be recognised by its hash. A released
# encoding never changes; a new encoding gets a new version number. The flag bits are reserved for
# future use. A node exits on an unknown version or flag, rather than misread the command.


def _read_extended(reader: Reader) -> Configure:
    command = EXTENDED_CONFIGURATION.read(reader)
    if not command.is_extended:
        raise CodecError(f"{reader.subject}: a plain member list has the extended encoding")
    return command


_CACHED_CALLERS = 4_096
_CALLER_BYTES = 10  # the flag, the credential ID and the size of the user's name


@lru_cache(_CACHED_CALLERS)
def _encode_caller(caller: Caller, in_node_session: bool) -> bytes:  # noqa: FBT001 - a keyword would slow the cache
    return FLAG.encode(in_node_session) + CALLER.encode(caller)


@lru_cache(_CACHED_CALLERS)
def _decode_caller(data: bytes) -> tuple[bool, Caller]:
    reader = Reader(data, "caller")
    return FLAG.read(reader), CALLER.read(reader)


def _read_as(reader: Reader) -> As:
    data, start = reader.data, reader.offset
    end = start + _CALLER_BYTES
    if end > reader.end or (end := end + data[end - 1]) >= reader.end:
        raise reader.short(end + 1 - start)
    if data[end] == _AS:
        raise CodecError(f"{reader.subject}: a command has two callers")
    reader.offset = end
    in_node_session, caller = _decode_caller(data[start:end])
    command: Any = read_command(reader)
    return As(caller, command, in_node_session)


_FRAME = Struct("<BBBI")
_BARE_COMMANDS = forms_by_number(BareCommand)
_ENCODERS = {form.kind: (number, form.encode) for number, form in _BARE_COMMANDS.items()}
_READERS: dict[int, tuple[Callable[[Reader], Command], str]] = {
    number: (form.read, re.sub("(?<!^)(?=[A-Z])", "_", form.kind.__name__).lower())
    for number, form in _BARE_COMMANDS.items()
} | {_REQUEST: (_read_request, "request"), _EXTENDED_CONFIGURE: (_read_extended, "configure")}
"""The decoder of each command type, and the command's name for error messages."""
_READERS |= {_AS: (_read_as, "caller"), _RELEASING_REQUEST: (_read_releasing, "request")}


def version_of(command: Command | Operation) -> int:
    """Return the minimum cluster version needed by a command and its nested operations."""
    if isinstance(command, Request):
        since = max(version_of(command.mutation), _version_of_condition(command.condition))
        return max(since, _version_of_release(command.release))
    if isinstance(command, As):
        return max(_SINCE[_AS], version_of(command.command))
    since = TURNS_SINCE if is_about_turn(command) else DECLARATIONS[command.__class__].since
    if isinstance(command, SetLimits):
        return max([since, *(LIMITS_SINCE.get(each.name, 0) for each in command.limits)])
    if isinstance(command, Configure) and (command.replacements or command.removals):
        return _SINCE[_EXTENDED_CONFIGURE]
    if isinstance(command, SetRole | ChangeRole):
        grants = command.grants if isinstance(command, SetRole) else command.grant + command.revoke
        if any(grant.verb is Verb.BACKUP for grant in grants):
            return LIFE_CYCLES_SINCE
    if isinstance(command, Update) and any(type(it.operand) is Exact for it in command.actions):
        since = STRICT_CONDITIONS_SINCE
    if isinstance(command, Txn):
        inner = map(version_of, (*command.then, *command.orelse))
        since = max(since, _version_of_condition(command.condition), *inner)
    return since


def _version_of_release(release: Release | None) -> int:
    return FIRST_VERSION if release is None else max(RELEASING_WRITES_SINCE, version_of(release))


def _version_of_condition(condition: Condition | None) -> int:
    return max(map(_version_of_clause, clauses_of(condition)), default=FIRST_VERSION)


def _version_of_clause(clause: Clause) -> int:
    kinds = {*map(type, clause.operands)}
    if Exact in kinds or (float in kinds and clause.target is Target.NUMBER):
        return STRICT_CONDITIONS_SINCE
    return PREFIX_DIGESTS_SINCE if clause.target is Target.PREFIX_DIGEST else FIRST_VERSION


def encode_command(command: Command) -> bytes:
    """Encode a command. Raises CodecError if a number or length is out of range."""
    return encode_known(command)[0]


def encode_known(command: Command) -> tuple[bytes, Command]:
    """Return a command's encoding, and the command with its request hash filled in.

    The leader can use the returned command directly, instead of decoding the bytes.
    """
    try:
        if command.__class__ is As:
            caller, in_node_session = command.caller, command.in_node_session
            body, known = encode_known(command.command)
            body = _encode_caller(caller, in_node_session) + body
            wrapper = As(caller, known, in_node_session)  # type: ignore[arg-type]  # not wrapped
            return _FRAME.pack(_AS, _SINCE[_AS], 0, len(body)) + body, wrapper
        if isinstance(command, Request):
            mutation, condition, fences = command.mutation, command.condition, command.fences
            asked, identity = _encode_content(mutation, condition, fences), command.identity
            kind, head, body = _REQUEST, MAYBE_REQUEST_ID.encode(identity), asked
            if identity is not None and command.digest is None:
                digest = _hash(asked).digest()
                command = Request(mutation, condition, identity, fences, digest, command.release)
            if command.release is not None:
                kind, head = _RELEASING_REQUEST, _RELEASE.encode(command.release) + head
        elif isinstance(command, Configure) and command.is_extended:
            kind, head, body = _EXTENDED_CONFIGURE, b"", EXTENDED_CONFIGURATION.encode(command)
        else:
            assert command.__class__ in _ENCODERS, f"{command!r} is not a command"
            kind, encode = _ENCODERS[command.__class__]
            head, body = b"", encode(command)
        frame = _FRAME.pack(kind, _SINCE[kind], 0, len(head) + len(body))
        return b"".join((frame, head, body)), command
    except (struct_error, UnicodeEncodeError) as error:
        raise CodecError(f"cannot encode the {type(command).__name__} command: {error}") from error


def decode_command(data: bytes) -> Command:
    """Decode a command. Raises CodecError, or UnknownCommandError if it needs a newer kvraft."""
    reader = Reader(data, "command")
    command = read_command(reader)
    reader.finish()
    return command


def read_command(reader: Reader) -> Command:
    kind, version, flags, size = reader.unpack(_FRAME)
    known = _READERS.get(kind)
    if known is None or version > NEWEST_VERSION or flags:
        needed = max(version, NEWEST_VERSION + 1)
        raise UnknownCommandError(
            f"cannot decode a command (type {kind}, version {version}, flags {flags:#04x}): it"
            f" needs version {needed}, but this node supports at most {NEWEST_VERSION}"
        )
    if version != _SINCE[kind]:
        raise CodecError(f"command type {kind} has version {version}, which was never released")
    read, subject = known
    body = reader.part(size, subject)
    command = read(body)
    if body.offset != body.end:
        body.finish()
    return command


# -- Log entry encoding: {version u8, flags u8, timestamp i64, count u32}, then the commands
# If a flag says so, the wall-clock time (i64) precedes the commands.
# Malformed input raises only CodecError, or UnknownCommandError if it needs a newer kvraft.


ENTRY_VERSION = 2
"""Version of the log entry format. A change of meaning needs a new cluster version instead."""
_HEADER = Struct("<BBqI")
_STAMPED, _REBINDS, _DATED = 1, 2, 4  # the other flag bits are reserved for future versions


def encode_entry(entry: Entry) -> bytes:
    """Encode an entry. Raises CodecError if a number or length is out of range."""
    commands = [encode_command(command) for command in entry.commands]
    return assemble_entry(
        entry.stamp_ms, commands, rebinds=rebinds(entry.commands), unix_ms=entry.unix_ms
    )


_REBINDING = frozenset({MemberDisk, Configure})


def rebinds(commands: Iterable[Command]) -> bool:
    """Return whether any of these commands changes the member list or a member's disk ID."""
    return not _REBINDING.isdisjoint(map(type, commands))


def assemble_entry(
    stamp_ms: int | None, commands: Sequence[bytes], *, rebinds: bool = False, unix_ms: int = 0
) -> bytes:
    flags = (0 if stamp_ms is None else _STAMPED) | (_REBINDS if rebinds else 0)
    flags, date = (flags | _DATED, I64.pack(unix_ms)) if unix_ms else (flags, b"")
    head = _HEADER.pack(ENTRY_VERSION, flags, stamp_ms or 0, len(commands))
    return b"".join((head, date, *commands))


def members_in(payload: memoryview) -> tuple[dict[str, int], tuple[Peer, ...]] | None:
    """Return the data directory IDs and the member list that a log entry sets, or None."""
    if len(payload) < _HEADER.size or not payload[1] & _REBINDS:
        return None
    commands = decode_entry(bytes(payload)).commands
    members = [command.member for command in commands if isinstance(command, MemberDisk)]
    lists = [command.peers for command in commands if isinstance(command, Configure)]
    return {member.name: member.disk_id for member in members}, lists[-1] if lists else ()


def entry_unix_ms(payload: bytes) -> int:
    """Return an entry's wall-clock time without decoding its commands, or 0 if it has none."""
    if len(payload) < _HEADER.size + I64.size or not payload[1] & _DATED:
        return 0
    unix_ms: int = I64.unpack_from(payload, _HEADER.size)[0]
    return unix_ms


def decode_entry(data: bytes) -> Entry:
    """Decode an entry. Raises CodecError, or UnknownCommandError if it needs a newer kvraft."""
    reader = Reader(data, "entry")
    version, flags, stamp_ms, count = reader.unpack(_HEADER)
    if version > ENTRY_VERSION or flags > _STAMPED | _REBINDS | _DATED:
        raise UnknownCommandError(
            f"cannot decode a log entry (version {version}, flags {flags:#04x}): it needs version"
            f" {max(version, ENTRY_VERSION + 1)}, but this node supports at most {ENTRY_VERSION}"
        )
    if version < ENTRY_VERSION:
        raise CodecError(
            f"this kvraft cannot use the log, which has entries of version {version}: save a backup"
            " with the kvraft that wrote it, then start a new cluster with --restore"
        )
    if stamp_ms and not flags & _STAMPED:
        raise CodecError(f"corrupt log entry: it has timestamp {stamp_ms} but no timestamp flag")
    unix_ms = reader.number(I64) if flags & _DATED else 0
    if flags & _DATED and not unix_ms:
        raise CodecError("corrupt log entry: it has the flag for a wall-clock time, but no time")
    commands = tuple([read_command(reader) for _ in range(count)])
    reader.finish()
    if rebinds(commands) is not bool(flags & _REBINDS):
        raise CodecError(f"corrupt log entry: its flags {flags:#04x} do not match its commands")
    return Entry(stamp_ms if flags & _STAMPED else None, commands, unix_ms)
