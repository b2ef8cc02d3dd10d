"""Opens the sockets of a connection's pipelines, and checks that they reach the right cluster."""

import random
import select  # Windows has no `poll`, so `stream_choice` selects grpcio there.
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

import grpc

from kvraft.v1 import cluster_pb2
from kvraft_client._backends.socket_link import NEXT_ADDRESS_S, Link, dial
from kvraft_client._config.connection import CONNECT_MS, MESSAGE_MAX_BYTES
from kvraft_client._config.metadata import Metadata
from kvraft_client._config.port_check import host_and_port
from kvraft_client._config.tls_files import TlsFiles, TlsVersion
from kvraft_client._policy.links import SLOW_CONNECT_S
from kvraft_client._policy.silence import STATUS_DUE_S
from kvraft_client._process.clocks import boot_time
from kvraft_client._wire.http2 import Http2Pipeline
from kvraft_client._wire.pipeline import CallFailed
lazy from kvraft_client._backends.socket_tls import TlsSession

HANDSHAKE_PROBES = 5
"""A handshake that lasts as long as this many probes has probably reached a frozen node."""


class SocketRoute:
    """How the sockets of one connection reach their endpoint."""

    def __init__(
        self, address: str, tls: TlsFiles | None, metadata: Metadata, *, is_redial: bool
    ) -> None:
        """`is_redial` says that the client is looking for another node at the endpoint."""
        self._address, self._files, self._metadata = address, tls, metadata
        self._is_redial = is_redial
        self._limit_s = CONNECT_MS / 1_000

    def dial(self, cluster_id: int, probe_s: float, is_cancelled: Callable[[], bool]) -> Link:
        """Connect after a probe that took `probe_s` seconds. Raises OSError or CallFailed.

        Each later socket is a redial. It tries the addresses in random order, to pass an unfit
        node. Every socket must reach the cluster of the latest probe, because a balancer may route
        new connections to a restored cluster, where the client's session ID is another client's.
        """
        is_redial, self._is_redial = self._is_redial, True
        files = None if self._files is None else self._files.reread()
        host, port = host_and_port(self._address)
        # A name in bytes needs no codec, which Python would import on first use.
        found = socket.getaddrinfo(host.encode(), port, type=socket.SOCK_STREAM)
        targets = [partial(self._new_link, files, family, target) for family, *_, target in found]
        if is_redial:
            random.shuffle(targets)
        repeat_s = max(NEXT_ADDRESS_S, HANDSHAKE_PROBES * probe_s)
        try:
            link = dial(targets, self._limit_s, is_cancelled, repeat_s=repeat_s)
        except TimeoutError:  # The link or the node may only be slow.
            self._limit_s = min(2 * self._limit_s, SLOW_CONNECT_S)
            raise
        self._limit_s = CONNECT_MS / 1_000
        try:
            if cluster_id and _cluster_of(link, is_cancelled) not in (0, cluster_id):
                text = "a new connection to the endpoint has reached a different cluster"
                raise CallFailed(grpc.StatusCode.UNAVAILABLE, text)  # noqa: TRY301 - closes the link
        except BaseException:
            link.close()
            raise
        return link

    def _new_link(self, files: TlsVersion | None, family: int, target: Any) -> Link:
        tls = None if files is None else TlsSession(files, host_and_port(self._address)[0])
        http2 = Http2Pipeline(self._address, self._metadata, MESSAGE_MAX_BYTES, tls=bool(tls))
        return Link(family, target, tls, http2)


def _cluster_of(link: Link, is_cancelled: Callable[[], bool]) -> int:
    """Return the cluster ID of a new link's node, or 0 if it refuses the status request."""
    answers: list[Any] = []
    asked: list[int] = []
    poller, begun_at, due_s = select.poll(), boot_time(), 0.0  # type: ignore[attr-defined, unused-ignore]
    while not answers:
        if (waited_s := boot_time() - begun_at) > SLOW_CONNECT_S or is_cancelled():
            raise CallFailed(grpc.StatusCode.UNAVAILABLE, "a new connection got no response")
        if waited_s >= due_s:  # A proxy may have sent the earlier requests to a frozen node.
            asked.append(link.http2.ask_status(cluster_pb2.StatusRequest(), answers.append))
            due_s = 2 * waited_s + STATUS_DUE_S
        link.flush()
        poller.register(link.descriptor, select.POLLIN | select.POLLOUT * bool(link.unsent))  # type: ignore[attr-defined, unused-ignore]
        poller.poll(1_000 * STATUS_DUE_S)
        link.receive()
    for each in asked:
        link.http2.cancel(each)
    return 0 if isinstance(answers[0], CallFailed) else int(answers[0].header.cluster_id)
