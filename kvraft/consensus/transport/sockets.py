"""Opens and tunes the sockets of peer connections, and describes their errors."""

import asyncio
import contextlib
import os
import socket
import ssl
import sys

from kvraft.consensus.settings import Flow, Timing
from kvraft.consensus.transport.hello import SAME_ON_ALL, TLS_RECORDS
from kvraft.net.address import Address
from kvraft.net.listener import open_sockets

_KEEPALIVES = 3  # number of unanswered TCP keepalives after which a connection closes
_UNNAMED = {"TCP_NOTSENT_LOWAT": 25, "TCP_RTO_MIN_US": 45} if sys.platform == "linux" else {}
"""Socket options for which Python's `socket` module has no constant."""
_SEGMENT_BYTES = 1_220
"""Maximum TCP segment size on peer connections. It fits into 1,280 bytes, the minimum MTU of IPv6.
Some networks, such as tunnels, silently drop larger packets, which would make a connection hang as
soon as it carries a large value.
"""


class PeerListenError(Exception):
    """The peer listener cannot be opened; the message names the address and the cause."""


_OUT_OF_DATE = {
    9: "the peer's certificate is not valid yet: compare the clocks of both machines",
    10: "the peer's certificate has expired, or its CA has: renew it on the peer",
}
"""The causes for OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""
_NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
"""The OpenSSL errors (before and since 3.2) that mean that the peer does not use TLS."""


def cause(error: OSError) -> str:
    """Describe a connection error, omitting the address that asyncio includes in its messages."""
    if isinstance(error, ssl.SSLError) and error.reason in _NOT_TLS:
        return f"the peer does not use TLS, and this node does; {SAME_ON_ALL}"
    # asyncio raises this bare error when the peer closes during a TLS handshake.
    if type(error) is ConnectionResetError and not error.args:
        return (
            f"the peer closed the TLS handshake, and probably does not use TLS; {SAME_ON_ALL}, or "
            "check whether the peer's revocation list names this node's certificate"
        )
    if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _OUT_OF_DATE:
        return _OUT_OF_DATE[error.verify_code]
    if isinstance(error, ssl.SSLError) and error.reason == "SSLV3_ALERT_CERTIFICATE_EXPIRED":
        return "this node's peer certificate has expired, or its CA has: renew it"
    if isinstance(error, ssl.SSLError) or not error.errno:
        return str(error) or type(error).__name__  # a failed handshake may have no text
    return os.strerror(error.errno) if error.errno > 0 else str(error.strerror)


def tune(transport: asyncio.BaseTransport, timing: Timing, flow: Flow) -> None:
    """Set the socket options of a peer connection, skipping options that the system lacks."""
    sock = transport.get_extra_info("socket")
    tcp = socket.IPPROTO_TCP
    keepalive_s = max(1, timing.keepalive_ms // 1_000)
    options = (
        (tcp, "TCP_NODELAY", 1),
        (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
        (tcp, "TCP_KEEPIDLE", keepalive_s),
        (tcp, "TCP_KEEPINTVL", keepalive_s),
        (tcp, "TCP_KEEPCNT", _KEEPALIVES),
        (tcp, "TCP_USER_TIMEOUT", timing.unacknowledged_ms),
        (tcp, "TCP_RTO_MIN_US", timing.resend_ms * 1_000),
        # Keep the kernel's send buffer small, because heartbeats must wait behind its contents.
        (tcp, "TCP_NOTSENT_LOWAT", 2 * flow.piece_bytes),
    )
    for level, name, value in options:
        option = getattr(socket, name, _UNNAMED.get(name))
        if option is not None:
            # An old kernel may not know the option, or the socket may be closed.
            with contextlib.suppress(OSError):
                sock.setsockopt(level, option, value)


async def uses_tls(sock: socket.socket) -> bool:
    """Wait for a connection's first byte, and return whether that byte starts a TLS record."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(sock, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(sock)
    return sock.recv(1, socket.MSG_PEEK) in TLS_RECORDS


async def listen(address: Address) -> list[socket.socket]:
    """Listen on every IP address that `address` resolves to; raise PeerListenError on failure."""
    try:
        return await open_sockets(*address, segment_bytes=_SEGMENT_BYTES)
    except OSError as error:
        text = f"cannot listen for peers on {address}: {cause(error)}"
        raise PeerListenError(text) from error
