# Generated from _async/channel_pool.py by scripts/generate_sync_client.py: do not edit.
"""Opens, replaces and closes a client's channels, also around a fork."""

import logging
import os
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from typing import Any
from weakref import WeakMethod

import grpc

from kvraft_client._backends import threads as backend
from kvraft_client._backends.client_state import ClientState
from kvraft_client._config.connection import SLOW_LINK_OPTIONS
from kvraft_client._process.forks import check_grpc, detect_fork
from kvraft_client._process.thread_checks import check_not_finalizing, check_thread_limit_for_grpc
from kvraft_client._process.uwsgi import is_uwsgi_master
from kvraft_client._wire.pipeline import CallFailed
from kvraft_client.errors import ClientClosed

_LOG = logging.getLogger("kvraft_client")


class ChannelPool:
    """All open channels of one `Caller`. The client's lock protects the pool."""

    def __init__(self, state: ClientState, nesting: backend.Nesting) -> None:
        self._state, self.nesting = state, nesting
        self.main: dict[str, backend.Channel] = {}
        """The channel that new calls use, for each endpoint."""
        self._extra: dict[backend.Channel, backend.Channel] = {}
        """The channels that are being tested or drained, as an ordered set."""
        self._of_old_logins: list[backend.Channel] = []
        """The extra channels that still send the token of an earlier login."""
        self.inherited: list[backend.Channel] | None = None
        """The parent process's channels, kept referenced after a fork. Closing them in the child
        would also break them in the parent.
        """
        self.on_open: Callable[[], None] | None = None
        """Called before a main channel to a real node is opened."""
        self.strays = backend.StrayTasks()
        self.on_overdue: WeakMethod[Callable[[str], object]] | None = None
        """Called with the endpoint of a call that has had no response for `OVERDUE_S`. The
        reference is weak, because gRPC's threads must not keep an unused client alive.
        """
        self.pid = os.getpid()
        self._is_used = self._is_forking = False

    def all(self) -> list[backend.Channel]:
        """Return the main and the extra channels."""
        return [*self.main.values(), *self._extra]

    def get(self, address: str) -> backend.Channel:
        """Return the channel that calls to an endpoint use. Open it if necessary."""
        check_not_finalizing()
        detect_fork()
        if address not in self.main and not self._state.is_closed:
            self._prepare()
        with self._state.lock:
            if self.inherited is not None:
                raise ClientClosed(
                    "this client belongs to the parent process: create a new one after a fork"
                )
            if self._state.is_closed:
                raise ClientClosed("the client is closed: create a new one")
            channel = self.main.get(address)
            if channel is None:
                made = self._open(address, is_slow=self._state.endpoints.links.is_slow(address))
                channel = self.main.setdefault(address, made)
            return channel

    def _open(self, address: str, *, is_slow: bool, shuffle: bool = False) -> backend.Channel:
        config, overdue = self._state.config, partial(_report, self.on_overdue, address)
        if is_slow:
            config = replace(config, channel_options=SLOW_LINK_OPTIONS)
        return backend.open_channel(address, config, self.nesting, overdue, shuffle=shuffle)

    def _prepare(self) -> None:
        """Prepare for a new main channel. This can start threads, so it precedes the lock."""
        check_grpc()
        self._is_used, config = True, self._state.config
        if config.simulated is not None:
            return
        if config.memory is None and config.network is None:
            check_thread_limit_for_grpc()
        if self.on_open is not None:
            self.on_open()

    def open_extra(self, address: str, *, for_login: bool = False) -> backend.Channel:
        """Open an additional channel to an endpoint. Calls do not use the new channel until it is
        passed to `adopt`.
        """
        with self._state.lock:
            self.get(address)  # Raises an error if the client is closed.
            links = self._state.endpoints.links
            is_slow = links.is_slow_for_login(address) if for_login else links.is_slow(address)
            made = self._open(address, is_slow=is_slow, shuffle=True)
            return self._extra.setdefault(made, made)

    def adopt(self, channel: backend.Channel) -> None:
        """Make a channel from `open_extra` the main channel of its endpoint, which new calls
        use. The previous main channel stays open as an extra channel.
        """
        with self._state.lock:
            if self._extra.pop(channel, None) is None:
                return  # The channel was closed, for example before a fork.
            previous = self.main.get(channel.address)
            self.main[channel.address] = channel
            if previous is not None:
                self._extra[previous] = previous
        _LOG.info("switched to a new connection to %s", channel.address)

    def is_extra(self, channel: backend.Channel) -> bool:
        """Return whether a channel is open, but not used for new calls."""
        return channel in self._extra

    def close_extra(self, channel: backend.Channel) -> None:
        """Close a channel, unless it is the main channel that new calls to its endpoint use. The
        closed channel's streams resume on another channel.
        """
        self._close(self._extra, channel, "the connection was replaced")

    def close_main(self, address: str, reason: str) -> None:
        """Close an endpoint's main channel. Its calls are retried."""
        self._close(self.main, address, reason)

    def close_all_but(self, kept: Collection[str]) -> None:
        """Close the connections to all addresses that are neither in `kept` nor in use. Calls that
        were using those connections are retried on another endpoint.
        """
        groups: list[dict[Any, backend.Channel]] = [self.main, self._extra]
        with self._state.lock:
            kept = {
                *kept,
                *self._state.addresses,
            }  # a test may have redirected the client meanwhile
            unused = [(it, key) for it in groups for key in it if it[key].address not in kept]
        for group, key in unused:
            self._close(group, key, "the endpoint was removed")

    def _close(self, group: dict[Any, backend.Channel], key: object, reason: str) -> None:
        with self._state.lock:
            channel = group.pop(key, None)
        if channel is not None:
            self.close_removed([channel], reason)

    def remove(self, address: str) -> list[backend.Channel]:
        """Stop using the main channel of an endpoint, and those of earlier logins. Return the
        channels to close. Must be called with the lock held.
        """
        older = [it for it in self._of_old_logins if it.address == address and self.is_extra(it)]
        channels = [self._extra.pop(each) for each in older]
        return [self.main.pop(address), *channels] if address in self.main else channels

    def close_removed(self, channels: list[backend.Channel], reason: str) -> None:
        """Close channels that are no longer in the pool. Their calls are retried."""
        for channel in channels:
            why = CallFailed(grpc.StatusCode.UNAVAILABLE, reason, sent=False)
            backend.shielded(partial(channel.close, why))

    def remove_all(self) -> list[backend.Channel]:
        """Empty the pool, and return the channels to close. Must be called with the lock held."""
        channels = self.all()
        self.main.clear()
        self._extra.clear()
        return channels

    def retire_main(self, *, drain: bool) -> list[backend.Channel]:
        """Stop using the main channels after a change of the token, and return the channels to
        close. Must be called with the lock held.

        With `drain`, the main channels stay open for their calls and streams in progress, and the
        result has the idle channels of even older logins instead.
        """
        channels = [self.main.pop(address) for address in list(self.main)]
        if not drain:
            return channels
        older = [each for each in self._of_old_logins if self.is_extra(each)]
        idle = [self._extra.pop(each) for each in older if not each.is_in_use]
        self._of_old_logins = [*filter(self.is_extra, older), *channels]
        self._extra.update((each, each) for each in channels)
        return idle

    def end_call(self, before: bool) -> None:  # noqa: FBT001 - the result of `nesting.enter`
        """Record that this thread's call has finished. In uWSGI's master process, also close idle
        connections, because that process can fork at any time.
        """
        self.nesting.leave(before)
        self.prepare_for_fork()

    def prepare_for_fork(self) -> None:
        """Close idle connections in uWSGI's master process, which can fork at any time without
        running Python's fork hooks.
        """
        if is_uwsgi_master():
            backend.disconnect_if_idle(self._state.lock, self, self.nesting)

    def before_fork(self) -> None:
        """Close the connections. Calls block until the fork has finished, and then reconnect."""
        self._is_forking = backend.close_before_fork(self._state.lock, self, self.nesting)

    def after_fork_in_parent(self) -> None:
        """Let calls continue."""
        if self._is_forking:
            self._is_forking = False
            self._state.lock.release()

    def after_fork_in_child(self) -> bool:
        """Mark the client as closed if the parent has used it. Return whether the parent had an
        open connection during the fork.
        """
        self._state.lock = backend.Lock()  # A thread of the parent may have held the old lock.
        self.pid, was_connected = os.getpid(), bool(self.all())
        if self._is_used and self.inherited is None:
            self.inherited, self.main, self._extra = self.all(), {}, {}
            self._state.is_closed = True
        return was_connected


def _report(listener: WeakMethod[Callable[[str], object]] | None, address: str) -> None:
    if listener is not None and (method := listener()) is not None:
        method(address)


def close_later(channels: list[backend.Channel], reason: str) -> None:
    """Close channels in the background. Their calls are retried."""
    if channels:
        why = CallFailed(grpc.StatusCode.UNAVAILABLE, reason, sent=False)
        backend.later([partial(each.close, why) for each in channels], channels)
