"""Listens to the nodes' announcements of the members' addresses, for endpoint discovery."""

import logging
from collections.abc import Callable, Iterable
from functools import partial

from kvraft.v1 import cluster_pb2
from kvraft_client._backends import aio as backend
from kvraft_client.rpc import WATCH_MEMBERS

_LOG = logging.getLogger("kvraft_client")

_Stream = backend.Stream[cluster_pb2.WatchMembersResponse]


class MemberWatches:
    """One stream from each endpoint, on which the node sends the member list after every change.

    A node sends the addresses of its successors before it is removed. The client listens to every
    endpoint, because any one of them may be the last to leave, or may be cut off.
    """

    def __init__(
        self,
        nesting: backend.Nesting,
        on_list: Callable[[cluster_pb2.WatchMembersResponse], None],
        on_end: Callable[[], None],
    ) -> None:
        """`on_list` receives each member list. `on_end` is called when a working stream closes."""
        self._nesting, self._on_list, self._on_end = nesting, on_list, on_end
        self._streams: dict[str, _Stream] = {}
        self._tasks: dict[str, backend.Task] = {}

    def listen(self, channels: Iterable[backend.Channel]) -> None:
        """Open a stream on each of these channels, unless its endpoint already has one."""
        self._tasks = {key: each for key, each in self._tasks.items() if key in self._streams}
        for channel in channels:
            address = channel.address
            if address in self._streams:
                continue
            stream = channel.follow(WATCH_MEMBERS, cluster_pb2.WatchMembersRequest())
            self._streams[address] = stream
            try:
                run = partial(self._read, address, stream)
                self._tasks[address] = backend.Task(run, "kvraft members")
            except BaseException:
                self._streams.pop(address).cancel()
                raise

    async def stop(self) -> None:
        """Close the streams, and wait until their tasks have finished."""
        for stream in list(self._streams.values()):
            stream.cancel()
        for task in self._tasks.values():
            await task.stop()

    async def _read(self, address: str, stream: _Stream) -> None:
        has_worked = False
        before = self._nesting.enter()
        try:
            while (response := await stream.read()) is not None:
                has_worked = True
                self._on_list(response)
        # Nodes before release 0.4 lack the method. The client then relies on polling.
        except Exception as failed:  # noqa: BLE001 - the next poll opens another stream
            _LOG.debug("%s does not announce the members: %s", address, failed)
        finally:
            self._nesting.leave(before)
            del self._streams[address]
        if has_worked:
            self._on_end()
