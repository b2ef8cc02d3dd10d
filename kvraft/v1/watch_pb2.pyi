from kvraft.v1 import kv_messages_pb2 as _kv_messages_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EventType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EVENT_TYPE_UNSPECIFIED: _ClassVar[EventType]
    EVENT_TYPE_PUT: _ClassVar[EventType]
    EVENT_TYPE_DELETE: _ClassVar[EventType]

class Cause(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CAUSE_UNSPECIFIED: _ClassVar[Cause]
    CAUSE_REQUEST: _ClassVar[Cause]
    CAUSE_EXPIRED: _ClassVar[Cause]
    CAUSE_REVOKED: _ClassVar[Cause]
    CAUSE_FENCED: _ClassVar[Cause]
EVENT_TYPE_UNSPECIFIED: EventType
EVENT_TYPE_PUT: EventType
EVENT_TYPE_DELETE: EventType
CAUSE_UNSPECIFIED: Cause
CAUSE_REQUEST: Cause
CAUSE_EXPIRED: Cause
CAUSE_REVOKED: Cause
CAUSE_FENCED: Cause

class WatchRequest(_message.Message):
    __slots__ = ("key", "prefix", "range", "start_revision", "previous", "no_puts", "no_deletes", "progress_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    START_REVISION_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    NO_PUTS_FIELD_NUMBER: _ClassVar[int]
    NO_DELETES_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    prefix: bytes
    range: _kv_messages_pb2.KeyRange
    start_revision: int
    previous: bool
    no_puts: bool
    no_deletes: bool
    progress_ms: int
    def __init__(self, key: _Optional[bytes] = ..., prefix: _Optional[bytes] = ..., range: _Optional[_Union[_kv_messages_pb2.KeyRange, _Mapping]] = ..., start_revision: _Optional[int] = ..., previous: _Optional[bool] = ..., no_puts: _Optional[bool] = ..., no_deletes: _Optional[bool] = ..., progress_ms: _Optional[int] = ...) -> None: ...

class Event(_message.Message):
    __slots__ = ("type", "cause", "entry", "previous", "time_ms", "user")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    ENTRY_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    type: EventType
    cause: Cause
    entry: _kv_messages_pb2.Entry
    previous: _kv_messages_pb2.Entry
    time_ms: int
    user: str
    def __init__(self, type: _Optional[_Union[EventType, str]] = ..., cause: _Optional[_Union[Cause, str]] = ..., entry: _Optional[_Union[_kv_messages_pb2.Entry, _Mapping]] = ..., previous: _Optional[_Union[_kv_messages_pb2.Entry, _Mapping]] = ..., time_ms: _Optional[int] = ..., user: _Optional[str] = ...) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ("header", "events", "revision", "heartbeat")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    events: _containers.RepeatedCompositeFieldContainer[Event]
    revision: int
    heartbeat: _kv_messages_pb2.Heartbeat
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ..., revision: _Optional[int] = ..., heartbeat: _Optional[_Union[_kv_messages_pb2.Heartbeat, _Mapping]] = ...) -> None: ...

class HistoryRequest(_message.Message):
    __slots__ = ("ranges", "position", "after_revision", "limit", "max_value_bytes")
    RANGES_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    AFTER_REVISION_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    MAX_VALUE_BYTES_FIELD_NUMBER: _ClassVar[int]
    ranges: _containers.RepeatedCompositeFieldContainer[_kv_messages_pb2.KeyRange]
    position: HistoryPosition
    after_revision: int
    limit: int
    max_value_bytes: int
    def __init__(self, ranges: _Optional[_Iterable[_Union[_kv_messages_pb2.KeyRange, _Mapping]]] = ..., position: _Optional[_Union[HistoryPosition, _Mapping]] = ..., after_revision: _Optional[int] = ..., limit: _Optional[int] = ..., max_value_bytes: _Optional[int] = ...) -> None: ...

class HistoryPosition(_message.Message):
    __slots__ = ("revision", "key")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    revision: int
    key: bytes
    def __init__(self, revision: _Optional[int] = ..., key: _Optional[bytes] = ...) -> None: ...

class HistoryResponse(_message.Message):
    __slots__ = ("header", "events", "next", "oldest_revision", "oldest_time_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    OLDEST_REVISION_FIELD_NUMBER: _ClassVar[int]
    OLDEST_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    events: _containers.RepeatedCompositeFieldContainer[Event]
    next: HistoryPosition
    oldest_revision: int
    oldest_time_ms: int
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ..., next: _Optional[_Union[HistoryPosition, _Mapping]] = ..., oldest_revision: _Optional[int] = ..., oldest_time_ms: _Optional[int] = ...) -> None: ...
