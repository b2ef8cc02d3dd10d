"""A minimal X.509 parser, because Python's `ssl` reveals expiry dates only of CA certificates.

Per RFC 5280, 4.1, a Certificate begins with tbsCertificate, whose fields are the version, serial
number, signature algorithm, issuer, validity, subject and public key, in that order.
"""

import ssl
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from kvraft.formats.der import BOOLEAN, content, elements, extensions, time_of

_VERSION, _EXTENSIONS = 0xA0, 0xA3
_ISSUER, _VALIDITY, _SUBJECT, _KEY = 2, 3, 4, 5
"""Field positions in tbsCertificate, not counting the optional version."""
_BEGIN, _END = "-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"
_EC = bytes.fromhex("2a8648ce3d0201")
_BASIC_CONSTRAINTS = bytes.fromhex("551d13")
_TYPES = {
    bytes.fromhex("2a864886f70d010101"): "RSA",
    bytes.fromhex("2b81040021"): "P-224",
    bytes.fromhex("2a8648ce3d030107"): "P-256",
    bytes.fromhex("2b81040022"): "P-384",
    bytes.fromhex("2b81040023"): "P-521",
    bytes.fromhex("2b6570"): "Ed25519",
}
"""Key type names, by the object identifier of the algorithm or elliptic curve."""
FOR_GRPC = ("RSA", "P-256", "P-384")
"""Key types that gRPC supports for a certificate. With other types, TLS handshakes fail."""
AUTHORITIES_FOR_GRPC = (*FOR_GRPC, "P-224", "P-521", "Ed25519")
"""CA key types whose signatures gRPC can verify (tested with gRPC 1.85 and 1.86)."""


MONTH = timedelta(days=30)
CA_NOTICE = timedelta(days=180)
"""Replacing a CA takes longer than renewing a certificate, because it involves every client."""


class Certificate(NamedTuple):
    """The parsed fields of a certificate. Issuer and subject stay DER-encoded."""

    begin: datetime
    end: datetime
    key: str
    """The key type, or "another type" if it is not recognised."""
    issuer: bytes = b""
    subject: bytes = b""
    is_ca: bool = False

    def is_due(self, now: datetime) -> bool:
        """Return whether less than 1/3 of the lifetime, and less than the notice period, remain."""
        return now > self.end - min(CA_NOTICE if self.is_ca else MONTH, (self.end - self.begin) / 3)


def certificates_in(pem: bytes) -> Iterator[Certificate]:
    """Yield the certificates in a PEM file. Raises ValueError if a certificate is malformed."""
    for block in pem.decode("ascii").split(_BEGIN)[1:]:
        yield _read(ssl.PEM_cert_to_DER_cert(_BEGIN + block.partition(_END)[0] + _END))


def in_force(authorities: Sequence[Certificate], own: Certificate) -> Sequence[Certificate]:
    """Return the CA certificates whose expiry should cause a warning.

    Expired CAs are normally left out, because they may remain in the file after being replaced. An
    expired CA is included if it issued the node's certificate (`own`) and no valid CA has the same
    subject. If all CAs have expired, all are included.
    """
    now = datetime.now(UTC)
    valid = [each for each in authorities if each.end > now]
    if not valid or own.issuer in {each.subject for each in valid}:
        return valid or authorities
    return [each for each in authorities if each in valid or each.subject == own.issuer]


def _read(data: bytes) -> Certificate:
    (certificate,) = elements(data)
    fields = [each for each in elements(next(elements(certificate[1]))[1]) if each[0] != _VERSION]
    begin, end = (time_of(*each) for each in elements(fields[_VALIDITY][1]))
    (_, algorithm), *_ = elements(fields[_KEY][1])
    name, *parameters = [value for _, value in elements(algorithm)]
    if name == _EC and parameters:
        name = parameters[0]
    names = fields[_ISSUER][1], fields[_SUBJECT][1]
    return Certificate(begin, end, _TYPES.get(name, "another type"), *names, is_ca=_is_ca(fields))


def _is_ca(fields: Sequence[tuple[int, bytes]]) -> bool:
    """Return whether the basic constraints mark a certificate as a CA (RFC 5280, 4.2.1.9)."""
    for name, _, value in extensions(content(dict(fields).get(_EXTENSIONS, b""))):
        if name == _BASIC_CONSTRAINTS:
            return any(dict(elements(content(value))).get(BOOLEAN, b""))
    return False
