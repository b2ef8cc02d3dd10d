"""One client connection: passes its socket's input to the engine, and opens and closes its streams.

`UnparsedInput` holds the input that has to wait, `Output` sends, and `Lifetime` pings and closes.
"""

import asyncio
from typing import Final, NamedTuple, cast

from kvraft.frontends.grpc.nghttp2.calls import Client, Router, is_grpc, timeout_of
from kvraft.frontends.grpc.nghttp2.engine import Headers
from kvraft.frontends.grpc.nghttp2.flushing import Flusher
from kvraft.frontends.grpc.nghttp2.http_stream import HttpStream
from kvraft.frontends.grpc.nghttp2.lifetime import Lifetime
from kvraft.frontends.grpc.nghttp2.output import FAIR_SHARE_STREAMS, Output
from kvraft.frontends.grpc.nghttp2.pending_error import fail_when_silent
from kvraft.frontends.grpc.nghttp2.shedding import Arrival, Rejection
from kvraft.frontends.grpc.nghttp2.stream import Stream
from kvraft.frontends.grpc.nghttp2.unparsed_input import SLICE_BYTES, UnparsedInput
from kvraft.frontends.grpc.status import NOT_GRPC, TOO_MANY_CALLS
from kvraft.frontends.metadata import certificate_of
from kvraft.net.protocol_switch import Connect
from kvraft.net.throttled_log import ThrottledLog
from kvraft.scheduling.scheduler import Priority

REJECTED_WRITES: Final = 1_024
"""Maximum number of rejected writes that wait for the end of their request without a `Stream`. The
limit is needed because no other limit counts these calls.
"""
SIMILAR_TIMEOUT: Final = 1.01
"""A rejection also applies to calls whose timeout is longer by at most this factor. gRPC sends the
remaining time, so calls with the same timeout differ by microseconds.
"""


class Shared(NamedTuple):
    """The state that all connections of a frontend share."""

    router: Router
    flusher: Flusher
    connections: set[Connection]
    buffer: memoryview
    log: ThrottledLog
    http: Connect | None


