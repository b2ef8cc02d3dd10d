"""A row of the method table, which states everything about one method.

The rows are in `kvraft.api.native.methods` and `kvraft.api.etcd.methods`.
"""

from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field, fields
from enum import Enum, auto
from functools import cached_property
from operator import methodcaller
from types import ModuleType
from typing import Any, Final, NamedTuple, Self

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass

from kvraft.api.common.errors import CallError, Status, StatusCode, translate
from kvraft.api.common.requests import Unreadable
from kvraft.api.common.requirements import PER_REQUEST, Unchecked
from kvraft.api.execution.gateway import Handler
from kvraft.api.execution.unary import DataMethod
from kvraft.core.format.commands import Command
from kvraft.replica.access.credentials import Requirement
from kvraft.replica.writes.traits import TRAITS

LARGEST_MESSAGE_BYTES: Final = (1 << 31) - 1


class Kind(Enum):
    """How a method runs, and so what its function takes and returns."""

    READ = auto()
    """One read, which needs no task. The function converts a request into a `ReadCall`."""
    WRITE = auto()
    """One command, which needs no task. The function converts a request into a `CommandCall`, or
    into a `ReadCall` if the request changes nothing.
    """
    TASK = auto()
    """A coroutine function that takes a request and its context, and returns the response."""
    STREAM = auto()
    """A coroutine function that takes a request or an async iterator of requests, the context, and
    a function that sends one response.
    """


READ: Final = Kind.READ
WRITE: Final = Kind.WRITE
TASK: Final = Kind.TASK
STREAM: Final = Kind.STREAM


class MessageLimits(NamedTuple):
    """The maximum sizes of a method's gRPC messages."""

    receive_bytes: int
    send_bytes: int
    receiver: str = "SERVER: Received"
    """The prefix of the error message for an oversized request. The default matches grpcio's
    server.
    """

    def request_status(self, size: int) -> Status:
        """Return the status for an oversized request."""
        return _too_large(self.receiver, size, self.receive_bytes)

    def response_status(self, size: int) -> Status:
        """Return the status for an oversized response."""
        return _too_large("SERVER: Sent", size, self.send_bytes)


def _too_large(subject: str, size: int, limit: int) -> Status:
    text = f"{subject} message larger than max ({size} vs. {limit})"
    return Status(StatusCode.RESOURCE_EXHAUSTED, text)


@dataclass(frozen=True, eq=False)
class MethodSpec:
    """One row of the method table. The function fails a call by raising CallError."""

    descriptor: MethodDescriptor
    function: Callable[..., Any]
    kind: Kind
    right: Requirement | Unchecked
    """The permission that the caller needs to start the call. It also applies to each of the call's
    reads that does not specify its own requirement.
    """
    _: KW_ONLY
    sizes: MessageLimits
    http_paths: tuple[str, ...] = ()
    """The paths at which the HTTP frontend serves the method as JSON."""
    pipelined: Callable[[Any], Any] | None = None
    """Converts a request of a STREAM method that arrives in a pipeline into a call."""
    waits: bool = False
    """Whether a call waits for other clients, so that a long call is not logged as slow."""
    is_rare: bool = False
    """Whether only operators call the method. Its metrics then start with its first call, and no
    call is logged as slow.
    """
    is_polled: bool = False
    """Whether the console polls the method, and so omits it from its graph of requests."""
    command: type[Command] | None = None
    """The type of command that a WRITE submits. If it is given, an overloaded node may reject a
    call without decoding it, unless `TRAITS` exempts the command.
    """
    writes: bool = False
    """Whether a TASK or STREAM of kvraft's API changes the cluster, but takes no request ID."""
    renews: bool = False
    """Whether the requests are keepalives. They are cheap, and other input must not delay them."""
    takes_fences: bool = False
    """Whether the method checks fencing tokens in the metadata. Other methods reject them."""
    metadata_keys: tuple[str, ...] = ()
    """The keys of the metadata that the function gets in its request context."""
    checks_cluster: bool = True
    """Whether a call fails if it names a cluster other than this node's."""
    translate: Callable[[CallError], Status] = field(default=translate)
    """Returns the status with which the method's API reports an error."""
    is_etcd: bool = False
    """Whether the method belongs to etcd's API, whose clients resend a write after a timeout or a
    cancellation.
    """
    encode: Callable[[Any], bytes] = field(default=methodcaller("SerializeToString"))
    """Encodes a response. It is `bytes` if the function's responses are already encoded."""

    def __post_init__(self) -> None:
        if (self.kind is STREAM) != self.descriptor.server_streaming:
            raise ValueError(f"{self.name}: the kind {self.kind.name} contradicts the proto file")
        if self.kind in (READ, WRITE) and self.right is not PER_REQUEST:
            raise ValueError(f"{self.name}: a single read or write is authorized PER_REQUEST")

    @cached_property
    def name(self) -> str:
        """The name in logs and metrics, such as "KVService/Put"."""
        return f"{self.descriptor.containing_service.name}/{self.descriptor.name}"

    @cached_property
    def is_write(self) -> bool:
        """Whether a method of kvraft's API can change the cluster."""
        takes_id = "identity" in self.descriptor.input_type.fields_by_name
        return self.kind is WRITE or takes_id or self.writes

    @cached_property
    def is_shed(self) -> bool:
        return self.command is not None and TRAITS[self.command].is_shed

    @cached_property
    def path(self) -> str:
        return path_of(self.descriptor)

    @cached_property
    def request(self) -> Any:
        return GetMessageClass(self.descriptor.input_type)

    @cached_property
    def response(self) -> Any:
        return GetMessageClass(self.descriptor.output_type)

    @cached_property
    def streams_requests(self) -> bool:
        return bool(self.descriptor.client_streaming)

    @cached_property
    def streams_responses(self) -> bool:
        return self.kind is STREAM

    def decode(self, data: bytes) -> Any:
        """Decode a request. A malformed one becomes a marker object, which the handler rejects."""
        try:
            return self.request.FromString(data)
        except DecodeError:
            return Unreadable(data)


@dataclass(frozen=True, eq=False, kw_only=True)
class Method(MethodSpec):
    """A row with the entry points through which the frontends call its function."""

    handler: Handler
    """Runs a call in the current task, with the arguments of a TASK or STREAM function."""
    data: DataMethod | None
    """Runs a READ or a WRITE without a task."""

    @classmethod
    def of(cls, spec: MethodSpec, handler: Handler, data: DataMethod | None = None) -> Self:
        row = {each.name: getattr(spec, each.name) for each in fields(MethodSpec)}
        return cls(**row, handler=handler, data=data)


def path_of(method: MethodDescriptor) -> str:
    """Return a method's gRPC path, such as "/kvraft.v1.KVService/Put"."""
    return f"/{method.containing_service.full_name}/{method.name}"


def descriptors(stubs: ModuleType) -> Mapping[str, MethodDescriptor]:
    """Return the methods of the only service in a generated module, by name."""
    (service,) = stubs.DESCRIPTOR.services_by_name.values()
    return dict(service.methods_by_name)
