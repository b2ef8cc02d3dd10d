"""Serves gRPC and HTTP/1.1 on one port: the first bytes of a connection select its protocol.

With TLS, ALPN tells a client which protocol to speak. The first bytes still decide, because some
clients speak HTTP/2 whatever the result of ALPN.
"""

import asyncio
import re
from collections.abc import Callable
from typing import Final, cast

from kvraft.net.tls_transport import LINGER_S, deliver

ALPN: Final = ("h2", "http/1.1")
"""The protocols in order of preference. Proxies offer both, and gRPC needs h2."""
HTTP2_START: Final = b"PRI "
"""The start of the HTTP/2 preface. The method PRI is reserved, so no HTTP/1.1 request has it."""
HTTP1_START: Final = re.compile(rb"[A-Za-z\r\n][ -~\r\n]*")
"""The start of an HTTP/1.1 request: a method, or an empty line before it."""
HTTP_DISABLED: Final = (
    b"This port serves only gRPC, because HTTP is not enabled on this node. To enable HTTP, start "
    b"the node with --http-listen (http_listen in the settings file).\n"
)

Connect = Callable[[], asyncio.BaseProtocol]


def is_http1(start: bytes) -> bool:
    """Return whether the first bytes of a connection begin an HTTP/1.1 request."""
    return start != HTTP2_START and HTTP1_START.fullmatch(start) is not None


class ProtocolSwitch:
    """Creates the protocols of the client port."""

    def __init__(self, grpc: Connect, http: Connect | None, limit_s: float) -> None:
        """`http` is None if HTTP is not enabled. `limit_s` is the deadline for the first bytes."""
        self._grpc = grpc
        self._http = http or _HttpDisabled
        self._limit_s = limit_s
        self._undecided: set[_Undecided] = set()

    def connection(self) -> asyncio.BaseProtocol:
        """Create the protocol of a new connection."""
        return _Undecided(self._choose, self._undecided, self._limit_s)

    def close(self) -> None:
        """Close the connections that have no protocol yet."""
        for connection in list(self._undecided):
            connection.retire()

    def _choose(self, start: bytes) -> asyncio.BaseProtocol:
        """Choose HTTP/1.1 or gRPC from the first bytes. Unrecognised input goes to gRPC.

        A port without HTTP treats such input the same way.
        """
        return self._http() if is_http1(start) else self._grpc()


class _Undecided(asyncio.BufferedProtocol):
    """Reads only as many bytes as the choice needs, and passes them on to the chosen protocol."""

    def __init__(
        self,
        choose: Callable[[bytes], asyncio.BaseProtocol],
        others: set[_Undecided],
        limit_s: float,
    ) -> None:
        self._choose = choose
        self._others = others
        self._limit_s = limit_s
        self._start = memoryview(bytearray(len(HTTP2_START)))
        self._count = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._timer = asyncio.get_running_loop().call_later(self._limit_s, self.retire)
        self._others.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._leave()

    def get_buffer(self, sizehint: int) -> memoryview:
        del sizehint
        return self._start[self._count :]

    def buffer_updated(self, nbytes: int) -> None:
        self._count += nbytes
        if self._count < len(self._start):
            return
        self._leave()
        protocol = self._choose(bytes(self._start))
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if not self._transport.is_closing():
            deliver(protocol, self._start)

    def retire(self) -> None:
        self._transport.abort()

    def _leave(self) -> None:
        self._timer.cancel()
        self._others.discard(self)


class _HttpDisabled(asyncio.Protocol):
    """Answers any HTTP request with an error, and discards the input until the client leaves."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.write(
            b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n"
            b"Content-Length: %d\r\nConnection: close\r\n\r\n%s"
            % (len(HTTP_DISABLED), HTTP_DISABLED)
        )
        self._timer = asyncio.get_running_loop().call_later(LINGER_S, self.retire)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._timer.cancel()

    def retire(self) -> None:
        self._transport.close()
