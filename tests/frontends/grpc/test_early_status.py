"""A call that the libnghttp2 frontend ends while the client is still sending its request."""

import asyncio
from unittest.mock import Mock

import pytest

from kvraft.api.services import Services
from kvraft.frontends.grpc.nghttp2.frontend import Nghttp2Frontend
from kvraft.net.tls_transport import deliver

HEADERS, RST_STREAM, SETTINGS, END_HEADERS = 1, 3, 4, 4
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
UNKNOWN_METHOD = b"\x83\x86\x84\x01\x01a\x0f\x10\x10application/grpc"
"""The headers of a gRPC call of the path `/`, in HPACK."""


def frame(kind: int, flags: int, stream_id: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream_id.to_bytes(4) + payload


@pytest.mark.asyncio
async def test_the_status_and_the_reset_share_one_write(node, limits) -> None:
    """nginx reuses a connection after the status. A later reset would fail the next call."""
    writes = asyncio.Queue()
    transport = Mock(asyncio.Transport, write=writes.put_nowait)
    transport.get_extra_info.side_effect = {"peername": ("127.0.0.1", 1)}.get
    transport.is_closing.return_value = False
    frontend = Nghttp2Frontend(Services(node, limits=limits))
    connection = frontend.connection()
    connection.connection_made(transport)
    request = frame(HEADERS, END_HEADERS, 1, UNKNOWN_METHOD)
    deliver(connection, memoryview(PREFACE + frame(SETTINGS, 0, 0, b"") + request))

    reset = frame(RST_STREAM, 0, 1, bytes(4))
    async with asyncio.timeout(30):
        while not (written := await writes.get()).endswith(reset):
            pass
    connection.connection_lost(None)
    await frontend.stop(0)

    assert written != reset
