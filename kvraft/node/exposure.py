"""Refuses to start a node whose listeners would serve anybody on the network.

The rules depend only on the settings, never on the replicated access mode, because a restore or an
empty disk can turn a closed store into an open one. The metrics listener needs no protection: it
serves no keys and no user names.
"""

from typing import Final

from kvraft.config.server import ServerConfig
from kvraft.net.tls import has_clients_ca, read_files, shares_authority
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
    the TLS files are unreadable.
    """
    faults = [] if config.insecure else [*filter(None, [_client_fault(config)])]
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
        fault = "has no TLS, so set --peer-tls-ca, --peer-tls-cert and --peer-tls-key on every node"
    elif config.peer_tls_optional:
        fault = "also accepts connections without TLS, so remove --peer-tls-optional"
    elif (
        config.client_tls
        and has_clients_ca(config.client_tls, config.client_tls_auth)
        and shares_authority(read_files(config.peer_tls), read_files(config.client_tls))
    ):
        fault = "accepts clients' certificates, so give --peer-tls-ca a root CA of its own"
    else:
        return None
    is_open = is_exposed(config.peer_listen, "peers")
    return f"the peer port {config.peer_listen} {fault}" if is_open else None


def _client_fault(config: ServerConfig) -> str | None:
    if config.client_tls is None:
        fault = "no TLS, so set --client-tls-ca, --client-tls-cert and --client-tls-key"
    elif config.client_tls_auth is ClientAuth.REQUIRED or config.require_access_control:
        return None
    else:
        fault = (
            "no protection while access control is off, so set --client-tls-auth required, or "
            "--require-access-control (the node then serves no clients until `kvraft access on`)"
        )
    listeners = (("client", "clients", config.listen), ("HTTP", "HTTP", config.http_listen))
    ports = [f"the {name} port {at}" for name, use, at in listeners if at and is_exposed(at, use)]
    return f"{' and '.join(ports)} {'have' if ports[1:] else 'has'} {fault}" if ports else None
