"""Issues certificate revocation lists."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key


def crl(authority, *revoked, age_days=0, encoding=Encoding.PEM, issuer=None, extension=None):
    """Return a list of a trustme CA that lasts a day. `revoked` are paths of certificates."""
    issued = datetime.now(UTC) - timedelta(days=age_days)
    issuer = issuer or name_of(authority)
    builder = x509.CertificateRevocationListBuilder(issuer, issued, issued + timedelta(days=1))
    for path in revoked:
        serial = x509.load_pem_x509_certificate(Path(path).read_bytes()).serial_number
        entry = x509.RevokedCertificateBuilder(serial, issued)
        entry = entry.add_extension(x509.CRLReason(x509.ReasonFlags.key_compromise), critical=False)
        builder = builder.add_revoked_certificate(entry.build())
    if extension is not None:
        builder = builder.add_extension(extension, critical=True)
    key = load_pem_private_key(authority.private_key_pem.bytes(), None)
    return builder.sign(key, SHA256()).public_bytes(encoding)


def name_of(authority):
    return x509.load_pem_x509_certificate(authority.cert_pem.bytes()).subject