class Connection(asyncio.BufferedProtocol):
    def __init__(self, shared: Shared) -> None:
        self._router, self._flusher, self._connections, self._buffer, self._log, self._http = shared
        self._loop, self._scheduler = self._router.loop, self._router.scheduler
        self._refused: set[Stream] = set()
        """The streams that were rejected to protect the node's reserve of calls. They do not count
        as open.
        """
        self._shedder, self._policy = self._router.shedder, self._router.shedder.policy
        self._rejected: dict[int, Headers] = {}
        """The responses to rejected writes, by stream ID. Each is sent when its request is
        complete, because an earlier response would also require a reset of the stream.
        """
        self._rejecting: dict[bytes | None, tuple[float, Rejection]] = {}
        """By method path, the timeout and the error of the last write that the router rejected
        in the current slice of input. The router would also reject the slice's further calls of
        that method with at most that timeout, so they are rejected without being routed.
        """
        self._unrouted: list[str] = []
        """The causes of those rejections in the current slice."""
        self._arrival: Arrival = (0.0, 0)
        """The arrival of the input that is being parsed."""
        self.has_served_http = False

    # -- asyncio callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        router, self._transport = self._router, cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(0)
        address = "{}:{}".format(*transport.get_extra_info("peername") or ("", ""))
        reservation = router.services.strangers.reservation_of(transport)
        reservation.present(certificate := certificate_of(transport))
        self._caller = Client(address, certificate, reservation)
        self._output = output = Output(
            self, self._transport, self._caller, router=router, flusher=self._flusher, log=self._log
        )
        self.engine, self._streams = output.engine, output.streams
        self._lifetime = Lifetime(output, router.services.limits)
        self._unparsed = UnparsedInput(self._parse, output, self._lifetime, router)
        self.on_ping, self.on_pong = output.on_ping, self._lifetime.on_pong
        self._connections.add(self)
        output.flush_soon()

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._connections.discard(self)
        self.end()
        self._output.budget.record(self._output, 0)
        self._lifetime.on_lost()

    def get_buffer(self, _sizehint: int, /) -> memoryview:
        if self._unparsed.parts:
            return self._buffer if self._unparsed.reads_ahead() else self._buffer[:SLICE_BYTES]
        if self._output.is_full or self._caller.reservation.is_stranger:
            return self._buffer[:SLICE_BYTES]
        return self._buffer if self._scheduler.has_time() else self._buffer[:SLICE_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        output, scheduler, reservation = self._output, self._scheduler, self._caller.reservation
        self._lifetime.contact_at = now = self._loop.time()
        self._lifetime.pinged_at = None
        arrival, data = (now, self._policy.writes), self._buffer[:nbytes]
        while data and not output.is_closed:
            if (
                self._unparsed.parts
                or (reservation.is_stranger and reservation.is_over_share())
                or not scheduler.has_time()
            ):
                self._unparsed.add(data, arrival)
                return
            scheduler.run(Priority.LIGHT, self._parse, data[:SLICE_BYTES], arrival)
            data = data[SLICE_BYTES:]
        if output.is_full and not output.is_closed:
            # Input causes output, so stop reading. Reading this much has kept pings and
            # cancellations flowing during a long download.
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        """Keep the transport open until the waiting input has been parsed."""
        self._unparsed.is_at_eof = True
        return bool(self._unparsed.parts)

    def pause_writing(self) -> None:
        self._output.is_full = True

    def resume_writing(self) -> None:
        self._lifetime.contact_at, self._lifetime.pinged_at = self._loop.time(), None
        self._output.on_drained()
        if not self._unparsed.parts:
            self._transport.resume_reading()

    # -- The events of the engine

    def _parse(self, data: bytes | memoryview, arrival: Arrival) -> None:
        self._arrival = arrival
        output = self._output
        output.traffic += len(data)
        self.engine.receive(data, self)
        if self._rejecting:
            self._shedder.on_rejected_unrouted(self._unrouted)
            self._rejecting, self._unrouted = {}, []
        if self._refused:
            output.send()
        output.on_parsed()

    def on_request(self, stream_id: int, headers: Headers, *, has_body: bool) -> None:
        if (lifetime := self._lifetime).is_refusing:
            return
        is_call = is_grpc(fields := dict(headers))
        lifetime.last_stream_id = stream_id
        earlier = self._rejecting and is_call and self._rejecting.get(fields.get(b":path"))
        if earlier and timeout_of(fields) <= earlier[0] and len(self._rejected) < REJECTED_WRITES:
            self._rejected[stream_id] = earlier[1].response
            self._unrouted.append(earlier[1].cause)
            return
        kind = Stream if is_call or self._http is None else HttpStream
        self._streams[stream_id] = stream = kind(self._output, stream_id)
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
        is_counted = stream.reservation is not None or self._output.is_full
        if is_counted or len(self._rejected) >= REJECTED_WRITES:
            fail_when_silent(stream, rejection.status)
        else:
            self.on_stream_closed(stream.id)
            self._rejected[stream.id] = rejection.response
            self._rejecting[fields[b":path"]] = timeout_of(fields) * SIMILAR_TIMEOUT, rejection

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
            self._output.flush_soon()

    def on_stream_closed(self, stream_id: int) -> None:
        if (stream := self._streams.pop(stream_id, None)) is None:
            self._rejected.pop(stream_id, None)
            return
        if stream in self._refused:
            self._refused.remove(stream)
        else:
            self._router.open_streams -= 1
        self._output.close_stream(stream)

    def on_settings(self) -> None:
        self._lifetime.is_established = True
        self._output.end_lingering()
        self._output.flush_soon()

    def on_finished(self) -> None:
        self.end()
        if self._unparsed.is_at_eof:  # the transport reads no more, so it would not notice a reset
            self._lifetime.on_input_ended()
        else:
            self._lifetime.on_finished()

    def on_failed(self) -> None:
        self._output.abort()

    def on_violation(self, stream_id: int, error: str) -> None:
        lifetime, output = self._lifetime, self._output
        if not lifetime.is_established or output.is_closed or lifetime.is_refusing:
            return  # a port scan, or the end of the connection
        if not stream_id:
            text = f"closed the HTTP/2 connection from {self._caller.address}: {error}"
            self._log.warn("connection", text)
        elif stream_id in self._streams:
            output.log_reset(stream_id, error, f"{error}, because its frames violate HTTP/2")
        else:
            why = "because its headers are invalid, or the connection has too many streams"
            output.log_reset(stream_id, error, f"{error}, {why}")

    # -- Checks and closing

    def check(self, now: float) -> None:
        """Ping a silent client, disconnect a dead one, and end the calls past their deadline."""
        self._lifetime.check(now, has_input=bool(self._unparsed.parts))
        streams = () if self._output.is_closed else self._streams.values()
        for stream in [each for each in streams if each.deadline and each.expires_at() < now]:
            stream.expire_soon()
        self._router.review(streams, self._caller)
        if self.engine.is_running_out_of_window():
            self._lifetime.retire()

    def leave(self) -> None:
        self._lifetime.leave()

    def retire(self) -> None:
        self._lifetime.retire()

    def close(self) -> None:
        self._lifetime.close()

    def end(self) -> None:
        if not self._output.is_closed:
            self._unparsed.close()
            self._output.close()
            if self._scheduler.has_time():
                self._scheduler.run(Priority.LIGHT, self._close_streams)
            else:
                priority = Priority.HEAVY if self._output.is_heavy() else Priority.LIGHT
                self._scheduler.soon(priority, self._close_streams)

    def _close_streams(self) -> None:
        """Stop the calls of a closed connection. Stopping thousands of calls takes several event
        loop iterations.
        """
        for stream_id in tuple(self._streams):
            self.on_stream_closed(stream_id)
            if self._streams and self._scheduler.should_yield():
                self._scheduler.soon(Priority.HEAVY, self._close_streams)
                return
