"""Converts PEM files to what gRPC can read, for nodes and clients.

gRPC stops at the first line that it does not know, and trusts only what came before it. Editors
write byte-order marks, some write UTF-16, and files joined without a last newline have two marks in
one line. An empty file ends the whole process. So every file is read here first.
"""

import os
import re
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from tempfile import TemporaryDirectory

_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)
_BEGIN = "-----BEGIN "
_MAY_BE_KEY = re.compile(
    # A file's content; or 40 characters of base64 with all three kinds, as each of its lines has.
    r"-----BEGIN .*|(?=[a-z0-9+/=]{0,39}[A-Z])(?=[A-Z0-9+/=]{0,39}[a-z])(?=[A-Za-z+/=]{0,39}[0-9])"
    r"[A-Za-z0-9+/=]{40}.*",
    re.DOTALL,
)


class PemError(ValueError):
    """A PEM file that cannot be used; the text says why, but does not name the file."""


def certificates(data: bytes) -> bytes:
    """Return the certificates of a file without other text; PemError if there are none."""
    return _tidy(data, "CERTIFICATE", "certificate")


def private_key(data: bytes) -> bytes:
    """Return the file's private key."""
    return _tidy(data, "PRIVATE KEY", "private key")


def authorities(data: bytes) -> bytes:
    """Return the certificates of trusted authorities, each one checked."""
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
    """Return a message without what may be a private key, as logs keep it."""
    return _MAY_BE_KEY.sub("(not shown, as it may be a private key)", text)


def trust(context: ssl.SSLContext, ca: bytes) -> None:
    """Make a context trust the result of `authorities`."""
    with _as_file(ca) as path:
        context.load_verify_locations(path)


def load_pair(context: ssl.SSLContext, cert: bytes, key: bytes) -> None:
    """Set a context's own certificate and key; PemError if they do not belong together."""
    with _as_file(cert + key) as path:
        try:
            # A prompt for a password would hang a program without a terminal.
            context.load_cert_chain(path, password=_no_password)
        except (ssl.SSLError, ValueError) as error:
            raise PemError(str(error)) from error


_TRUSTED = "TRUSTED CERTIFICATE"
"""OpenSSL's own type of certificate, which it only reads from a file."""


def _tidy(data: bytes, kind: str, name: str) -> bytes:
    text = _text(data)
    blocks = [(match[1], match[2]) for match in _BLOCK.finditer(text)]
    if not text.strip("\0 \t\r\n\xef\xbb\xbf"):
        raise PemError("it is empty: is it just being written?")
    if text.count(_BEGIN) > len(blocks):
        raise PemError("it breaks off in the middle: is it just being written?")
    found = [_block(label, body) for label, body in blocks if label.endswith(kind)]
    if not found:
        raise PemError(f"it has no {name} in PEM")
    return "".join(found).encode()


def _text(data: bytes) -> str:
    if data.startswith((b"\xff\xfe", b"\xfe\xff")):
        return data.decode("utf-16", errors="replace")
    return data.decode("latin-1")  # a UTF-8 mark becomes three characters outside any block


def _block(label: str, body: str) -> str:
    lines = [line.strip() for line in body.strip().splitlines()]
    return "\n".join((f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""))


def _no_password() -> str:
    raise ValueError("the key is encrypted; give an unencrypted one")


@contextmanager
def _as_file(data: bytes) -> Iterator[str]:
    """Write a secret where OpenSSL can open it: in memory, if possible."""
    if hasattr(os, "memfd_create") and os.path.exists("/proc/self/fd"):  # noqa: PTH110 - no Path
        with os.fdopen(os.memfd_create("pem"), "wb") as memory:
            memory.write(data)
            memory.flush()
            yield f"/proc/self/fd/{memory.fileno()}"
        return
    with TemporaryDirectory(prefix="kvraft-") as directory:
        path = os.path.join(directory, "pair.pem")  # noqa: PTH118 - no Path
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
        yield path
