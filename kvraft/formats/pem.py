"""Normalises PEM files so that gRPC can read them, for both nodes and clients.

gRPC stops parsing at the first unrecognised line and ignores the certificates after it, and an
empty file aborts the process. Real files contain byte-order marks, UTF-16, or two delimiters on one
line after concatenation. Every PEM file therefore passes through this module first.
"""

import os
import re
import ssl
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager

from kvraft.formats.text_file import text_in

_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)
_BEGIN = "-----BEGIN "
_LEFTOVER = re.compile("-----END |\x06")  # DER's tag for an identifier, which every list contains
_MAY_BE_KEY = (
    # Matches a PEM header, or base64 in both letter cases, and all text after it. The base64 is
    # either 40 characters with a digit, or a PEM line of 64 with 16 letters of each case.
    r"(?s)-----BEGIN .*|(?=[a-z0-9+/=]{0,39}[A-Z])(?=[A-Z0-9+/=]{0,39}[a-z])"
    r"(?:(?=[A-Za-z+/=]{0,39}[0-9])[A-Za-z0-9+/=]{40}"
    r"|(?=(?:[a-z0-9+/]{0,48}[A-Z]){16})(?=(?:[A-Z0-9+/]{0,48}[a-z]){16})[A-Za-z0-9+/]{64}).*"
)


class PemError(ValueError):
    """A PEM file is unusable. The message gives the reason, but not the file name."""


def certificates(data: bytes) -> bytes:
    """Return a file's certificates as clean PEM. Raises PemError if there are none."""
    return _tidy(data, "CERTIFICATE", "certificate")


def private_key(data: bytes) -> bytes:
    return _tidy(data, "PRIVATE KEY", "private key")


def revocation_lists(data: bytes) -> bytes:
    """Return a file's lists as clean PEM. Raises PemError if a list would be overlooked.

    A skipped list would admit revoked certificates. The parts of a concatenated file may differ in
    their encoding, and UTF-16 without its zero bytes is ASCII.
    """
    data = data.replace(b"\0", b"").lstrip(b"\xfe\xff")
    found = _tidy(data, "CRL", "revocation list")
    if _LEFTOVER.search(_BLOCK.sub("", text_in(data))):
        raise PemError(
            "it has DER data or the end of a block outside its PEM blocks; save all lists in one "
            "format"
        )
    return found


def decoded(data: bytes) -> Iterator[bytes]:
    """Yield the DER data of each block of normalised PEM. Raises ValueError if it is malformed."""
    return (b64decode(match[2]) for match in _BLOCK.finditer(data.decode()))


def authorities(data: bytes) -> bytes:
    """Return a file's CA certificates, after checking that OpenSSL can load them."""
    found = certificates(data)
    each = [match for match in _BLOCK.finditer(found.decode()) if match[1] != _TRUSTED]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for number, certificate in enumerate(each, 1):
        try:
            context.load_verify_locations(cadata=certificate[0])
        except ssl.SSLError as error:
            raise PemError(f"certificate {number} of {len(each)} is not usable: {error}") from error
    return found


def without_keys(text: str) -> str:
    """Redact anything that looks like a private key from a message before it is logged."""
    return re.sub(_MAY_BE_KEY, "(not shown, as it may be a private key)", text)


def trust(context: ssl.SSLContext, ca: bytes) -> None:
    """Make an SSL context trust the given CA certificates, which must be normalised PEM."""
    with _as_file(ca) as path:
        context.load_verify_locations(path)


def load_pair(context: ssl.SSLContext, cert: bytes, key: bytes) -> None:
    """Load a certificate and key into an SSL context. Raises PemError if they do not match."""
    with _as_file(cert + key) as path:
        try:
            # A password prompt would hang a process that has no terminal.
            context.load_cert_chain(path, password=_no_password)
        except (ssl.SSLError, ValueError) as error:
            raise PemError(str(error)) from error


_TRUSTED = "TRUSTED CERTIFICATE"
"""The label of OpenSSL's own certificate format, which OpenSSL loads only from a file."""


def _tidy(data: bytes, kind: str, name: str) -> bytes:
    text = text_in(data)
    blocks = [(match[1], match[2]) for match in _BLOCK.finditer(text)]
    if not text.strip("\0 \t\r\n\ufeff"):
        raise PemError("the file is empty (it may still be being written)")
    if text.count(_BEGIN) > len(blocks):
        raise PemError("a PEM block is incomplete (the file may still be being written)")
    found = [_block(label, body) for label, body in blocks if label.endswith(kind)]
    if not found:
        raise PemError(f"the file contains no {name} in PEM format")
    return "".join(found).encode()


def _block(label: str, body: str) -> str:
    lines = [line.strip() for line in body.strip().splitlines()]
    return "\n".join((f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""))


def _no_password() -> str:
    raise ValueError("the key is encrypted; use an unencrypted key")


@contextmanager
def _as_file(data: bytes) -> Iterator[str]:
    """Expose secret data to OpenSSL as a file path, in memory if the platform allows it."""
    if hasattr(os, "memfd_create") and os.path.exists("/proc/self/fd"):  # noqa: PTH110 - no Path
        with os.fdopen(os.memfd_create("pem"), "wb") as memory:
            memory.write(data)
            memory.flush()
            yield f"/proc/self/fd/{memory.fileno()}"
        return
    from tempfile import TemporaryDirectory  # noqa: PLC0415 - slow, and Linux never needs it

    with TemporaryDirectory(prefix="kvraft-") as directory:
        path = os.path.join(directory, "pair.pem")  # noqa: PTH118 - no Path
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
        yield path
