"""The input of one connection that has been read, and waits to be parsed."""

from collections.abc import Callable
from typing import Final

from kvraft.frontends.grpc.nghttp2.calls import Router
from kvraft.frontends.grpc.nghttp2.lifetime import Lifetime
from kvraft.frontends.grpc.nghttp2.output import Output
from kvraft.frontends.grpc.nghttp2.shedding import Arrival
from kvraft.scheduling.scheduler import Priority

SLICE_BYTES: Final = 8 << 10
"""Input is parsed in slices of this size. The size bounds the work between two checks of the time,
and the memory into which compressed headers can expand.
"""
OVER_SHARE_SLICE_BYTES: Final = 512
"""Replaces `SLICE_BYTES` for an unauthenticated client whose address exceeds its fair share,
because the scheduler gives such clients little time.
"""
PARTS_MAX: Final = 1_024
"""A connection stops reading ahead when the data of this many socket reads is waiting to be parsed.
"""


class UnparsedInput:
    """Queues input while the node has no time for it, and parses it in a class of clients."""

    def __init__(
        self,
        parse: Callable[[bytes, Arrival], None],
        output: Output,
        lifetime: Lifetime,
        router: Router,
    ) -> None:
        self._parse: Callable[[bytes, Arrival], None] | None = parse
        """None once the connection has ended, so that no reference cycle remains."""
        self._output, self._lifetime = output, lifetime
        self._transport, self._caller = output.transport, output.caller
        self._scheduler, self._shedder = router.scheduler, router.shedder
        self._heavy_steps = router.heavy_steps
        self.parts: list[tuple[bytes, Arrival]] = []
        """The data of each socket read, with its arrival."""
        self._is_scheduled = self.is_at_eof = False

    def add(self, data: memoryview, arrival: Arrival) -> None:
        """Queue input to be parsed later. The size of the first queued chunk decides whether the
        connection is scheduled as a light or a heavy client.
        """
        if not self._is_scheduled:
            self._schedule_parsing(is_heavy=len(data) >= SLICE_BYTES)
        self.parts.append((bytes(data), arrival))
        self._shedder.on_queued(self, len(data))
        if self._caller.renews:
            self._shedder.expedite(self)
        if not self.reads_ahead():
            self._transport.pause_reading()

    def reads_ahead(self) -> bool:
        """Return whether to keep reading the socket while earlier input is unparsed, so that the
        node can measure how long writes wait.
        """
        has_room = self._shedder.has_room and len(self.parts) < PARTS_MAX
        return self._caller.writes and has_room and self._output.is_reading_user()

    def _schedule_parsing(self, *, is_heavy: bool) -> None:
        self._is_scheduled = True
        if self._caller.reservation.is_over_share():
            self._scheduler.soon(Priority.STRANGER, self._parse_all)
        elif is_heavy or self._output.is_heavy():
            self._heavy_steps.soon(self._output.account, self._parse_all)
        else:
            self._scheduler.soon(Priority.LIGHT, self._parse_if_light)

    def _parse_if_light(self) -> None:
        """Parse the queued input at the priority of light clients. If the input has grown large
        meanwhile, requeue it as heavy, so that a flood cannot delay the light clients.
        """
        if sum([len(data) for data, _ in self.parts]) < SLICE_BYTES:
            self._parse_all()
        else:
            self._schedule_parsing(is_heavy=True)

    def _parse_all(self) -> None:
        self._is_scheduled = False
        while self.parts:
            is_over_share = self._caller.reservation.is_over_share()
            self._parse_first(OVER_SHARE_SLICE_BYTES if is_over_share else SLICE_BYTES)
            if self.parts and self._scheduler.should_yield():
                self._schedule_parsing(is_heavy=True)
                return

    def parse_arrived_before(self, time: float) -> bool:
        if not (self.parts and self._output.is_reading_user()):
            return False
        _, (arrived_at, _) = self.parts[0]
        if arrived_at < time:
            self._parse_first(SLICE_BYTES)
        return arrived_at < time

    def _parse_first(self, size: int) -> None:
        """Parse the first part of the input, or its first `size` bytes."""
        data, arrival = self.parts.pop(0)
        if len(data) > size:
            self.parts.insert(0, (data[size:], arrival))
        assert self._parse is not None, "a closed connection has no input"
        self._parse(data[:size], arrival)
        self._shedder.on_parsed(self, min(len(data), size))
        may_read = self.reads_ahead() if self.parts else not self._output.is_full
        if self._transport.is_closing():
            return
        if self.is_at_eof and not self.parts:
            self._lifetime.on_input_ended()
        elif may_read and not self.is_at_eof:
            self._transport.resume_reading()

    def answer_promptly(self) -> None:
        self._output.answer_promptly()

    def close(self) -> None:
        self._shedder.on_closed(self)
        self.parts.clear()
        self._parse = None
