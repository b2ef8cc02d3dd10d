from kvraft.v1 import kv_messages_pb2 as _kv_messages_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RunState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RUN_STATE_UNSPECIFIED: _ClassVar[RunState]
    RUN_STATE_FAILED: _ClassVar[RunState]
    RUN_STATE_CRASHED: _ClassVar[RunState]
    RUN_STATE_RUNNING: _ClassVar[RunState]
RUN_STATE_UNSPECIFIED: RunState
RUN_STATE_FAILED: RunState
RUN_STATE_CRASHED: RunState
RUN_STATE_RUNNING: RunState

class ListRunsRequest(_message.Message):
    __slots__ = ("ranges", "after", "limit", "include_running")
    RANGES_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_RUNNING_FIELD_NUMBER: _ClassVar[int]
    ranges: _containers.RepeatedCompositeFieldContainer[_kv_messages_pb2.KeyRange]
    after: bytes
    limit: int
    include_running: bool
    def __init__(self, ranges: _Optional[_Iterable[_Union[_kv_messages_pb2.KeyRange, _Mapping]]] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ..., include_running: _Optional[bool] = ...) -> None: ...

class ListRunsResponse(_message.Message):
    __slots__ = ("header", "runs", "next", "includes_running")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    INCLUDES_RUNNING_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    runs: _containers.RepeatedCompositeFieldContainer[UnfinishedRun]
    next: bytes
    includes_running: bool
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., runs: _Optional[_Iterable[_Union[UnfinishedRun, _Mapping]]] = ..., next: _Optional[bytes] = ..., includes_running: _Optional[bool] = ...) -> None: ...

class UnfinishedRun(_message.Message):
    __slots__ = ("entry", "state", "fence")
    ENTRY_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    entry: _kv_messages_pb2.Entry
    state: RunState
    fence: _kv_messages_pb2.Fence
    def __init__(self, entry: _Optional[_Union[_kv_messages_pb2.Entry, _Mapping]] = ..., state: _Optional[_Union[RunState, str]] = ..., fence: _Optional[_Union[_kv_messages_pb2.Fence, _Mapping]] = ...) -> None: ...

class ListDeadLettersRequest(_message.Message):
    __slots__ = ("ranges", "after", "limit")
    RANGES_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    ranges: _containers.RepeatedCompositeFieldContainer[_kv_messages_pb2.KeyRange]
    after: bytes
    limit: int
    def __init__(self, ranges: _Optional[_Iterable[_Union[_kv_messages_pb2.KeyRange, _Mapping]]] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class ListDeadLettersResponse(_message.Message):
    __slots__ = ("header", "letters", "next")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LETTERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    letters: _containers.RepeatedCompositeFieldContainer[DeadLetter]
    next: bytes
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., letters: _Optional[_Iterable[_Union[DeadLetter, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class DeadLetter(_message.Message):
    __slots__ = ("entry", "error")
    ENTRY_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    entry: _kv_messages_pb2.Entry
    error: _kv_messages_pb2.Entry
    def __init__(self, entry: _Optional[_Union[_kv_messages_pb2.Entry, _Mapping]] = ..., error: _Optional[_Union[_kv_messages_pb2.Entry, _Mapping]] = ...) -> None: ...
