"""A pipeline stream on a socket of its own, on which a lone caller sends and reads by itself.

A call on a stream of grpcio passes four threads, which takes longer than all other work of the
client. Here, a caller whose call is the only one does its I/O *inline*: it sends its request, and
reads the socket for at most `INLINE_S`. The stream's thread does all other I/O: it connects, serves
concurrent callers and long waits, and watches an idle connection.

A signal handler can raise an exception at any point of an inline call. While the caller waits, that
does no harm. During its I/O, the state of the connection is lost, and the stream ends. No other
call has been sent on the stream then, so no other thread's outcome depends on the interruption.
"""

import os
import select  # Windows has no `poll`, so `stream_choice` selects grpcio there.
import socket
import threading
from collections.abc import Callable
from math import inf
from typing import Any

import grpc

from kvraft.v1 import cluster_pb2
from kvraft_client._backends.base import BaseConnection
from kvraft_client._backends.mailbox import Mailbox
from kvraft_client._backends.nesting import Nesting
from kvraft_client._backends.socket_link import NO_SIGNAL, Link
from kvraft_client._backends.thread_pipeline import PipelineStream, StatusSender
from kvraft_client._config.connection import KEEPALIVE_MS, PING_TIMEOUT_MS
from kvraft_client._policy.silence import OVERDUE_S, STATUS_DUE_S
from kvraft_client._process.clocks import boot_time
from kvraft_client._wire.pipeline import CallFailed, PipelinedCall, late

INLINE_S = 0.05
"""Longest time for which a caller reads, and for which the stream's thread leaves that to it."""
VERIFY_S = 1.0
"""Time within which the server must acknowledge `verify`. A probe gets the same time."""


class _StatusRequest:
    """A status request on a pipeline's connection."""

    def __init__(self, request: cluster_pb2.StatusRequest) -> None:
        self.request, self.mailbox = request, Mailbox[Any]()
        self.stream_id = 0
        self.is_over = False


