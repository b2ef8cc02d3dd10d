"""Receives the member lists that nodes push after a membership change, for endpoint discovery."""

import logging
from collections.abc import Callable, Iterable
from functools import partial

from kvraft.v1 import cluster_pb2
from kvraft_client._backends import aio as backend
from kvraft_client._config.connection import CLOSE_TIMEOUT_S
from kvraft_client._wire.rpc import WATCH_MEMBERS

_LOG = logging.getLogger("kvraft_client")

_Stream = backend.Stream[cluster_pb2.WatchMembersResponse]


class MemberWatches:
    """One stream from each endpoint, on which the node sends the member list after every change.

    Before a node is removed, it sends the addresses of the members that take over. The client
    listens to every endpoint, because any one of them may be the last to leave, or may be cut off.
    """

    def __init__(
        self,
        nesting: backend.Nesting,
        on_list: Callable[[cluster_pb2.WatchMembersResponse], None],
        on_end: Callable[[], None],
    ) -> None:
        """`on_list` receives each member list. `on_end` is called when a working stream closes."""
        self._nesting, self._on_list, self._on_end = nesting, on_list, on_end
        self._streams: dict[str, tuple[_Stream, backend.Event]] = {}
        """The open streams by address, each with an event that is set when the stream's reader task
        exits.
        """

    def listen(self, channels: Iterable[backend.Channel]) -> None:
        """Open a stream on each of these channels, unless its endpoint already has one."""
        for channel in channels:
            address = channel.address
            if address in self._streams:
                continue
            stream = channel.follow(WATCH_MEMBERS, cluster_pb2.WatchMembersRequest())
            self._streams[address] = stream, backend.Event()
            try:
                backend.Task(partial(self._read, address, stream), "kvraft members")
            except BaseException:
                del self._streams[address]
                raise

    async def stop(self) -> None:
        """Cancel the streams, and wait until gRPC has delivered the cancellation to their reader
        tasks.

        A cancellation that arrived after the event loop has closed would make the process's next
        event loop log an error.
        """
        streams = list(self._streams.values())
        for stream, _ in streams:
            stream.cancel()
        for _, ended in streams:
            await backend.wait(ended, CLOSE_TIMEOUT_S)

    async def _read(self, address: str, stream: _Stream) -> None:
        has_worked = False
        before = self._nesting.enter()
        try:
            while (response := await stream.read()) is not None:
                has_worked = True
                self._on_list(response)
        except Exception as failed:  # noqa: BLE001 - the next poll opens another stream
            _LOG.debug("%s does not announce the members: %s", address, failed)
        finally:
            self._nesting.leave(before)
            _, ended = self._streams.pop(address)
            ended.set()
        if has_worked:
            self._on_end()
