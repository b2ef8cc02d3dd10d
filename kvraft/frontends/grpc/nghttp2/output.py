"""Builds and sends the responses of one connection, at the pace at which its client reads."""

import asyncio
from collections import OrderedDict
from typing import Final, Protocol

from kvraft.frontends.grpc.nghttp2.calls import Client, Router
from kvraft.frontends.grpc.nghttp2.engine import NO_ERROR, Engine, Events
from kvraft.frontends.grpc.nghttp2.flushing import Flusher
from kvraft.frontends.grpc.nghttp2.stream import STREAM_BYTES, Stream
from kvraft.net.throttled_log import ThrottledLog
from kvraft.scheduling.fair_steps import Account
from kvraft.scheduling.scheduler import Priority

UNREAD_REPLY_BYTES: Final = 1 << 20
"""The node postpones the read calls of a connection while this many bytes of responses are unsent.
Large responses are counted separately, and delay only other large responses.
"""
QUIET_BYTES: Final = 16 << 10
"""grpc-go and grpcio ping after each response to size their windows. If fewer bytes than this were
exchanged since the last ping, the node delays the ping's acknowledgement by up to `LINGER_S`. The
client does not measure again meanwhile, which saves a socket read per call.
"""
FEW_STREAMS: Final = 4
"""A streamed message is sent at once on a connection with up to this many streams. On other
connections, and on a busy node, the messages of one event loop iteration share a write.
"""
FAIR_SHARE_STREAMS: Final = 8
"""A connection with up to this many streams may use the calls that the node keeps in reserve, and
its handlers and responses do not wait behind those of busier connections.
"""
PROBE: Final = b"stalled?"


class Owner(Events, Protocol):
    """The connection to which an `Output` belongs."""

    def leave(self) -> None:
        """Ask the client to use a new connection."""

    def end(self) -> None:
        """Stop the connection's input, output and calls."""


