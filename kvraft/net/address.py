"""A host and port, and its text form."""

import re
from ipaddress import ip_address
from typing import NamedTuple

EVERY_ADDRESS = ("0.0.0.0", "::")  # noqa: S104 - refused where it makes no sense
"""Wildcard hosts, on which a node can listen but which peers cannot dial."""


class Address(NamedTuple):
    """A host and port to listen on or to dial."""

    host: str
    port: int

    def __str__(self) -> str:
        """Return HOST:PORT, with an IPv6 host in brackets."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_named(self) -> bool:
        """Whether the host is a DNS name, whose IP address can change."""
        try:
            ip_address(self.host)
        except ValueError:
            return True
        return False


def read_address(text: str) -> Address:
    """Parse HOST:PORT, with an IPv6 host in brackets; raise ValueError if the text is invalid."""
    host, colon, port = text.strip().rpartition(":")
    if not colon or not host or not port.isascii() or not port.isdigit():
        raise ValueError(f"expected HOST:PORT, got {text!r}")
    if not 0 < int(port) < 1 << 16:
        raise ValueError(f"the port must be 1 to 65535, got {port}")
    address = Address(host.removeprefix("[").removesuffix("]"), int(port))
    host = address.host
    if re.search(r"[\s/=;,@'\"]", host) or (":" in host and address.is_named):
        raise ValueError(f"expected HOST:PORT, got {text!r}")
    try:
        host.encode("idna")  # raises the same error as a DNS lookup would
    except UnicodeError:
        raise ValueError(f"{host!r} is not a valid host name") from None
    return address
