"""Detects quickly that no node is listening, and advises the user."""

import os
import re
import socket
import threading
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path

from kvraft_client._config.endpoint_list import addresses_in

PROBE_TIMEOUT_S = 0.3
"""Time limit for probing the endpoints. A host refuses a connection within one round trip."""
_PLAIN = re.compile(r"([\w.-]+|\[[\w:.%]+\]):(?P<port>[0-9]{1,5})", re.ASCII)
_OWN = re.compile(r"localhost|127\.[0-9.]+|\[::1\]")
ENDPOINTS_VARIABLE = "KVRAFT_ENDPOINTS"
DEFAULT_ENDPOINTS = "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399"
"""The client addresses of the local cluster that `make up` and `kvraft cluster start` create."""
SYSTEM = Path("/")
SETTINGS = "etc/kvraft.toml"
"""Path of a node's configuration file in a standard installation, relative to `/`."""


class _Absence(Enum):
    UNKNOWN_HOST = auto()
    REFUSED = auto()


class NoEndpointReachable(Exception):  # noqa: N818
    """No endpoint can be reached, so nothing was sent."""

    outcome = "NOT_APPLIED"


def advice(endpoints: str) -> str:
    """Return advice for the case that nothing listens at the endpoints.

    Do not suggest `kvraft cluster start` on a machine that has a node. That command would create an
    empty store, which would then serve all commands that use the default endpoints.
    """
    if ",".join(addresses_in(endpoints)) != DEFAULT_ENDPOINTS:
        return "the nodes are down or still starting"
    if _has_node():
        return "to reach this machine's node, give its address with --endpoints"
    return "to start a cluster on this machine: kvraft cluster start"


def is_operated() -> bool:
    """Return whether a real cluster is configured, by a node config file or remote endpoints."""
    addresses = addresses_in(os.environ.get(ENDPOINTS_VARIABLE, ""))
    hosts = [each.rpartition(":")[0] for each in addresses]
    return not all(map(_OWN.fullmatch, hosts)) or (SYSTEM / SETTINGS).exists()


def _has_node() -> bool:
    """Return whether a node is running or configured on this machine."""
    for process in (SYSTEM / "proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):  # the process has exited
            words = process.read_bytes().split(b"\0")
            if b"serve" in words and any(b"kvraft" in word for word in words):
                return True
    return (SYSTEM / SETTINGS).exists()


def absence_of(endpoints: str) -> str | None:
    """Return an error message if every endpoint refuses connections or has an unknown host name."""
    found: list[_Absence | None] = []
    addresses = addresses_in(endpoints)
    if not addresses or not all(map(_is_plain, addresses)):
        return None  # the client library will report the invalid endpoints

    def probe_each() -> None:
        for address in addresses:
            found.append(_absence_at(address))
            if found[-1] is None:
                return

    # Probe in a daemon thread, because a DNS lookup has no timeout.
    probe = threading.Thread(target=probe_each, daemon=True)
    probe.start()
    probe.join(PROBE_TIMEOUT_S)
    if len(found) < len(addresses) or None in found:
        return None
    if set(found) == {_Absence.UNKNOWN_HOST}:
        return f"unknown host: {endpoints}"
    return f"nothing listens at {endpoints}; {advice(endpoints)}"


def _is_plain(address: str) -> bool:
    named = _PLAIN.fullmatch(address)
    return named is not None and 0 < int(named["port"]) < 1 << 16


def _absence_at(address: str) -> _Absence | None:
    """Return why the address is certainly unreachable, or None if it is up or merely slow."""
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), PROBE_TIMEOUT_S).close()
    except ConnectionRefusedError:
        return _Absence.REFUSED
    except socket.gaierror as error:
        return _Absence.UNKNOWN_HOST if error.errno == socket.EAI_NONAME else None
    except OSError, UnicodeError:  # the client library will report a malformed host name
        return None
    return None