class Output:
    """The sending side of a connection, and the part of it that its streams use."""

    # CPython does not optimize method calls on objects with more than 30 attributes in a dict.
    __slots__ = (
        "_blocked",
        "_expired",
        "_flusher",
        "_half_open",
        "_heavy_steps",
        "_is_answer_due",
        "_is_charged",
        "_is_flush_due",
        "_is_lingering",
        "_log",
        "_owner",
        "_postponed",
        "_postponed_bytes",
        "_probed",
        "_ready",
        "_scheduler",
        "_unsent",
        "_unsent_large",
        "_unsent_replies",
        "_waiting_large",
        "account",
        "budget",
        "caller",
        "engine",
        "is_closed",
        "is_full",
        "rules",
        "streams",
        "traffic",
        "transport",
        "written",
    )

    def __init__(
        self,
        owner: Owner,
        transport: asyncio.Transport,
        caller: Client,
        *,
        router: Router,
        flusher: Flusher,
        log: ThrottledLog,
    ) -> None:
        self._owner: Owner | None = owner
        """None once the connection has ended, so that no reference cycle remains."""
        self.transport, self.caller, self._flusher, self._log = transport, caller, flusher, log
        self.engine, self.budget = Engine(router.services.limits), router.services.buffers
        self._scheduler, self.rules = router.scheduler, router.own_rules
        self.streams: dict[int, Stream] = {}
        self.written: list[Stream] = []
        self._ready: OrderedDict[Stream, None] = OrderedDict()
        """The streams whose response can be built."""
        self._postponed: OrderedDict[Stream, int] = OrderedDict()
        """The reads that wait until the client has read the earlier responses, with their sizes."""
        self._postponed_bytes = 0
        self._blocked: set[Stream] = set()
        """The streams with queued data that flow control or the socket has held back."""
        self._unsent = self._unsent_replies = self._unsent_large = 0
        self._waiting_large: dict[Stream, None] = {}
        """The large responses that continue when the client has read the earlier large ones."""
        self._probed: dict[Stream, int] = {}
        """The responses whose flow-control window was closed when `_probe` last ran, with their
        unsent bytes.
        """
        self._half_open: set[Stream] = set()
        """The streams that the node has ended while the client may still be sending."""
        self._heavy_steps, self.account = router.heavy_steps, Account()
        self._expired: OrderedDict[Stream, None] = OrderedDict()
        """The calls that have passed their deadline, and wait to be ended."""
        self.traffic = 0
        """Bytes received and sent since the client's last ping."""
        self.is_full = self.is_closed = self._is_charged = False
        self._is_flush_due = self._is_answer_due = self._is_lingering = False

    def on_parsed(self) -> None:
        """Send the frames with which the engine has reacted to a slice of input."""
        if self._is_lingering and self.traffic < QUIET_BYTES and not self._blocked:
            pass  # the acknowledgement of a ping waits
        elif not self._is_flush_due and self.engine.has_output():
            self.flush_soon()
        self._enforce_budget()

    def on_ping(self) -> None:
        if self.traffic < QUIET_BYTES and not (self._is_lingering or self.engine.held):
            self._is_lingering = True
            self._flusher.linger(self)
        else:
            self._is_lingering = False
            self.flush_soon()
        self.traffic = 0

    def on_drained(self) -> None:
        """Continue after the socket was full."""
        self.is_full = False
        self.budget.record(self, 0)
        self.caller.reservation.hold(0)
        self.flush_soon()

    def close_stream(self, stream: Stream) -> None:
        self._ready.pop(stream, None)
        if self._postponed:
            self._postponed_bytes -= self._postponed.pop(stream, 0)
        if stream.is_large:
            self._waiting_large.pop(stream, None)
        if self._half_open:
            self._half_open.discard(stream)
        stream.close()

    def respond_soon(self, stream: Stream) -> None:
        self._ready[stream] = None
        self.flush_soon()

    def expire_soon(self, stream: Stream) -> None:
        """End a call whose deadline has passed. Thousands of calls can share one deadline."""
        if not self._expired:
            self._heavy_steps.soon(self.account, self._expire_some)
        self._expired[stream] = None

    def _expire_some(self) -> None:
        while self._expired:
            stream, _ = self._expired.popitem(last=False)
            if stream.id in self.streams and not self.is_closed:
                stream.expire()
            if self._expired and self._scheduler.should_yield():
                self._heavy_steps.soon(self.account, self._expire_some)
                return

    def is_heavy(self) -> bool:
        return len(self.streams) > FAIR_SHARE_STREAMS

    def flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            if len(self.streams) > FAIR_SHARE_STREAMS:
                self._flusher.flush_heavy(self)
            else:
                self._flusher.flush_light(self)

    def send_promptly(self) -> None:
        is_alone = len(self.streams) <= FEW_STREAMS and not self._is_flush_due
        if is_alone and self._scheduler.has_time():
            self.send()
        else:
            self.flush_soon()

    def answer_promptly(self) -> None:
        self.send()
        is_writer = self.caller.writes and self.is_reading_user()
        if self._ready and is_writer and not self._is_answer_due:
            self._is_answer_due = True
            self._scheduler.soon(Priority.LIGHT, self._answer)

    def _answer(self) -> None:
        self._is_answer_due = False
        self.build_responses()
        self.send()

    def end_lingering(self) -> None:
        if self._is_lingering:
            self._is_lingering = False
            self.flush_soon()

    def build_responses(self) -> None:
        ready, postponed, budget = self._ready, self._postponed, self.budget
        while (ready or postponed) and not self.is_closed:
            has_room = self._unsent_replies < UNREAD_REPLY_BYTES and not self.is_full
            if postponed and has_room:
                stream, size = postponed.popitem(last=False)
                self._postponed_bytes -= size
                budget.record(self, 0)  # the client has made progress
            elif ready:
                stream, _ = ready.popitem(last=False)
            else:
                break
            if (call := stream.call) is None:
                continue
            if self.holds_back(stream):
                self._waiting_large[stream] = None
            elif not has_room and (held := call.read_bytes()) is not None:
                postponed[stream] = held
                self._postponed_bytes += held
            else:
                call.respond()
            if (ready or postponed) and (
                self._scheduler.should_yield() or budget.used > budget.limit
            ):
                break

    def flush(self) -> None:
        self._is_flush_due = False
        self.send()

    def send(self) -> None:
        engine, owner = self.engine, self._owner
        if owner is None:
            return
        if not self.is_full:
            if self._half_open:
                self._send_with_resets(owner)
            else:
                hold = self._is_lingering and self.traffic + engine.unsent() < QUIET_BYTES
                self.traffic += engine.send(self.transport.write, owner, hold=hold)
            self._is_lingering = self._is_lingering and bool(engine.held)
        self._update_unsent()
        self._enforce_budget()
        if self._ready:
            self.flush_soon()
        if self.is_full or self.is_closed:
            return
        if (self._waiting_large or self._postponed) and not self._probed:
            self._probe()
        if engine.has_output() or (self._postponed and self._unsent_replies < UNREAD_REPLY_BYTES):
            self.flush_soon()

    def _update_unsent(self) -> None:
        for stream in self.written:
            if stream.id in self.streams:
                stream.update_unsent()
        self.written.clear()
        if self._blocked and self.engine.unsent() != self._unsent:
            for stream in tuple(self._blocked):
                stream.update_unsent()

    def holds_back(self, stream: Stream) -> bool:
        return stream.is_large and self._unsent_large >= UNREAD_REPLY_BYTES

    def note_unsent(self, stream: Stream, before: int) -> None:
        self._unsent += stream.unsent - before
        if stream.is_unary and not stream.is_stalled:
            self._count_reply(stream, before, stream.unsent)
        if stream.unsent:
            self._blocked.add(stream)
        else:
            self._blocked.discard(stream)

    def _count_reply(self, stream: Stream, before: int, unsent: int) -> None:
        """Update the connection's total of unsent response bytes, and resume the responses that
        were waiting for that total to fall.
        """
        if stream.is_large:
            self._unsent_large += unsent - before
            if self._waiting_large and self._unsent_large < UNREAD_REPLY_BYTES:
                self._ready.update(self._waiting_large)
                self._waiting_large.clear()
                self.flush_soon()
        else:
            self._unsent_replies += unsent - before
            if self._postponed and not unsent:
                self.flush_soon()

    def _probe(self) -> None:
        """Ping the client to find out whether individual responses, which hold up others, are
        stalled.

        A proxy carries many clients on one connection, and closes the stream window of a client
        that does not read. The proxy still answers a ping, whereas a directly connected client that
        is paused does not.
        """
        self._probed = {
            stream: stream.unsent
            for stream in self._blocked
            if stream.is_unary and not stream.is_stalled and self.engine.is_window_closed(stream.id)
        }
        if self._probed:
            self.engine.ping(PROBE)

    def note_stalled(self) -> None:
        """Mark the responses that have made no progress since `_probe` as stalled, so that other
        responses stop waiting for them. The memory budget still limits stalled responses.
        """
        probed, self._probed = self._probed, {}
        for stream, unsent in probed.items():
            if stream.unsent == unsent and self.engine.is_window_closed(stream.id):
                stream.is_stalled = True
                self._count_reply(stream, unsent, 0)
        self.flush_soon()

    def reset_after_status(self, stream: Stream) -> None:
        """Reset a stream to stop the client from sending, but only after the status has been sent.
        An immediate reset would overtake the status.
        """
        self._half_open.add(stream)

    def _send_with_resets(self, owner: Owner) -> None:
        """Send each status and the reset of its stream in one write.

        nginx reuses a connection as soon as it has a status. A reset that arrived later would
        fail the next call on that connection.
        """
        parts: list[bytes] = []
        self.traffic += self.engine.send(parts.append, owner)
        if not self.engine.has_output():
            self._reset_half_open()
            self.traffic += self.engine.send(parts.append, owner)
        if parts and not self.transport.is_closing():
            self.transport.write(b"".join(parts))

    def _reset_half_open(self) -> None:
        for stream in tuple(self._half_open):
            if not stream.is_blocked():
                self._half_open.discard(stream)
                self.engine.reset(stream.id, NO_ERROR)

    def reset(self, stream: Stream, reason: str) -> None:
        """Abandon a stream's response. `reason` is one of a few texts for the log."""
        self.log_reset(stream.id, reason, reason)
        self.engine.reset(stream.id, stream.rules.reset_code)
        self.flush_soon()

    def discard_output(self, stream: Stream) -> None:
        """Reset a stream. The engine frees the stream's data only when the reset is sent."""
        if self.is_full:
            self.abort()
        elif (owner := self._owner) is not None:
            self.reset(stream, "the client has stalled, and the node needs the memory")
            self.engine.send(self.transport.write, owner)
            self._charge()

    def _enforce_budget(self) -> None:
        if self.is_full or self._postponed or self._is_charged:
            self._charge()
        if self.budget.used > self.budget.limit:
            self.budget.enforce()

    def _charge(self) -> None:
        if not self.is_closed:
            # While the socket is full, even the streams that have ended cannot be closed.
            waiting = self.streams if self.is_full else self._postponed
            size = self.transport.get_write_buffer_size() + self._postponed_bytes
            size += STREAM_BYTES * len(waiting)
            reservation = self.caller.reservation
            reservation.hold(size)
            self.budget.resize(self, 0 if reservation.is_stranger else size)
            self._is_charged = bool(size)

    def log_reset(self, stream_id: int, cause: str, reason: str) -> None:
        self._log.warn(
            cause, f"reset HTTP/2 stream {stream_id} from {self.caller.address}: {reason}"
        )

    def is_reading_user(self) -> bool:
        """Return whether the client is authenticated, if that is required, and is reading its
        responses.
        """
        return not (self.is_full or self.caller.reservation.is_stranger)

    def leave(self) -> None:
        if self._owner is not None:
            self._owner.leave()

    def abort(self) -> None:
        """End the connection, and close its socket without sending the rest."""
        if self._owner is not None:
            self._owner.end()
        self.budget.record(self, 0)
        self.transport.abort()

    evict = abort

    def close(self) -> None:
        """Send nothing more, and free the unsent responses."""
        owner, self._owner, self.is_closed = self._owner, None, True
        assert owner is not None, "a connection ends once"
        self.engine.close()
        for stream in tuple(self._blocked):
            owner.on_stream_closed(stream.id)
        self.written.clear()
