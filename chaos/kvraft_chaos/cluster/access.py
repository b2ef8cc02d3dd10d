"""Creates clients with the credentials and the cluster name that a cluster requires."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import grpc
import grpc.aio

from kvraft_chaos.cluster.http_channel import HttpNodes
from kvraft_chaos.cluster.responders import Responders
from kvraft_client import AsyncClient, Client
from kvraft_client._config.connection import configure
from kvraft_client._config.credential import VARIABLES

Credentials = grpc.ChannelCredentials | None
Options = Sequence[tuple[str, Any]]


@dataclass(frozen=True, slots=True)
class Access:
    """A factory for the clients and gRPC channels of one cluster."""

    given: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """Keyword arguments for `Client`: `ca`, `cert`, `key`, `cluster` and the credential. The
    environment's credential is used only if `token` is None.
    """
    hosts: Mapping[str, str] = field(default_factory=dict)
    """Maps each proxy's address to the host name of the node behind it, for TLS verification."""
    http: bool = False
    """Whether asyncio clients connect to the nodes' HTTP listeners instead of using gRPC."""
    responders: Responders | None = None
    """Tracks the node that last responded to an asyncio client."""

    def client(self, endpoints: str | Sequence[str], **more: Any) -> Client:
        """Create a blocking client."""
        # With a network function, the client's pipeline would not use its own socket.
        network = self._dials(grpc) if self.hosts and self._has_tls else None
        return Client(endpoints, network=network, **self._arguments, **more)

    def async_client(self, endpoints: str | Sequence[str], **more: Any) -> AsyncClient:
        """Create an asyncio client."""
        network = self._watched(self._async_dials())
        if self.http:  # HTTP has no sessions, so retries are deduplicated by idempotency key
            return AsyncClient(endpoints, network=network, sessions=False, token="", **more)
        return AsyncClient(endpoints, network=network, **self._arguments, **more)

    def channel(self, address: str, options: Options) -> grpc.Channel:
        """Open a channel to one node."""
        channel: grpc.Channel = self._dials(grpc)(address, self._credentials(address), options)
        return channel

    @asynccontextmanager
    async def async_channel(self, address: str, options: Options) -> AsyncIterator[Any]:
        """Yield an asyncio channel to one node, and close the channel afterwards."""
        channel = self._async_dials()(address, self._credentials(address), options)
        try:
            yield channel
        finally:
            await channel.close()

    def logged_in(self, endpoints: Sequence[str]) -> Access:
        """Log in, and return a client factory that uses the resulting token as its credential.

        Unlike a password, a token can also be sent on a plain gRPC channel to one node.
        """
        with self.client(endpoints) as client:
            token = client.access.token() or ""
        kept = {name: value for name, value in self.given.items() if name not in VARIABLES}
        return replace(self, given={**kept, "token": token})

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        """The gRPC metadata that authenticates a plain channel's calls with the token, if any."""
        token = self.given.get("token")
        return (("authorization", f"Bearer {token}"),) if token else ()

    @property
    def _arguments(self) -> dict[str, Any]:
        return {"token": "", **self.given}

    @property
    def _has_tls(self) -> bool:
        return any(self.given.get(name) is not None for name in ("ca", "cert", "key"))

    def _credentials(self, address: str) -> Credentials:
        tls: dict[str, Any] = {name: self.given.get(name) for name in ("ca", "cert", "key")}
        return configure(address, **tls).credentials

    def _watched(self, dial: Callable[..., Any]) -> Callable[..., Any]:
        return dial if self.responders is None else self.responders.watched(dial)

    def _async_dials(self) -> Callable[[str, Any, Options], Any]:
        return HttpNodes() if self.http else self._dials(grpc.aio)

    def _dials(self, module: Any) -> Callable[[str, Any, Options], Any]:
        """Return a function that opens gRPC channels with `module`, which is `grpc` or
        `grpc.aio`.
        """

        def dial(address: str, credentials: Credentials, options: Options) -> Any:
            if credentials is None:
                return module.insecure_channel(address, options)
            if address in self.hosts:
                options = (*options, ("grpc.ssl_target_name_override", self.hosts[address]))
            return module.secure_channel(address, credentials, options)

        return dial


PLAIN = Access()
"""The client factory for a cluster that requires no TLS, credential or cluster name."""
