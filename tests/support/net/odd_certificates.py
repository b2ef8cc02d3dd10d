"""Certificates that break a rule of RFC 5280, but that OpenSSL accepts."""

import ssl
from itertools import count

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import ECDSA
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key


def altered(pem, authority, old, new):
    """Replace bytes of a certificate by as many others, and sign it again with a trustme CA."""
    found = x509.load_pem_x509_certificate(pem)
    body = found.tbs_certificate_bytes.replace(old, new, 1)
    assert body != found.tbs_certificate_bytes
    key = load_pem_private_key(authority.private_key_pem.bytes(), None)
    signatures = (key.sign(body, ECDSA(SHA256())) for _ in count())
    signature = next(each for each in signatures if len(each) == len(found.signature))
    der = found.public_bytes(Encoding.DER).replace(found.tbs_certificate_bytes, body)
    return ssl.DER_cert_to_PEM_cert(der.replace(found.signature, signature)).encode()


def unreadable(pem, authority):
    """Spell out that the basic constraints are not critical, which `cryptography` rejects."""
    constraints = bytes.fromhex("551d130101")
    return altered(pem, authority, constraints + b"\xff", constraints + b"\0")


def with_negative_serial(pem, authority):
    serial = x509.load_pem_x509_certificate(pem).serial_number
    encoded = serial.to_bytes(serial.bit_length() // 8 + 1)
    return altered(pem, authority, encoded, b"\x80" + encoded[1:])
