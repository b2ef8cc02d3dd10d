"""One client connection: moves bytes between its socket and its streams, with back-pressure."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NamedTuple, cast

from kvraft import platforms
from kvraft.api.common.buffers import STALL_S
from kvraft.frontends.grpc.nghttp2.calls import Client, Router, is_grpc, timeout_of
from kvraft.frontends.grpc.nghttp2.engine import NO_ERROR, Engine, Headers
from kvraft.frontends.grpc.nghttp2.flushing import Flusher
from kvraft.frontends.grpc.nghttp2.http_stream import HttpStream
from kvraft.frontends.grpc.nghttp2.pending_error import fail_when_silent
from kvraft.frontends.grpc.nghttp2.shedding import Arrival, Rejection
from kvraft.frontends.grpc.nghttp2.stream import STREAM_BYTES, Stream
from kvraft.frontends.grpc.status import NOT_GRPC, TOO_MANY_CALLS
from kvraft.frontends.metadata import certificate_of
from kvraft.net.protocol_switch import Connect
from kvraft.net.throttled_log import ThrottledLog
from kvraft.scheduling.scheduler import Priority

SLICE_BYTES: Final = 8 << 10
"""Input is parsed in slices of this size. The size bounds the work between two checks of the time,
and the memory into which compressed headers can expand.
"""
OVER_SHARE_SLICE_BYTES: Final = 512
"""Replaces `SLICE_BYTES` for an unauthenticated client whose address exceeds its fair share,
because the scheduler gives such clients little time.
"""
BACKLOG_PARTS: Final = 1_024
"""A connection stops reading ahead when the data of this many socket reads is waiting to be parsed.
"""
REJECTED_WRITES: Final = 1_024
"""Maximum number of rejected writes that wait for the end of their request without a `Stream`. The
limit is needed because no other limit counts these calls.
"""
UNREAD_REPLY_BYTES: Final = 1 << 20
"""The node postpones the read calls of a connection while this many bytes of responses are unsent.
Large responses are counted separately, and delay only other large responses.
"""
QUIET_BYTES: Final = 16 << 10
"""grpc-go and grpcio ping after each response to size their windows. If fewer bytes than this were
exchanged since the last ping, the node delays the ping's acknowledgement until the next response,
which saves a socket write and a socket read per call.
"""
FEW_STREAMS: Final = 4
"""A streamed message is sent at once on a connection with up to this many streams. On other
connections, and on a busy node, the messages of one event loop iteration share a write.
"""
FAIR_SHARE_STREAMS: Final = 8
"""A connection with up to this many streams may use the calls that the node keeps in reserve, and
its handlers and responses do not wait behind those of busier connections.
"""
CLOSE_S: Final = 5e-5
"""Estimate of the time to stop a call of a closed connection, including the end of its task."""
ROUND_TRIP_S: Final = 0.25
"""Time that a client gets to react to a GOAWAY frame."""
RETIRE_S: Final = 5.0
"""Time that calls get to finish on a connection that has to be replaced."""
_LEAVING: Final = b"shutdown"
_PROBE: Final = b"stalled?"


class Shared(NamedTuple):
    """The state that all connections of a frontend share."""

    router: Router
    flusher: Flusher
    connections: set["Connection"]
    buffer: memoryview
    log: ThrottledLog
    http: Connect | None


class Connection(asyncio.BufferedProtocol):
    # CPython does not optimize method calls on objects with more than 30 attributes in a dict.
    __slots__ = (
        "__weakref__",
        "_arrival",
        "_backlog",
        "_blocked",
        "_buffer",
        "_caller",
        "_connected_at",
        "_connections",
        "_flusher",
        "_half_open",
        "_heard_at",
        "_http",
        "_is_answer_due",
        "_is_at_eof",
        "_is_charged",
        "_is_closed",
        "_is_established",
        "_is_flush_due",
        "_is_full",
        "_is_leaving",
        "_is_lingering",
        "_is_refusing",
        "_is_turn_due",
        "_last_stream_id",
        "_limits",
        "_log",
        "_loop",
        "_pinged_at",
        "_postponed",
        "_postponed_bytes",
        "_probed",
        "_ready",
        "_refused",
        "_rejected",
        "_rejecting",
        "_router",
        "_scheduler",
        "_shedder",
        "_streams",
        "_timers",
        "_traffic",
        "_transport",
        "_unrouted",
        "_unsent",
        "_unsent_large",
        "_unsent_replies",
        "_waiting_large",
        "budget",
        "engine",
        "has_served_http",
        "rules",
        "written",
    )

    def __init__(self, shared: Shared) -> None:
        self._router, self._flusher, self._connections, self._buffer, self._log, self._http = shared
        services, self._loop = self._router.services, self._router.loop
        self._scheduler, self._limits = self._router.scheduler, services.limits
        self.engine, self.budget = Engine(self._limits), services.buffers
        self.rules = self._router.own_rules
        self.written: list[Stream] = []
        self._streams: dict[int, Stream] = {}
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
        self._refused: set[Stream] = set()
        """The streams that were rejected to protect the node's reserve of calls. They do not count
        as open.
        """
        self._shedder = self._router.shedder
        self._rejected: dict[int, Headers] = {}
        """The responses to rejected writes, by stream ID. Each is sent when its request is
        complete, because an earlier response would also require a reset of the stream.
        """
        self._rejecting: dict[bytes | None, tuple[float, Headers]] = {}
        """By method path, the timeout and the response of the last write that the router rejected
        in the current slice of input. The router would also reject the slice's further calls of
        that method with at most that timeout, so they are rejected without being routed.
        """
        self._unrouted = 0
        """The number of writes in the current slice that were rejected without being routed."""
        self._backlog: list[tuple[bytes, Arrival]] = []
        """Input that waits to be parsed: the data of each socket read, with its arrival."""
        self._is_turn_due = self._is_answer_due = self._is_at_eof = False
        self._arrival: Arrival = (0.0, 0)
        """The arrival of the input that is being parsed."""
        self._traffic = 0
        """Bytes received and sent since the client's last ping."""
        self._connected_at = self._heard_at = self._loop.time()
        self._pinged_at: float | None = None
        self._timers: dict[Callable[[], None], asyncio.TimerHandle] = {}
        self._last_stream_id = 0
        self._is_charged = self.has_served_http = False
        self._is_flush_due = self._is_lingering = self._is_full = False
        self._is_established = self._is_leaving = self._is_refusing = self._is_closed = False

    # -- asyncio callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(0)
        address = "{}:{}".format(*transport.get_extra_info("peername") or ("", ""))
        reservation = self._router.services.strangers.reservation_of(transport)
        reservation.present(certificate := certificate_of(transport))
        self._caller = Client(address, certificate, reservation)
        self._connections.add(self)
        self.flush_soon()

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._connections.discard(self)
        self._end()
        self.budget.record(self, 0)
        while self._timers:
            self._timers.popitem()[1].cancel()

    def get_buffer(self, sizehint: int) -> memoryview:
        del sizehint
        if self._backlog:
            is_limited = not self._reads_ahead()
        else:
            is_limited = self._is_full or self._caller.reservation.is_stranger
            is_limited = is_limited or not self._scheduler.has_time()
        return self._buffer[:SLICE_BYTES] if is_limited else self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._heard_at, self._pinged_at = self._loop.time(), None
        arrival = (self._heard_at, self._shedder.writes)
        start, reservation, scheduler = 0, self._caller.reservation, self._scheduler
        while start < nbytes and not self._is_closed:
            is_over_share = reservation.is_stranger and reservation.is_over_share()
            if self._backlog or is_over_share or not scheduler.has_time():
                self._postpone(self._buffer[start:nbytes], arrival)
                return
            data = self._buffer[start : min(start + SLICE_BYTES, nbytes)]
            scheduler.run(Priority.LIGHT, self._parse, data, arrival)
            start += SLICE_BYTES
        if self._is_full and not self._is_closed:
            # Input causes output, so stop reading. Reading this much has kept pings and
            # cancellations flowing during a long download.
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        """Keep the transport open until the waiting input has been parsed."""
        self._is_at_eof = True
        return bool(self._backlog)

    def pause_writing(self) -> None:
        self._is_full = True

    def resume_writing(self) -> None:
        self._is_full = False
        self._heard_at, self._pinged_at = self._loop.time(), None
        self.budget.record(self, 0)
        self._caller.reservation.hold(0)
        if not self._backlog:
            self._transport.resume_reading()
        self.flush_soon()

    # -- Input

    def _postpone(self, data: memoryview, arrival: Arrival) -> None:
        """Queue input to be parsed later. The size of the first queued chunk decides whether the
        connection is scheduled as a light or a heavy client.
        """
        if not self._is_turn_due:
            self._wait_for_turn(is_heavy=len(data) >= SLICE_BYTES)
        self._backlog.append((bytes(data), arrival))
        self._shedder.on_queued(self, len(data))
        if self._caller.renews:
            self._shedder.expedite(self)
        if not self._reads_ahead():
            self._transport.pause_reading()

    def _reads_ahead(self) -> bool:
        """Return whether to keep reading the socket while earlier input is unparsed, so that the
        node can measure how long writes wait.
        """
        has_room = self._shedder.has_room and len(self._backlog) < BACKLOG_PARTS
        return self._caller.writes and has_room and self._is_reading_user()

    def _is_reading_user(self) -> bool:
        """Return whether the client is authenticated, if that is required, and is reading its
        responses.
        """
        return not (self._is_full or self._caller.reservation.is_stranger)

    def _wait_for_turn(self, *, is_heavy: bool) -> None:
        if self._caller.reservation.is_over_share():
            priority = Priority.STRANGER
        else:
            priority = Priority.HEAVY if is_heavy or self.is_heavy() else Priority.LIGHT
        self._is_turn_due = True
        step = self._read_light_backlog if priority is Priority.LIGHT else self._read_backlog
        self._scheduler.soon(priority, step)

    def _read_light_backlog(self) -> None:
        """Parse the queued input at the priority of light clients. If the input has grown large
        meanwhile, requeue it as heavy, so that a flood cannot delay the light clients.
        """
        if sum([len(data) for data, _ in self._backlog]) < SLICE_BYTES:
            self._read_backlog()
        else:
            self._wait_for_turn(is_heavy=True)

    def _read_backlog(self) -> None:
        self._is_turn_due = False
        while self._backlog:
            is_over_share = self._caller.reservation.is_over_share()
            self._parse_backlog(OVER_SHARE_SLICE_BYTES if is_over_share else SLICE_BYTES)
            if self._backlog and self._scheduler.should_yield():
                self._wait_for_turn(is_heavy=True)
                return

    def parse_arrived_before(self, time: float) -> bool:
        if not (self._backlog and self._is_reading_user()):
            return False
        _, (arrived_at, _) = self._backlog[0]
        if arrived_at < time:
            self._parse_backlog(SLICE_BYTES)
        return arrived_at < time

    def _parse_backlog(self, size: int) -> None:
        """Parse the first part of the backlog, or its first `size` bytes."""
        data, arrival = self._backlog.pop(0)
        if len(data) > size:
            self._backlog.insert(0, (data[size:], arrival))
        shedder, writes = self._shedder, self._shedder.writes
        self._parse(data[:size], arrival)
        shedder.on_parsed(self, min(len(data), size), shedder.writes - writes)
        may_read = self._reads_ahead() if self._backlog else not self._is_full
        if self._transport.is_closing():
            return
        if self._is_at_eof and not self._backlog:
            self._after(ROUND_TRIP_S, self._transport.close)
        elif may_read and not self._is_at_eof:
            self._transport.resume_reading()

    def _parse(self, data: bytes | memoryview, arrival: Arrival) -> None:
        self._traffic += len(data)
        self._arrival = arrival
        self.engine.receive(data, self)
        if self._rejecting:
            self._shedder.on_rejected_unrouted(self._unrouted)
            self._rejecting, self._unrouted = {}, 0
        if self._refused:
            self.send()
        is_quiet = self._is_lingering and self._traffic < QUIET_BYTES and not self._blocked
        if not is_quiet and not self._is_flush_due and self.engine.has_output():
            self.flush_soon()
        self._enforce_budget()

    def on_request(self, stream_id: int, headers: Headers, *, has_body: bool) -> None:
        if self._is_refusing:
            return
        is_call = is_grpc(fields := dict(headers))
        self._last_stream_id = stream_id
        self._shedder.requests += 1
        earlier = self._rejecting and is_call and self._rejecting.get(fields.get(b":path"))
        if earlier and timeout_of(fields) <= earlier[0] and len(self._rejected) < REJECTED_WRITES:
            self._rejected[stream_id] = earlier[1]
            self._unrouted += 1
            return
        kind = Stream if is_call or self._http is None else HttpStream
        self._streams[stream_id] = stream = kind(self, stream_id)
        if len(self._streams) > FAIR_SHARE_STREAMS and self._router.is_at_reserve():
            self._refused.add(stream)
            stream.end(TOO_MANY_CALLS)
            return
        self._router.open_streams += 1
        if is_call:
            rejection = self._router.route(stream, headers, fields, self._caller, self._arrival)
            if rejection is not None:
                self._reject(stream, fields, rejection)
        elif self._http is None:
            stream.end(NOT_GRPC)
        else:
            self.has_served_http = True
            self._router.admit_http(stream, headers, self._caller)
            protocol = cast("asyncio.Protocol", self._http())
            cast("HttpStream", stream).start(
                headers, protocol, self._transport, self._scheduler, has_body=has_body
            )

    def _reject(self, stream: Stream, fields: dict[bytes, bytes], rejection: Rejection) -> None:
        """Reject a routed write. The call keeps its `Stream` if the limits on strangers or on
        unread responses must count it.
        """
        is_counted = stream.reservation is not None or self._is_full
        if is_counted or len(self._rejected) >= REJECTED_WRITES:
            fail_when_silent(stream, rejection.status)
        else:
            self.on_stream_closed(stream.id)
            self._rejected[stream.id] = rejection.response
            self._rejecting[fields[b":path"]] = timeout_of(fields), rejection.response

    def on_data(self, stream_id: int, data: bytes) -> None:
        if (stream := self._streams.get(stream_id)) is None:
            self.engine.acknowledge(stream_id, len(data))
        else:
            stream.receive(data)

    def on_request_end(self, stream_id: int) -> None:
        if (stream := self._streams.get(stream_id)) is not None:
            stream.receive_end()
        elif (response := self._rejected.pop(stream_id, None)) is not None:
            self.engine.send_headers(stream_id, response, is_last=True)
            self.flush_soon()

    def on_stream_closed(self, stream_id: int) -> None:
        if (stream := self._streams.pop(stream_id, None)) is not None:
            if stream in self._refused:
                self._refused.remove(stream)
            else:
                self._router.open_streams -= 1
            self._ready.pop(stream, None)
            if self._postponed:
                self._postponed_bytes -= self._postponed.pop(stream, 0)
            if stream.is_large:
                self._waiting_large.pop(stream, None)
            self._half_open.discard(stream)
            stream.close()
        else:
            self._rejected.pop(stream_id, None)

    def on_settings(self) -> None:
        self._is_established = True
        self.flush_soon()

    def on_ping(self) -> None:
        if self._traffic < QUIET_BYTES and not self._is_lingering:
            self._is_lingering = True
            self._flusher.linger(self)
        else:
            self.flush_soon()
        self._traffic = 0

    def on_pong(self, data: bytes) -> None:
        if self._is_leaving and data == _LEAVING:
            self._refuse_new_streams()
        elif data == _PROBE and self.budget.used < self.budget.limit // 2:
            self._note_stalled()
        elif data == _PROBE:  # the responses of a client that is merely slow must not pile up
            self._after(STALL_S, self._note_stalled)

    def on_finished(self) -> None:
        self._end()
        self._transport.resume_reading()
        self._after(ROUND_TRIP_S, self._close_when_received)

    def on_failed(self) -> None:
        self.abort()

    def on_violation(self, stream_id: int, error: str) -> None:
        if not self._is_established or self._is_closed or self._is_refusing:
            return  # a port scan, or the end of the connection
        if not stream_id:
            text = f"closed the HTTP/2 connection from {self._caller.address}: {error}"
            self._log.warn("connection", text)
        elif stream_id in self._streams:
            self._log_reset(stream_id, error, f"{error}, because its frames violate HTTP/2")
        else:
            why = "because its headers are invalid, or the connection has too many streams"
            self._log_reset(stream_id, error, f"{error}, {why}")

    def _log_reset(self, stream_id: int, cause: str, reason: str) -> None:
        self._log.warn(
            cause, f"reset HTTP/2 stream {stream_id} from {self._caller.address}: {reason}"
        )

    # -- Output

    def respond_soon(self, stream: Stream) -> None:
        self._ready[stream] = None
        self.flush_soon()

    def is_heavy(self) -> bool:
        return len(self._streams) > FAIR_SHARE_STREAMS

    def flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._flusher.flush_soon(self, is_heavy=self.is_heavy())

    def send_promptly(self) -> None:
        is_alone = len(self._streams) <= FEW_STREAMS and not self._is_flush_due
        if is_alone and self._scheduler.has_time():
            self.send()
        else:
            self.flush_soon()

    def answer_promptly(self) -> None:
        self.send()
        is_writer = self._caller.writes and self._is_reading_user()
        if self._ready and is_writer and not self._is_answer_due:
            self._is_answer_due = True
            self._scheduler.soon(Priority.LIGHT, self._answer)

    def _answer(self) -> None:
        self._is_answer_due = False
        self.build_responses()
        self.send()

    def end_lingering(self) -> None:
        if self._is_lingering:
            self.flush_soon()

    def build_responses(self) -> None:
        ready, postponed, budget = self._ready, self._postponed, self.budget
        while (ready or postponed) and not self._is_closed:
            has_room = self._unsent_replies < UNREAD_REPLY_BYTES and not self._is_full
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
        engine = self.engine
        if self._is_closed:
            return
        if not self._is_full:
            self._is_lingering = False
            if self._half_open:
                self._send_with_resets()
            else:
                self._traffic += engine.send(self._transport.write, self)
        self._update_unsent()
        self._enforce_budget()
        if self._ready:
            self.flush_soon()
        if self._is_full or self._is_closed:
            return
        if (self._waiting_large or self._postponed) and not self._probed:
            self._probe()
        if engine.has_output() or (self._postponed and self._unsent_replies < UNREAD_REPLY_BYTES):
            self.flush_soon()

    def _update_unsent(self) -> None:
        for stream in self.written:
            if stream.id in self._streams:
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
            self.engine.ping(_PROBE)

    def _note_stalled(self) -> None:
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

    def _send_with_resets(self) -> None:
        """Send each status and the reset of its stream in one write.

        nginx reuses a connection as soon as it has a status. A reset that arrived later would
        fail the next call on that connection.
        """
        parts: list[bytes] = []
        self._traffic += self.engine.send(parts.append, self)
        if not self.engine.has_output():
            self._reset_half_open()
            self._traffic += self.engine.send(parts.append, self)
        if parts and not self._transport.is_closing():
            self._transport.write(b"".join(parts))

    def _reset_half_open(self) -> None:
        for stream in tuple(self._half_open):
            if not stream.is_blocked():
                self._half_open.discard(stream)
                self.engine.reset(stream.id, NO_ERROR)

    def reset(self, stream: Stream, reason: str) -> None:
        """Abandon a stream's response. `reason` is one of a few texts for the log."""
        self._log_reset(stream.id, reason, reason)
        self.engine.reset(stream.id, stream.rules.reset_code)
        self.flush_soon()

    def discard_output(self, stream: Stream) -> None:
        """Reset a stream. The engine frees the stream's data only when the reset is sent."""
        if self._is_full:
            self.abort()
        elif not self._is_closed:
            self.reset(stream, "the client has stalled, and the node needs the memory")
            self.engine.send(self._transport.write, self)
            self._charge()

    def _enforce_budget(self) -> None:
        if self._is_full or self._postponed or self._is_charged:
            self._charge()
        if self.budget.used > self.budget.limit:
            self.budget.enforce()

    def _charge(self) -> None:
        if not self._is_closed:
            # While the socket is full, even the streams that have ended cannot be closed.
            waiting = self._streams if self._is_full else self._postponed
            size = self._transport.get_write_buffer_size() + self._postponed_bytes
            size += STREAM_BYTES * len(waiting)
            reservation = self._caller.reservation
            reservation.hold(size)
            self.budget.resize(self, 0 if reservation.is_stranger else size)
            self._is_charged = bool(size)

    # -- Keepalive and closing

    def check(self, now: float) -> None:
        """Ping a silent client, disconnect a dead one, and end the calls past their deadline."""
        limits = self._limits
        if not self._is_established:
            if now - self._connected_at > limits.handshake_ms / 1000:
                self.abort()
        elif self._pinged_at is not None:
            if self._is_dead(1000 * (now - self._pinged_at)):
                self.abort()
        elif now - self._heard_at > limits.keepalive_ms / 1000 and not self._backlog:
            self._pinged_at = now
            self.engine.ping()
            self.flush_soon()
        streams = () if self._is_closed else self._streams.values()
        for stream in [each for each in streams if each.deadline and each.expires_at() < now]:
            stream.expire()
        self._router.review(streams, self._caller)
        if self.engine.is_running_out_of_window():
            self.retire()

    def _is_dead(self, silent_ms: float) -> bool:
        """Return whether a client that has been silent for `silent_ms` counts as dead. etcd and
        HTTP clients get more time, unless the connection has a call of kvraft's own API, which may
        be waiting for a lock.
        """
        limits = self._limits
        if silent_ms <= limits.keepalive_timeout_ms:
            return False
        has_own_call = any(it.call and it.rules is self.rules for it in self._streams.values())
        return has_own_call or not self._caller.may_pause or silent_ms > limits.etcd_pause_ms

    def leave(self) -> None:
        """Ask the client to use a new connection, and close this one when its calls have ended."""
        if not self._is_established:
            self.abort()
        elif not self._is_leaving:
            self._is_leaving = True
            self.engine.announce_shutdown()
            self.send()  # otherwise the ping would overtake the announcement
            self.engine.ping(_LEAVING)
            self.flush_soon()
            self._after(ROUND_TRIP_S, self._refuse_new_streams)

    def _refuse_new_streams(self) -> None:
        if not self._is_refusing:
            self._is_refusing = True
            self.engine.refuse_streams_after(self._last_stream_id)
            self.flush_soon()

    def retire(self) -> None:
        """Like `leave`, but close the connection after a grace period even if calls remain."""
        if not self._is_leaving:
            self._after(RETIRE_S, self.close)
            self.leave()

    def close(self) -> None:
        """Close the connection now, after telling the client which calls were never started."""
        self._refuse_new_streams()
        self.send()
        self.abort()

    def _close_when_received(self) -> None:
        """Close the socket once the client has received the last responses. After an earlier close,
        further input from the client would cause those responses to be discarded.
        """
        if self._transport.is_closing():
            return
        sock = self._transport.get_extra_info("socket")
        if self._is_full or platforms.has_unacknowledged_data(sock):
            self._after(ROUND_TRIP_S, self._close_when_received)
        else:
            self._transport.close()

    def _after(self, seconds: float, action: Callable[[], None]) -> None:
        if action in self._timers:
            self._timers[action].cancel()
        self._timers[action] = self._loop.call_later(seconds, action)

    def abort(self) -> None:
        self._end()
        self.budget.record(self, 0)
        self._transport.abort()

    evict = abort

    def _end(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._shedder.on_closed(self)
            self._backlog.clear()
            self.engine.close()
            for stream in tuple(self._blocked):
                self.on_stream_closed(stream.id)
            self.written.clear()
            if self._scheduler.has_time():
                self._scheduler.run(Priority.LIGHT, self._close_streams)
            else:
                priority = Priority.HEAVY if self.is_heavy() else Priority.LIGHT
                self._scheduler.soon(priority, self._close_streams)

    def _close_streams(self) -> None:
        """Stop the calls of a closed connection. Stopping thousands of calls takes several event
        loop iterations.
        """
        for stream_id in tuple(self._streams):
            self._scheduler.reserve(CLOSE_S)
            self.on_stream_closed(stream_id)
            if self._streams and self._scheduler.should_yield():
                self._scheduler.soon(Priority.HEAVY, self._close_streams)
                return