class SocketStream(PipelineStream):
    """Does the I/O of a pipeline. A thread that needs both locks takes `_io` first."""

    has_own_connection = True

    def __init__(
        self,
        connection: BaseConnection[grpc.Channel],
        nesting: Nesting,
        dial: Callable[[Callable[[], bool]], Link],
    ) -> None:
        """`dial` connects, unless its argument says that the stream was cancelled."""
        super().__init__(connection, nesting)
        self.origin.is_read = False  # The dial has its own time limit.
        self._dial, self._now, self._pid = dial, connection.now, os.getpid()
        self._io = threading.RLock()
        """Protects the link. The stream's lock protects the other attributes."""
        self._link: Link | None = None
        self._accepts_requests = True
        self._is_inconsistent = False
        """True during a caller's I/O, and permanently if an exception has interrupted it."""
        self._wakeup_pair: tuple[socket.socket, ...] = ()
        """A socket pair. The stream's thread polls the first end, and a caller the other."""
        self._wakeup_descriptor = -1
        self._is_woken = True
        """Whether the stream's thread will check for work before it waits again."""
        self._thread_reads = True
        self._reader: PipelinedCall | None = None
        """The call whose caller reads the socket, until `_inline_until` at the latest."""
        self._inline_until = self._concurrent_until = -inf
        self._asked_at = self._pinged_at = self._held_at = -inf
        """The times of the latest request for an acknowledgement, keepalive ping and `verify`."""
        self._is_question_due = False
        self._statuses: list[_StatusRequest] = []
        """The status requests that the stream's thread has yet to send or to clean up."""

    # -- Evidence about the connection

    @property
    def is_in_use(self) -> bool:
        return self._awaits_status() or super().is_in_use

    @property
    def has_calls(self) -> bool:
        return self._awaits_status() or super().has_calls

    def _awaits_status(self) -> bool:
        return not all(each.is_over for each in self._statuses.copy())

    @property
    def status_sender(self) -> StatusSender | None:
        return self._status if self._link is not None and self._accepts_requests else None

    def _status(self, request: cluster_pb2.StatusRequest, timeout_s: float) -> Any:
        asked, until = _StatusRequest(request), boot_time() + timeout_s
        try:
            with self._lock:
                self._statuses.append(asked)
                self._wake_sender()
                if self._end is not None:
                    asked.mailbox.put(self._end)
            if not asked.mailbox.wait(min(timeout_s, OVERDUE_S)) and timeout_s > OVERDUE_S:
                self.on_overdue()
                asked.mailbox.wait(until - boot_time())
        finally:
            asked.is_over = True
            with self._lock:
                self._wake_sender()
        answer = asked.mailbox.popleft() if asked.mailbox else late(sent=True)
        if isinstance(answer, Exception):
            raise answer
        self._health.on_response()
        return answer

    def _finish(self, end: CallFailed) -> None:
        with self._lock:
            super()._finish(end)
            for each in self._statuses:
                each.mailbox.put(end)

    @property
    def is_silent(self) -> bool:
        link = self._link
        return link is not None and link.contact_at < self._asked_at <= boot_time() - STATUS_DUE_S

    def on_overdue(self) -> None:
        self._ask(OVERDUE_S / 2)
        super().on_overdue()

    def verify(self, quiet_s: float) -> None:
        with self._lock:
            if self._ask(quiet_s):
                self._held_at = self._asked_at

    def _ask(self, quiet_s: float) -> bool:
        """Ask for an acknowledgement if the server has been quiet for `quiet_s`, and return whether
        it has.
        """
        with self._lock:
            if (link := self._link) is None or (now := boot_time()) < link.contact_at + quiet_s:
                return False
            if self._asked_at <= link.contact_at:
                self._asked_at, self._is_question_due = now, True
                self._wake_sender()
            return True

    # -- Inline I/O on a caller's thread

    def _wake_sender(self) -> None:
        if not self._is_woken:
            _notify(self._wakeup_pair[1])
            self._is_woken = True

    def _send(self, call: PipelinedCall) -> None:
        # Outside a call of the client, a signal handler's call would use this stream too.
        if not (self._nesting.inside and self._run_inline(self._send_inline, call)):
            with self._lock:
                self._wake_sender()

    def _send_inline(self, link: Link, call: PipelinedCall) -> bool:
        with self._lock:
            now = boot_time()
            if not self._window.has_only(call):
                self._concurrent_until = now + INLINE_S
            # The thread sends the calls of concurrent callers together, and reads their replies.
            is_shared = now < self._concurrent_until or bool(self._statuses)
            if is_shared or self._held_at > link.contact_at or not link.has_room:
                return False
            self._inline_until = now + INLINE_S
            self._reader = None if self._thread_reads else call
            self._is_inconsistent = True
            message = self._next_message()
        if message is not None:
            link.http2.send(message)
            link.flush()
        return not link.unsent

    def wait(self, call: PipelinedCall, mailbox: Mailbox[Any], timeout_s: float) -> bool:
        if self._reader is not call:
            return mailbox.wait(timeout_s)
        until = boot_time() + timeout_s
        if self._nesting.inside:
            self._read_inline(call, mailbox, min(until, self._inline_until))
        with self._lock:
            if self._reader is call:
                self._reader = None
            if not self._thread_reads and self._window.expects_replies:
                self._wake_sender()
        return bool(mailbox) or mailbox.wait(until - boot_time())

    def _read_inline(self, call: PipelinedCall, mailbox: Mailbox[Any], until: float) -> None:
        assert self._link is not None, "inline I/O needs a connected stream"
        poller, wakeup = select.poll(), self._wakeup_descriptor  # type: ignore[attr-defined, unused-ignore]
        poller.register(self._link.descriptor, select.POLLIN)  # type: ignore[attr-defined, unused-ignore]
        poller.register(wakeup, select.POLLIN)  # type: ignore[attr-defined, unused-ignore]
        while not mailbox and self._reader is call and (left_s := until - boot_time()) > 0:
            for descriptor, _ in poller.poll(1_000 * left_s):
                if descriptor == wakeup:
                    _drain(self._wakeup_pair[1])
                elif not self._run_inline(self._read_own_reply, call):
                    return

    def _read_own_reply(self, link: Link, call: PipelinedCall) -> bool:
        # The stream's thread ends an inline read before it sends another call.
        if self._reader is not call:
            return False
        self._is_inconsistent = True
        link.receive()
        link.flush()
        if link.unsent:
            with self._lock:
                self._wake_sender()
        return True

    def _run_inline(self, step: Callable[[Link, PipelinedCall], bool], call: PipelinedCall) -> bool:
        """Run a step of inline I/O, and return its result, or False if the link is unavailable.

        A step sets `_is_inconsistent` before its I/O, but only if no other call was sent.
        """
        try:
            if not self._io.acquire(blocking=False):
                return False
            link = self._link
            # A signal handler may have forked the process in the middle of this call.
            if link is None or self.is_over or self._is_inconsistent or self._pid != os.getpid():
                return False
            try:
                result = step(link, call)
            except BaseException as error:
                if (end := _end_of(error)) is None:
                    if self._is_inconsistent:
                        self._end_interrupted()
                    raise
                self._finish(end)
                return False
            self._is_inconsistent = False
            return result
        finally:
            try:  # noqa: SIM105 - Ctrl-C could interrupt `suppress` before the release
                self._io.release()
            except RuntimeError:  # Another thread holds the lock.
                pass

    def _end_interrupted(self) -> None:
        self.is_retired = True  # The node is not at fault.
        self._finish(CallFailed(grpc.StatusCode.UNAVAILABLE, "a signal interrupted the connection"))

    # -- The stream's thread

    def _run(self) -> None:
        self._nesting.serve()
        end = CallFailed(grpc.StatusCode.UNAVAILABLE, "the connection was closed")
        try:
            self._serve(self._connect())
        except (OSError, CallFailed) as error:
            end = _end_of(error) or end
        finally:
            self._finish(self._end or end)  # Ctrl-C may have interrupted an earlier `_finish`.
            with self._io, self._lock:
                self._is_woken, self._reader = True, None
                if self._link is not None:
                    self._link.close()
                for each in self._wakeup_pair:
                    each.close()

    def _connect(self) -> Link:
        self._wakeup_pair = socket.socketpair()
        self._wakeup_descriptor = self._wakeup_pair[1].fileno()
        for each in self._wakeup_pair:
            each.setblocking(False)
        link = self._dial(lambda: self.is_over)
        with self._io:
            self._link = link
            link.http2.open(self._deliver)
        self.origin.opened_at, self.origin.is_read = self._now(), True
        self._health.on_response()
        return link

    def _serve(self, link: Link) -> None:
        poller, wakeup = select.poll(), self._wakeup_pair[0]  # type: ignore[attr-defined, unused-ignore]
        poller.register(wakeup, select.POLLIN)  # type: ignore[attr-defined, unused-ignore]
        ready: dict[int, int] = {}
        polled_at = boot_time()
        while True:
            with self._io:
                if self._is_inconsistent and not self.is_over:
                    self._end_interrupted()
                if self.is_over:
                    return
                if link.descriptor in ready:
                    link.receive()
                else:
                    self._check_silence(link, polled_at)
                events, pause_s = self._send_due(link)
            if events:
                poller.register(link.descriptor, events)
            polled_at, ready = boot_time(), dict(poller.poll(1_000 * max(0.0, pause_s)))
            self._is_woken = True
            if events:
                poller.unregister(link.descriptor)
            if wakeup.fileno() in ready:
                _drain(wakeup)

    def _send_due(self, link: Link) -> tuple[int, float]:
        """Send what is due. Return the socket events to wait for, and the longest wait."""
        link.flush()
        self._accepts_requests = link.http2.accepts_requests
        while True:
            with self._lock:
                has_frames = bool(self._statuses) and self._serve_statuses(link)
                is_held = self._held_at > link.contact_at
                if self._reader is not None and not self._window.has_only(self._reader):
                    self._end_inline_read()
                is_asking, self._is_question_due = self._is_question_due, False
                message = self._next_message() if link.has_room and not is_held else None
                if message is None and not (is_asking or has_frames):
                    self._is_woken = False
                    return self._plan_wait(link)
            if is_asking:
                link.http2.ask_for_acknowledgement()
            if message is not None:
                link.http2.send(message)
            link.flush()

    def _serve_statuses(self, link: Link) -> bool:
        """Begin and end status requests, and return whether there were any. Needs the lock."""
        self._end_inline_read()
        due = [each for each in self._statuses if each.is_over or not each.stream_id]
        for each in due:
            if each.is_over:
                self._statuses.remove(each)
                link.http2.cancel(each.stream_id)
                continue
            try:
                each.stream_id = link.http2.ask_status(each.request, each.mailbox.put)
            except CallFailed as error:  # The server is shutting down, but may still answer calls.
                each.mailbox.put(error)
                each.is_over = True
        return bool(due)

    def _plan_wait(self, link: Link) -> tuple[int, float]:
        """Decide whether this thread reads the socket. Needs the stream's lock."""
        now, writes = boot_time(), select.POLLOUT * bool(link.unsent)  # type: ignore[attr-defined, unused-ignore]
        is_needed = self._reader is None and (self._window.expects_replies or bool(self._statuses))
        self._thread_reads = (
            is_needed or now >= self._inline_until or self._asked_at > link.contact_at
        )
        if not self._thread_reads:
            return writes, self._inline_until - now
        self._end_inline_read()
        if max(self._held_at, self._pinged_at) > link.contact_at:
            return select.POLLIN | writes, OVERDUE_S  # type: ignore[attr-defined, unused-ignore]
        return select.POLLIN | writes, link.contact_at + KEEPALIVE_MS / 1_000 - now  # type: ignore[attr-defined, unused-ignore]

    def _end_inline_read(self) -> None:
        if self._reader is not None:
            self._reader = None
            _notify(self._wakeup_pair[0])

    def _check_silence(self, link: Link, now: float) -> None:
        """Ping a quiet server as gRPC does. Raises CallFailed if the server does not respond.

        `now` precedes the latest poll of the socket, so a stall of this process does not count.
        """
        if not self._thread_reads:
            return
        if self._pinged_at <= link.contact_at <= boot_time() - KEEPALIVE_MS / 1_000:
            self._pinged_at = boot_time()
            link.http2.ping()
        with self._lock:
            # On a slow link, the acknowledgement may be queued behind a large request.
            is_unverified = link.contact_at < self._held_at < now - VERIFY_S
            is_unverified = is_unverified and not self._window.has_sent_calls
        if is_unverified or link.contact_at < self._pinged_at < now - PING_TIMEOUT_MS / 1_000:
            raise CallFailed(grpc.StatusCode.UNAVAILABLE, "ping timeout")


def _end_of(error: BaseException) -> CallFailed | None:
    """Return the error for the calls of a failed connection, or None for a signal handler's
    exception. That can be an OSError too, such as a TimeoutError, but it has no error number.
    """
    if isinstance(error, OSError) and error.errno is not None:
        return CallFailed(grpc.StatusCode.UNAVAILABLE, error.strerror or str(error))
    return error if isinstance(error, CallFailed) else None


def _notify(wakeup: socket.socket) -> None:
    try:
        wakeup.send(b"!", NO_SIGNAL)
    except OSError as error:  # The socket is full or closed.
        if error.errno is None:
            raise


def _drain(wakeup: socket.socket) -> None:
    try:
        wakeup.recv(4_096)
    except OSError as error:  # The socket is empty or closed.
        if error.errno is None:
            raise
