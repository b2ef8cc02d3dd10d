"""The default gRPC server: a client listener in front of the libnghttp2 frontend."""

import asyncio
from contextlib import suppress

from kvraft.api.services import Services
from kvraft.frontends.grpc.nghttp2.connection import Connection
from kvraft.frontends.grpc.nghttp2.frontend import Nghttp2Frontend
from kvraft.net.client_listener import ClientListener
from kvraft.net.listener import BindError
from kvraft.net.protocol_switch import ALPN, Connect, ProtocolSwitch
from kvraft.net.tls import Certificates


def _serves_http(protocol: asyncio.BaseProtocol) -> bool:
    return not isinstance(protocol, Connection) or protocol.has_served_http


class Nghttp2Server:
    """Serves gRPC on HOST:PORT. After `start`, `address` has the port that was actually bound."""

    def __init__(
        self,
        services: Services,
        address: str,
        tls: Certificates | None = None,
        *,
        http: Connect | None = None,
        close_expired: bool = False,
    ) -> None:
        """`http` creates the protocol for HTTP/1.1 connections, which its owner must close.
        It also serves the HTTP requests of HTTP/2 connections.

        With `close_expired`, gRPC connections also end when their client certificate is no longer
        accepted.
        """
        self.services, self.address = services, address
        self._frontend = Nghttp2Frontend(services, http)
        handshake_s = services.limits.handshake_ms / 1000
        self._switch = ProtocolSwitch(self._frontend.connection, http, handshake_s)
        self.listener = ClientListener(
            "clients",
            self._switch.connection,
            services.gateway.scheduler,
            limit=services.limits.connections,
            handshake_s=handshake_s,
            tls=tls,
            alpn=ALPN,
            is_reviewed=lambda protocol: close_expired or _serves_http(protocol),
            connection_limit=services.strangers.listener("client", services.limits.connections),
        )
        services.capacity.add(lambda: {"client_connections": self.listener.usage()})

    async def start(self) -> None:
        """Start serving, or raise BindError. Port 0 picks a free port."""
        host, _, port = self.address.rpartition(":")
        if not port.isdecimal():
            raise BindError(f"cannot listen for clients on {self.address}: invalid port")
        if host == "0.0.0.0":  # noqa: S104 - as with grpcio, it includes IPv6 where possible
            with suppress(BindError):
                self.address = host + await self.listener.open("", int(port))
                return
        self.address = await self.listener.open(host.strip("[]"), int(port))

    async def stop(self, grace_s: float) -> None:
        """Close the streams, give open calls `grace_s` seconds to finish, and stop the server."""
        self.services.stop()
        await self.listener.close()
        self._switch.close()
        await self._frontend.stop(grace_s)
