"""Decides whether the synchronous client's pipeline uses its own socket or a stream of grpcio."""

import os
import re
import select
import socket
import sys
from collections.abc import Callable
from functools import partial
from importlib.util import find_spec
lazy import ssl

from kvraft_client._config.connection import SLOW_LINK_OPTIONS, ClientConfig

_PLAIN_ADDRESS = re.compile(
    r"(?!(dns|ipv[46]|unix|unix-abstract|vsock|xds|.*\.localhost\.?):)"
    r"([\w.-]+|\[[0-9a-f:.]+\]):[0-9]+",
    re.ASCII | re.IGNORECASE,
)
"""An address that means the same to gRPC and to the system's resolver."""
_GRPC_VARIABLES = ("GRPC_ADDRESS_HTTP_PROXY", "GRPC_SSL_CIPHER_SUITES")
"""The environment variables that change how gRPC connects, despite the client's channel options."""


def reason_for_grpcio(address: str, config: ClientConfig) -> str | None:
    """Return why the pipeline to an address must use grpcio, or None if it gets its own socket."""
    tls = None if config.tls is None else config.tls.last_good
    rules: dict[str, Callable[[], object]] = {
        "the store is in memory": lambda: config.memory,
        "the program opens the channels (network=)": lambda: config.network is not None,
        "the client makes too few calls to gain from a socket": lambda: config.is_short_lived,
        "only gRPC resolves this kind of address": lambda: not _PLAIN_ADDRESS.fullmatch(address),
        "a second handshake would take long on this slow link": lambda: (
            config.channel_options is SLOW_LINK_OPTIONS
        ),
        **{f"{name} is set": partial(os.environ.get, name) for name in _GRPC_VARIABLES},
        "gevent is loaded": lambda: "gevent.monkey" in sys.modules,
        "a library has replaced Python's sockets": lambda: _is_replaced(socket.socket, "socket"),
        "a library has replaced Python's TLS": lambda: tls and _is_replaced(ssl.SSLContext, "ssl"),
        "only gRPC knows its default CAs": lambda: tls and tls.ca is None,
        "a trusted certificate is no ordinary CA": lambda: tls and not tls.has_ordinary_cas,
        "this platform has no poll()": lambda: not hasattr(select, "poll"),
        "ngh2 is not installed": lambda: not find_spec("ngh2"),
    }
    return next((reason for reason, applies in rules.items() if applies()), None)


def _is_replaced(kind: object, module: str) -> bool:
    return not isinstance(kind, type) or kind.__module__ != module
