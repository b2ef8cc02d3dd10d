"""The default gRPC server: a client listener in front of the libnghttp2 frontend."""

from kvraft.api.services import Services
from kvraft.frontends.grpc.nghttp2.frontend import Nghttp2Frontend
from kvraft.net.client_listener import ClientListener
from kvraft.net.listener import BindError
from kvraft.net.tls import Certificates


class Nghttp2Server:
    """Serves gRPC on HOST:PORT. After `start`, `address` has the port that was actually bound."""

    def __init__(self, services: Services, address: str, tls: Certificates | None = None) -> None:
        self.services, self.address = services, address
        self._frontend = Nghttp2Frontend(services)
        self._listener = ClientListener(
            "clients",
            self._frontend.connection,
            limit=services.limits.connections,
            handshake_s=services.limits.handshake_ms / 1000,
            tls=tls,
            alpn=("h2",),
        )

    async def start(self) -> None:
        """Start serving, or raise BindError. Port 0 picks a free port."""
        host, _, port = self.address.rpartition(":")
        if not port.isdecimal():
            raise BindError(f"cannot listen for clients on {self.address}: invalid port")
        self.address = await self._listener.open(host.strip("[]"), int(port))

    async def stop(self, grace_s: float) -> None:
        """Close the streams, give open calls `grace_s` seconds to finish, and stop the server."""
        self.services.stop()
        await self._listener.close()
        await self._frontend.stop(grace_s)
