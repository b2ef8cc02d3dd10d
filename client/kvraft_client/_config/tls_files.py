"""Reads a client's CA, certificate and key, at its creation and for each new connection."""

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
lazy import ssl

import grpc

from kvraft_client.errors import InvalidRequest
lazy from kvraft.formats import pem

Pem = str | Path | bytes
"""A path to a PEM file, or its content."""
_PEM_BEGINS = "-----BEGIN "
"""The marker that distinguishes PEM content from a file path. PEM content may be a private key, so
error messages must never include the content.
"""
_ENCODED_BEGINS = "LS0tLS1CRUdJTi"
"""The start of a PEM file in base64, as found in Kubernetes secrets."""
_NAME_CHARACTERS = 255
"""Maximum length of a path shown in an error message. A longer string is probably a secret rather
than a path.
"""


class TlsVersion:
    """The validated content of the files at one time, as normalised PEM."""

    def __init__(self, ca: bytes | None, cert: bytes | None, key: bytes | None) -> None:
        self.ca, self.cert, self.key = ca, cert, key
        self.credentials = grpc.ssl_channel_credentials(ca, key, cert)

    @cached_property
    def has_ordinary_cas(self) -> bool:
        """Whether OpenSSL takes every certificate of `ca` for a CA. gRPC trusts others too."""
        if self.ca is None or b"TRUSTED CERTIFICATE" in self.ca:
            return False
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=self.ca.decode())
        return {*context.get_ca_certs(binary_form=True)} == {*pem.decoded(self.ca)}


class TlsFiles:
    """The arguments `ca`, `cert` and `key` of a client. Any thread may use this object."""

    def __init__(self, ca: Pem | None, cert: Pem | None, key: Pem | None) -> None:
        """Read the files. Raises InvalidRequest if they are unusable."""
        if (cert is None) != (key is None):
            raise InvalidRequest("a TLS client certificate needs both cert and key")
        self._given = {"ca": ca, "cert": cert, "key": key}
        contents = {what: _content(what, it) for what, it in self._given.items() if it is not None}
        self._loaded = contents, self._validate(contents)
        # The program may change its directory later. Symbolic links must stay unresolved, because
        # Kubernetes replaces a secret by changing a link.
        self._paths = {
            what: Path(it).absolute()
            for what, it in self._given.items()
            if not (it is None or isinstance(it, bytes) or _is_text(it))
        }

    @property
    def last_good(self) -> TlsVersion:
        """The content of the files when they were last read and usable."""
        return self._loaded[1]

    def reread(self) -> TlsVersion:
        """Return the present content of the files, or the last good one if they are unusable, as in
        the middle of a replacement. The result is the same object while nothing has changed.
        """
        before, version = self._loaded
        with suppress(OSError, InvalidRequest):
            # A pipe can be read only once.
            read = {what: it.read_bytes() for what, it in self._paths.items() if it.is_file()}
            if (contents := before | read) != before:
                version = self._validate(contents)
                self._loaded = contents, version
        return version

    def _validate(self, contents: dict[str, bytes]) -> TlsVersion:
        """Check the content before gRPC gets it, which aborts the process on an empty file."""

        def parsed(what: str, parse: Callable[[bytes], bytes]) -> bytes | None:
            try:
                return parse(contents[what]) if what in contents else None
            except ValueError as error:
                name = _named(self._given[what])
                raise InvalidRequest(f"cannot use {what} {name}: {error}") from error

        ca = parsed("ca", pem.authorities)
        cert, key = parsed("cert", pem.certificates), parsed("key", pem.private_key)
        if cert is not None and key is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            # Accept any key strength here; the server enforces its own minimum.
            context.set_ciphers("DEFAULT@SECLEVEL=0")
            try:
                pem.load_pair(context, cert, key)
            except pem.PemError as error:
                pair = f"cert {_named(self._given['cert'])} and key {_named(self._given['key'])}"
                raise InvalidRequest(f"{pair} do not match: {error}") from error
        return TlsVersion(ca, cert, key)


def _is_text(given: Pem) -> bool:
    return isinstance(given, str) and _PEM_BEGINS in given


def _content(what: str, given: Pem) -> bytes:
    if isinstance(given, bytes):
        return given
    if given == "":
        raise InvalidRequest(f"{what} is empty: pass the path of a PEM file, or its content")
    try:
        if _is_text(given):
            # Some .env files store newlines as a backslash followed by "n".
            return str(given).replace("\\n", "\n").encode()
        if isinstance(given, str) and given.startswith(_ENCODED_BEGINS):
            raise InvalidRequest(f"{what} is in base64: pass the decoded PEM text")
        return Path(given).read_bytes()
    except OSError as error:
        raise InvalidRequest(f"cannot read {what} {_named(given)}: {error.strerror}") from None
    except ValueError as error:
        raise InvalidRequest(f"cannot use {what} {_named(given)}: {error}") from error


def _named(given: Pem | None) -> str:
    if isinstance(given, bytes):
        return "(given as bytes)"
    text = str(given)
    is_content = _PEM_BEGINS in text or len(text) > _NAME_CHARACTERS
    return "(given as text)" if is_content else pem.without_keys(text)
