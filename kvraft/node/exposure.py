"""Refuses to start a node whose listeners would serve anybody on the network.

The rules depend only on the settings, never on the replicated access mode, because a restore or an
empty disk can turn a closed store into an open one. The metrics listener needs no protection: it
serves no keys and no user names.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kvraft.config import ServerConfig
from kvraft.net.tls import Certificates
from kvraft.net.tls_settings import ClientAuth
from kvraft.node.listen_addresses import is_exposed

_ACCEPT: Final = (
    "if you trust every process that can reach this node, or TLS ends at a proxy, set "
    "KVRAFT_INSECURE=true in the node's environment instead (or insecure = true in its file, which "
    "release 1.0.0 cannot read)"
)
_NO_EXCEPTION: Final = (
    "with --require-access-control, --insecure does not allow an unprotected peer port"
)


class UnprotectedError(Exception):
    """A listener beyond loopback lacks protection. The message names the remedies."""


def require_protection(config: ServerConfig) -> None:
    """Raise UnprotectedError if the settings do not permit the node's listeners.

    Raises BindError if the host name of an unprotected listener does not resolve, and TlsError if
    the TLS files are unusable.
    """
    faults = [] if config.insecure else [*_client_faults(config)]
    remedy = _ACCEPT
    if (config.require_access_control or not config.insecure) and (fault := peer_fault(config)):
        faults.append(fault)
        remedy = _NO_EXCEPTION if config.require_access_control else _ACCEPT
    if faults:
        raise UnprotectedError(
            f"this node would be unprotected on the network: {'; '.join(faults)}; {remedy}"
        )


def peer_fault(config: ServerConfig) -> str | None:
    """Return why other hosts can use the peer port without a node's certificate, or None."""
    if config.peer_listen is None:
        return None
    if config.peer_tls is None:
        fault = "has no TLS, so set --peer-tls-ca, --peer-tls-cert and --peer-tls-key"
    elif config.peer_tls_optional:
        fault = "also accepts connections without TLS, so remove --peer-tls-optional"
    elif _shares_authority(config):
        fault = "accepts clients' certificates, so give --peer-tls-ca a CA of its own"
    else:
        return None
    is_open = is_exposed(config.peer_listen, "peers")
    return f"the peer port {config.peer_listen} {fault}" if is_open else None


def _client_faults(config: ServerConfig) -> Iterator[str]:
    if config.client_tls is None:
        fault = "has no TLS, so set --client-tls-ca, --client-tls-cert and --client-tls-key"
    elif config.client_tls_auth is ClientAuth.REQUIRED or config.require_access_control:
        return
    else:
        fault = (
            "requires no credential while access control is off, so set --require-access-control "
            "or --client-tls-auth required"
        )
    if is_exposed(config.listen, "clients"):
        yield f"the client port {config.listen} {fault}"
    if config.http_listen is not None and is_exposed(config.http_listen, "HTTP"):
        yield f"the HTTP port {config.http_listen} {fault}"


def _shares_authority(config: ServerConfig) -> bool:
    if config.peer_tls is None or config.client_tls is None:
        return False
    # A revocation list can take seconds to load, and does not change the trusted CAs.
    peer, client = (
        Certificates(replace(files, crl=None)) for files in (config.peer_tls, config.client_tls)
    )
    return peer.shares_authority(client)
