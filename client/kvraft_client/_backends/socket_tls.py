"""TLS for a pipeline's own socket. It must accept the same certificates as grpcio does."""

import re
import ssl
from contextlib import suppress
from ipaddress import ip_address
from typing import Any
from weakref import WeakKeyDictionary

from kvraft.formats import pem
from kvraft_client._config.tls_files import TlsVersion

_CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20:!PSK:@SECLEVEL=0"
"""The ciphers for TLS 1.2. Like gRPC, the client leaves the strength of keys to their CA."""
_SIGNATURES = (
    "ecdsa_secp256r1_sha256:ecdsa_secp384r1_sha384:"
    "rsa_pss_rsae_sha256:rsa_pss_rsae_sha384:rsa_pss_rsae_sha512:"
    "rsa_pkcs1_sha256:rsa_pkcs1_sha384:rsa_pkcs1_sha512"
)
"""The handshake signatures that gRPC accepts from a server, which limit the types of its key."""
_CERTIFICATE_SIGNATURE = re.compile(
    rb"\x30.(\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01[\x05\x0a-\x0e]"  # RSA, with SHA-1 or SHA-2
    rb"|\x06[\x07\x08]\x2a\x86\x48\xce\x3d\x04"  # ECDSA, with SHA-1 or SHA-2
    rb"|\x06\x03\x2b\x65\x70)",  # Ed25519
    re.DOTALL,
)
"""The algorithms, in DER, with which gRPC lets a CA sign. OpenSSL would also accept MD5."""
_KEY_USAGE = re.compile(rb"\x06\x03\x55\x1d\x0f(?:\x01\x01.)?\x04.\x03..(.)", re.DOTALL)
"""The extension keyUsage in DER. The group is its first byte, whose top bit is digitalSignature."""
_RECORD_BYTES = 16 << 10
_contexts: WeakKeyDictionary[TlsVersion, ssl.SSLContext] = WeakKeyDictionary()


class TlsSession:
    """The TLS state of one connection, without I/O. Its methods raise `ssl.SSLError`."""

    def __init__(self, files: TlsVersion, host: str) -> None:
        self._host = host
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        if (context := _contexts.get(files)) is None:
            context = _contexts[files] = _new_context(files)
        # A name in bytes needs no codec, which Python would import on first use.
        name = host.encode()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
        self.is_established = False
        self._continue_handshake()

    def encrypt(self, data: bytes) -> bytes:
        """Return the bytes to send for `data`, after any that the protocol itself has to send."""
        if data:
            self._tls.write(data)
        return self._outgoing.read()

    def decrypt(self, data: bytes) -> bytes:
        """Consume received bytes, and return the content of the records that they complete."""
        self._incoming.write(data)
        if not self.is_established:
            self._continue_handshake()
        records = []
        try:
            while self._incoming.pending and (record := self._tls.read(_RECORD_BYTES)):
                records.append(record)
        except ssl.SSLWantReadError:
            pass
        return b"".join(records)

    def _continue_handshake(self) -> None:
        with suppress(ssl.SSLWantReadError):
            self._tls.do_handshake()
            _check_chain(self._tls.get_verified_chain())
            if not _is_for_host(self._tls.getpeercert() or {}, self._host):
                raise ssl.SSLError(ssl.SSL_ERROR_SSL, "Hostname Verification Check failed")
            self.is_established = True


def _new_context(files: TlsVersion) -> ssl.SSLContext:
    assert files.ca is not None, "only gRPC knows its default CAs"
    # `create_default_context` would refuse a CA without key identifiers, such as Kubernetes'.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # `_is_for_host` checks it. The chain is still verified.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # `ca` need not be a root.
    context.set_ciphers(_CIPHERS)
    context.set_server_sigalgs(_SIGNATURES)
    context.set_alpn_protocols(["h2"])
    context.load_verify_locations(cadata=files.ca.decode())
    if files.cert is not None and files.key is not None:
        pem.load_pair(context, files.cert, files.key)
    return context


def _check_chain(chain: list[bytes]) -> None:
    """Refuse a chain that OpenSSL has verified, but that gRPC would refuse."""
    usage = _KEY_USAGE.search(chain[0])
    if usage is not None and not usage[1][0] & 0x80:
        problem = "the key usage lacks digitalSignature"
    elif not all(_CERTIFICATE_SIGNATURE.match(each, _end_of_body(each)) for each in chain[:-1]):
        problem = "a signature algorithm is not supported"
    else:
        return
    raise ssl.SSLError(ssl.SSL_ERROR_SSL, f"CERTIFICATE_VERIFY_FAILED: {problem}")


def _end_of_body(certificate: bytes) -> int:
    """Return the offset of a DER certificate's signature algorithm, which follows its body."""

    def header(at: int) -> tuple[int, int]:
        first = certificate[at + 1]
        content = at + 2 + (first & 0x7F if first & 0x80 else 0)
        return content, int.from_bytes(certificate[at + 2 : content]) if first & 0x80 else first

    return sum(header(header(0)[0]))


def _is_for_host(certificate: dict[str, Any], host: str) -> bool:
    """Apply gRPC's rules for names. OpenSSL's are stricter about final dots, underscores, short
    wildcards and IP addresses in names.
    """
    names, address = certificate.get("subjectAltName", ()), _address_in(host)
    if address and any(kind == "IP Address" and _address_in(it) == address for kind, it in names):
        return True
    if not (patterns := [it for kind, it in names if kind == "DNS"]):
        subject = (pair for part in certificate.get("subject", ()) for pair in part)
        patterns = [it for kind, it in subject if kind == "commonName"][:1]
    name = host.lower().removesuffix(".")
    domain = name.partition(".")[2]
    accepted = (name, f"*.{domain}") if domain else (name,)
    return any(each.lower().removesuffix(".") in accepted for each in patterns)


def _address_in(text: str) -> object:
    try:
        return ip_address(text)
    except ValueError:
        return None
