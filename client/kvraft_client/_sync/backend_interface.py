# Generated from _async/backend_interface.py by scripts/generate_sync_client.py: do not edit.
"""The interface of the modules in `_backends`.

No code imports this module. Through it and its twin, mypy checks each backend against the same
declaration. A method that differs between the backends is documented in each of them.
"""

from collections.abc import Generator, Callable, Sequence
from typing import Any, Protocol

from google.protobuf.message import Message

from kvraft_client._backends import threads as backend
from kvraft_client._backends.base import Pool
from kvraft_client._config.connection import ClientConfig
from kvraft_client._policy.failures import Effect
from kvraft_client._wire.pipeline import CallFailed
from kvraft_client._wire.rpc import Method


class Replies(Protocol):
    """The responses to a call on the shared gRPC stream."""

    @property
    def has_more(self) -> bool: ...
    def end_in(self, limit_s: float | None) -> None: ...
    def read(self) -> Any: ...
    def interrupt(self) -> None: ...
    def cancel(self) -> None: ...


class Stream(Protocol):
    """The responses to a call with its own gRPC stream."""

    def read_ahead(self) -> None:
        """Begin the next read, which consumes heartbeats until a response arrives."""

    def arrives(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` seconds for a response or an error. Return False on timeout."""

    def read(self) -> Any: ...
    def cancel(self) -> None: ...


class Channel(Protocol):
    """The methods that a backend adds to `BaseChannel`."""

    def is_ready(self) -> bool:
        """Return whether the channel appears to be connected."""

    def needs_idle_check(self, effect: Effect) -> bool: ...
    @property
    def is_in_use(self) -> bool:
        """Whether a call, a watch or a lock request expects a response."""

    def unary[Request: Message, Response: Message](
        self, method: Method[Request, Response], request: Request, timeout_s: float
    ) -> Response:
        """Make a call and return its first response. Raises grpc.RpcError.

        If the server supports multiplexing, the call shares one gRPC stream with other calls.
        """

    def together[Request: Message, Response: Message](
        self, method: Method[Request, Response], requests: Sequence[Request], timeout_s: float
    ) -> list[Response]:
        """Send several requests in as few messages as possible, and return all responses.

        Raises grpc.RpcError if any request fails.
        """

    def stream[Request: Message, Response: Message](
        self, method: Method[Request, Response], request: Request, timeout_s: float
    ) -> Generator[Response]:
        """Make a call and yield the responses. Raises grpc.RpcError."""

    def follow[Request: Message, Response: Message](
        self, method: Method[Request, Response], request: Request, timeout_s: float | None = None
    ) -> Stream:
        """Start a server-streaming call and return its stream. By default, there is no timeout."""

    def close(self, why: CallFailed | None = None) -> None: ...


class Task(Protocol):
    """A function that runs in the background."""

    @property
    def is_done(self) -> bool: ...
    def hasten(self) -> None:
        """End the delay before the start. Do not call this method after `forget`."""

    def forget(self) -> None:
        """Cancel a delayed start. A function that is already running is not interrupted."""

    def stop(self) -> None: ...
    def replace_by_timer(self, after_s: float, on_time: Callable[[], object]) -> None:
        """Leave no task behind for a function that only waits to do what `on_time` does."""


class TimedLock(Protocol):
    """A mutex that may be held while waiting for the network."""

    def acquire(self, timeout_s: float) -> bool:
        """Acquire the lock. Return False on timeout."""

    def release(self) -> None: ...


class Nesting(Protocol):
    """Detects a call that starts inside another call, as from a signal handler."""

    def enter(self) -> bool: ...
    def leave(self, before: bool) -> None: ...  # noqa: FBT001 - the result of `enter`


class LockTaker(Protocol):
    """The thread or task that acquires a lock."""

    def deadlock_reason(self) -> str | None: ...
    def ended(self) -> str | None: ...


class CancelScope(Protocol):
    """Cancels a `with` block whose lock is lost."""

    def cancel(self) -> None: ...
    def renew(self) -> None: ...
    def absorb(self, error: BaseException | None) -> bool: ...


class Backend(Protocol):
    """The constants and functions of a backend's module."""

    QUIET_S: float
    CHANGES_MAX: int
    LATE_IMPORTS: tuple[str, ...]
    INTERRUPTS: type[BaseException]

    def open_channel(
        self,
        address: str,
        config: ClientConfig,
        nested: backend.Nesting,
        on_overdue: Callable[[], None],
        *,
        shuffle: bool = False,
    ) -> Channel:
        """Create the channel to an endpoint, or to the race finder's store. The channel calls
        `on_overdue` when a call has had no response for `OVERDUE_S`, or up to twice as long.
        """

    def is_port_down(self, address: str, timeout_s: float, *, tls: bool) -> bool:
        """Return True if none of an endpoint's IP addresses responds to the first bytes of a TLS or
        HTTP/2 handshake. This port check uses plain sockets, which are cheaper than gRPC.

        The result is False for an unknown host name, because gRPC has its own resolver.
        """

    def wait(self, event: backend.Event, timeout_s: float) -> bool:
        """Wait for the event with a time limit; return whether it is set."""

    def gather[Result](
        self, functions: Sequence[Callable[[], Result]]
    ) -> list[Result]:
        """Run the functions concurrently, and return their results in order."""

    def sleep(self, seconds: float) -> None: ...
    def run_blocking[Result](self, function: Callable[[], Result]) -> Result: ...
    def shielded[Result](self, function: Callable[[], Result]) -> Result: ...
    def call_if_blocking(self, function: Callable[[], None]) -> None: ...
    def owner(self) -> bytes: ...
    def max_block_s(self, given: float | None) -> float: ...
    def later(
        self,
        functions: Sequence[Callable[[], None]],
        channels: Sequence[backend.Channel],
    ) -> None: ...
    def close_before_fork(self, lock: Any, pool: Pool, nested: backend.Nesting) -> bool: ...
    def disconnect_if_idle(self, lock: Any, pool: Pool, nested: backend.Nesting) -> None: ...


_module: Backend = backend
_replies: type[Replies] = backend.Replies
_task: type[Task] = backend.Task
_timed_lock: type[TimedLock] = backend.TimedLock
_nesting: type[Nesting] = backend.Nesting
_lock_taker: type[LockTaker] = backend.LockTaker
_cancel_scope: type[CancelScope] = backend.CancelScope
