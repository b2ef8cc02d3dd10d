"""gRPC metadata, for the frontends that serve gRPC clients: credentials, cluster name, errors."""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from kvraft.api.common.context import ABSENT, FENCE_KEY, Credential, RequestContext
from kvraft.api.common.errors import CallError, Status, invalid, status_of
from kvraft.api.execution.methods import Method
from kvraft.api.services import Services

Metadata = Sequence[tuple[str, str | bytes]]
CLUSTER_KEY: Final = "kvraft-cluster"
"""The gRPC metadata key for the cluster name that the client expects. A node that has checked the
name echoes it in the initial metadata of each stream, for which clients before 2.0 wait.
"""
DETAILS_KEY: Final = "grpc-status-details-bin"
TOKEN_KEYS: Final = ("authorization", "token")
"""The metadata keys that carry a bearer token. etcd's clients use the second."""
_BEARER: Final = "bearer "


def token_credential(texts: Iterable[str]) -> Credential | None:
    """Return the credential in the values of `TOKEN_KEYS`, or None if all of them are empty.

    If the values contain different tokens, the result is a credential that is never valid, because
    it is unclear which token the client meant.
    """
    tokens: dict[str, None] = {}
    for text in texts:
        if token := (text[7:] if text[:7].lower() == _BEARER else text).strip():
            tokens[token] = None
    return Credential.of_token(", ".join(tokens).encode(errors="replace")) if tokens else None


def certificate_of(transport: asyncio.BaseTransport) -> Credential:
    """Return the URIs, DNS names and common name of a connection's verified client certificate."""
    session = transport.get_extra_info("ssl_object")
    if session is None or not (certificate := session.getpeercert()):
        return ABSENT
    others = certificate.get("subjectAltName", ())
    names = [name for wanted in ("URI", "DNS") for kind, name in others if kind == wanted]
    subject = (pair for part in certificate.get("subject", ()) for pair in part)
    common = [name for kind, name in subject if kind == "commonName"]
    return Credential.of_certificate(names, common)


def context_of(  # noqa: PLR0917 - the parts of a call
    services: Services,
    method: Method,
    caller: str,
    metadata: Iterable[Sequence[object]],
    timeout: float | None,
    certificate: Credential = ABSENT,
) -> RequestContext:
    """Create a call's request context. Raise CallError if the call names a different cluster.

    A token takes precedence over the connection's `certificate`, even if the token is wrong.
    """
    cluster, declared, tokens = None, [], []
    for key, value in metadata:
        if key in TOKEN_KEYS:
            tokens.append(str(value))
        elif not method.checks_cluster:
            continue
        elif key == CLUSTER_KEY and value != cluster:  # join conflicting names, so the check fails
            cluster = str(value) if cluster is None else f"{cluster}, {value}"
        elif key in method.metadata_keys or key == FENCE_KEY:
            declared.append((str(key), str(value)))
    try:
        if declared and FENCE_KEY not in method.metadata_keys and FENCE_KEY in dict(declared):
            raise invalid(
                f"{FENCE_KEY}: only for the etcd API; set `fences` in the request instead"
            )
        credential = (token_credential(tokens) if tokens else None) or certificate
        return services.gateway.context(caller, cluster, timeout, declared, credential, method.name)
    except CallError as error:
        services.traffic.refused(error)
        raise


def status_for(services: Services, method: Method, error: CallError) -> Status:
    """Return the gRPC status and the trailing metadata of a failed call."""
    status = method.translate(error)
    if not status.has_details:
        return status
    details = status_of(error, services.gateway.endpoints(), status)
    return status._replace(trailer=((DETAILS_KEY, details.SerializeToString()),))
