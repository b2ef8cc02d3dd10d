"""The TLS settings of a listener, which the CLI reads without the extra `server`."""

from dataclasses import dataclass
from enum import StrEnum


@dataclass(frozen=True, slots=True)
class TlsFiles:
    ca: str
    """Certificates of the CA that must have signed the certificates of both sides."""
    cert: str
    """This node's certificate, followed by any intermediate certificates."""
    key: str
    """The certificate's unencrypted private key."""
    crl: str | None = None
    """Revocation lists for the other side's certificates."""


class ClientAuth(StrEnum):
    """Whether a listener asks clients for a certificate."""

    REQUIRED = "required"
    OPTIONAL = "optional"
    """A certificate is verified if the client presents one."""
    NONE = "none"
