"""The code for port checks that the synchronous and the asyncio client share.

A port check finds out whether a server responds at an endpoint, at a tenth of the cost of a gRPC
connection attempt. It connects, sends the first bytes of the protocol, and waits for any response.
Connecting alone would not be enough: the kernel accepts connections for a suspended process, and a
TCP proxy accepts them without a backend.
"""

from contextlib import suppress
from functools import lru_cache
lazy import ssl

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\x04\0\0\0\0\0"
"""The HTTP/2 connection preface, including its empty SETTINGS frame (RFC 9113, section 3.4)."""


def host_and_port(endpoint: str) -> tuple[str, int]:
    """Split a valid endpoint into its host, without brackets, and its port."""
    host, _, port = endpoint.rpartition(":")
    return host.strip("[]"), int(port)


@lru_cache(maxsize=64)
def first_bytes(host: str, *, tls: bool) -> bytes:
    """Return the first bytes that a client sends on a new connection: the HTTP/2 preface, or a
    ClientHello if `tls` is true. The TLS handshake is never continued, so the same ClientHello can
    be sent repeatedly.
    """
    if not tls:
        return _PREFACE
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    context.set_alpn_protocols(["h2"])
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=host).do_handshake()
    return sent.read()
