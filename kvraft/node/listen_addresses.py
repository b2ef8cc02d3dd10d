"""Resolves the addresses of a node's listeners, and tells loopback addresses from the others."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import ip_address

from kvraft.config.server import ServerConfig
from kvraft.net.address import EVERY_ADDRESS, Address
from kvraft.net.listener import BindError


def without_ipv6(address: Address) -> Address:
    """Replace localhost or [::] by its IPv4 address if the machine has no IPv6; keep other hosts.

    Containers have no IPv6 by default, but their /etc/hosts maps localhost to both addresses.
    """
    every_4, every_6 = EVERY_ADDRESS
    if hosts := {"localhost": ("::1", "127.0.0.1"), every_6: (every_6, every_4)}.get(address.host):
        try:
            with socket.socket(socket.AF_INET6) as probe:
                probe.bind((hosts[0], 0))
        except OSError:
            return Address(hosts[1], address.port)
    return address


def require_free(address: Address, use: str = "clients") -> int:
    """Check that `address` can be bound, and return the number of IP addresses it resolves to.

    Raises BindError with the operating system's reason, which grpcio's own error omits.
    """
    with _listening(address, use):
        found = socket.getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        for family, kind, protocol, _, where in found:
            with socket.socket(family, kind, protocol) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(where)
    return len(found)


def is_loopback_by_name(host: str, address: str) -> bool:
    """Return whether a host name other than "localhost" resolves to a loopback address."""
    return host not in ("localhost", address) and ip_address(address).is_loopback


def serves_only_here(config: ServerConfig) -> bool:
    """Return whether the node accepts only local clients although its peers are on other hosts."""
    if config.advertise != str(config.listen):
        return False
    others = [*config.peers.values(), *(config.join or ())]
    if all(each.host == "localhost" or _is_loopback(each.host) for each in others):
        return False
    found = socket.getaddrinfo(*config.listen, type=socket.SOCK_STREAM)
    return all(_is_loopback(str(where[0])) for *_, where in found)


def is_exposed(address: Address, use: str) -> bool:
    """Return whether other hosts may be able to reach a listener, or raise BindError."""
    with _listening(address, use):
        found = socket.getaddrinfo(*without_ipv6(address), type=socket.SOCK_STREAM)
    return not all(_is_loopback(str(where[0])) for *_, where in found)


@contextmanager
def _listening(address: Address, use: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise BindError(f"cannot listen for {use} on {address}: {error.strerror}") from error


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False
