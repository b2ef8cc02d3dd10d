"""The fields of certificates that warnings, revocation lists and comparisons of CAs need.

Only OpenSSL decides whether a certificate is trusted. It accepts some encodings that `cryptography`
rejects, and such a certificate lacks only its expiry warning.
"""

import ssl
import warnings
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import PublicKeyAlgorithmOID

from kvraft.formats.pem import decoded

# Debian's CA bundle has serial numbers of zero, and host names make common names too long.
TOLERATED: Final = "Parsed a serial number which wasn't positive|Attribute's length must be"
warnings.filterwarnings("ignore", TOLERATED, module=r"kvraft\.(net|cli\.deploy)\.")

UNREADABLE: Final = (
    ValueError,
    TypeError,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
"""The errors with which `cryptography` rejects a certificate or a revocation list."""
_KEY_TYPES: Final[Mapping[object, str]] = {
    PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5: "RSA",
    PublicKeyAlgorithmOID.ED25519: "Ed25519",
    "secp224r1": "P-224",
    "secp256r1": "P-256",
    "secp384r1": "P-384",
    "secp521r1": "P-521",
}
FOR_GRPC: Final = ("RSA", "P-256", "P-384")
"""Key types that gRPC supports for a certificate. With other types, TLS handshakes fail."""
AUTHORITIES_FOR_GRPC: Final = (*FOR_GRPC, "P-224", "P-521", "Ed25519")
"""CA key types whose signatures gRPC can verify (tested with gRPC 1.85 and 1.86)."""
MONTH: Final = timedelta(days=30)
CA_NOTICE: Final = timedelta(days=180)
"""Replacing a CA takes longer than renewing a certificate, because it involves every client."""


def parsed(encoded: bytes) -> x509.Certificate | None:
    """Return a DER certificate, or None if `cryptography` cannot read all its fields."""
    with suppress(*UNREADABLE):
        found = x509.load_der_x509_certificate(encoded)
        _ = found.issuer, found.subject, found.extensions, found.not_valid_before_utc
        return found
    return None


def extension[T: x509.ExtensionType](extensions: x509.Extensions, kind: type[T]) -> T | None:
    return next((each.value for each in extensions if isinstance(each.value, kind)), None)


def public_key(certificate: x509.Certificate) -> CertificatePublicKeyTypes | None:
    with suppress(ValueError, UnsupportedAlgorithm):
        return certificate.public_key()
    return None


# -- Expiry and key type


class Certificate(NamedTuple):
    begin: datetime
    end: datetime
    key: str
    """The key type, or "another type" if it is not recognised."""
    issuer: str = ""
    subject: str = ""
    is_ca: bool = False

    def is_due(self, now: datetime) -> bool:
        """Return whether less than 1/3 of the lifetime, and less than the notice period, remain."""
        return now > self.end - min(CA_NOTICE if self.is_ca else MONTH, (self.end - self.begin) / 3)


def certificates_in(pem: bytes) -> list[Certificate | None]:
    """Return the certificates of a PEM file, with None in place of each unreadable one."""
    return [*map(summary_of, decoded(pem))]


def summary_of(encoded: bytes) -> Certificate | None:
    if (found := parsed(encoded)) is None:
        return None
    key, constraints = public_key(found), extension(found.extensions, x509.BasicConstraints)
    kind = (
        key.curve.name
        if isinstance(key, EllipticCurvePublicKey)
        else found.public_key_algorithm_oid
    )
    return Certificate(
        found.not_valid_before_utc,
        found.not_valid_after_utc,
        _KEY_TYPES.get(kind, "another type"),
        _name(each.value for each in found.issuer),
        _name(each.value for each in found.subject),
        is_ca=constraints is not None and constraints.ca,
    )


def in_force(
    authorities: Sequence[Certificate | None], own: Certificate | None
) -> list[Certificate]:
    """Return the CA certificates whose expiry should cause a warning.

    Expired CAs are normally left out, because they may remain in the file after being replaced. An
    expired CA is included if it issued the node's certificate (`own`) and no valid CA has the same
    subject. If all CAs have expired, all are included.
    """
    now, known = datetime.now(UTC), [*filter(None, authorities)]
    valid = [each for each in known if each.end > now]
    if not valid and all(authorities):
        return known
    if own is None or own.issuer in {each.subject for each in valid}:
        return valid
    return [each for each in known if each in valid or each.subject == own.issuer]


# -- Identity


class Entity(NamedTuple):
    """An issuer or a subject."""

    name: str
    """The name's values without their types, case and order, which tools such as cfssl change."""
    key_id: bytes | None = None

    def matches(self, other: Entity) -> bool:
        return self.name == other.name and len({self.key_id, other.key_id} - {None}) < 2


class CertificateId(NamedTuple):
    serial: int
    issuer: Entity
    subject: Entity
    parsed: x509.Certificate | None = None


def issuer_of(signed: x509.Certificate | x509.CertificateRevocationList) -> Entity:
    key = extension(signed.extensions, x509.AuthorityKeyIdentifier)
    return Entity(_name(each.value for each in signed.issuer), key.key_identifier if key else None)


def certificate_id(encoded: bytes) -> CertificateId | None:
    """Identify a DER certificate. The result is None only for an unreadable one that is no CA.

    OpenSSL describes an unreadable CA, because a list must be able to revoke every trusted CA.
    """
    if found := parsed(encoded):
        key = extension(found.extensions, x509.SubjectKeyIdentifier)
        subject = Entity(_name(each.value for each in found.subject), key.digest if key else None)
        return CertificateId(found.serial_number, issuer_of(found), subject, found)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with suppress(ssl.SSLError):
        context.load_verify_locations(cadata=encoded)
    return next(map(described, context.get_ca_certs()), None)


def described(fields: Mapping[str, Any]) -> CertificateId:
    """Identify a certificate by OpenSSL's description, as `getpeercert` returns it."""
    issuer, subject = (
        Entity(_name(value for group in fields[role] for _, value in group))
        for role in ("issuer", "subject")
    )
    return CertificateId(int(fields["serialNumber"], 16), issuer, subject)


def is_covered(certificates: Iterable[CertificateId], cas: Sequence[CertificateId]) -> bool:
    """Return whether one of the CAs has issued one of the certificates, or has the same key."""
    return any(_has_same_key(it, ca) or _has_issued(ca, it) for it in certificates for ca in cas)


def with_issuers(
    certificates: Iterable[CertificateId], known: Sequence[CertificateId]
) -> list[CertificateId]:
    """Return the certificates, followed by their direct and indirect issuers among `known`."""
    found = [*certificates]
    for each in found:  # the list grows
        found += [ca for ca in known if ca not in found and _has_issued(ca, each)]
    return found


def _has_same_key(one: CertificateId, other: CertificateId) -> bool:
    if one.parsed and other.parsed and (key := public_key(one.parsed)):
        return key == public_key(other.parsed)
    return one.subject.matches(other.subject)


def _has_issued(ca: CertificateId, certificate: CertificateId) -> bool:
    """If the signature cannot be checked, the names decide."""
    if ca.parsed and certificate.parsed:
        try:
            with suppress(ValueError, TypeError, UnsupportedAlgorithm):
                certificate.parsed.verify_directly_issued_by(ca.parsed)
                return True
        except InvalidSignature:
            return False
    return certificate.issuer.matches(ca.subject)


def _name(values: Iterable[str | bytes]) -> str:
    texts = (each for each in values if isinstance(each, str))
    return "\n".join(sorted(" ".join(each.casefold().split()) for each in texts))
