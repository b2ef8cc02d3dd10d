"""Refuses revoked certificates at the end of each TLS handshake, and finds their open connections.

OpenSSL's own check does not fit: it refuses everybody once a list is outdated, and skips resumed
sessions.
"""

import asyncio
import ssl
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from typing import Final, NamedTuple, cast
from weakref import WeakSet

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPublicKeyTypes
from cryptography.hazmat.primitives.hashes import MD5, SHA1

from kvraft.formats import pem
from kvraft.net.x509_fields import (
    UNREADABLE,
    CertificateId,
    Entity,
    certificate_id,
    described,
    issuer_of,
    public_key,
)

Chain = Sequence[CertificateId]
_DELTA_OR_INDIRECT: Final = (x509.DeltaCRLIndicator.oid, x509.CertificateIssuer.oid)


class CrlError(ValueError):
    """A revocation list is unusable. The message gives the reason, but not the file name."""


class RevocationList(NamedTuple):
    issuer: Entity
    issued: datetime
    next_update: datetime | None
    serials: frozenset[int]
    parsed: x509.CertificateRevocationList


def revocation_lists(data: bytes) -> list[RevocationList]:
    """Parse a file with one or more lists in DER or in PEM format. Raises PemError or CrlError."""
    is_der = data.startswith(b"0") and b"-----BEGIN " not in data  # the tag of a sequence
    blocks = _concatenated(data) if is_der else pem.decoded(pem.revocation_lists(data))
    try:
        return [_list(x509.load_der_x509_crl(each)) for each in blocks]
    except CrlError:
        raise
    except UNREADABLE as error:
        raise CrlError(f"a revocation list is malformed or incomplete: {error}") from error


def _concatenated(data: bytes) -> Iterator[bytes]:
    """Split a file of DER lists, as etcd accepts it, by the length in each list's header."""
    while data := data.lstrip():
        size = int.from_bytes(data[1:2])
        start = 2 + max(size - 0x80, 0)
        end = start + (int.from_bytes(data[2:start]) or size)
        yield data[:end]
        data = data[end:]


def _list(found: x509.CertificateRevocationList) -> RevocationList:
    serials = set()
    _require_supported(found.extensions)
    for entry in found:
        _require_supported(entry.extensions)
        serials.add(entry.serial_number)
    dates = found.last_update_utc, found.next_update_utc
    return RevocationList(issuer_of(found), *dates, frozenset(serials), found)


def _require_supported(extensions: x509.Extensions) -> None:
    """Raise CrlError if an extension changes the meaning of the list."""
    for each in extensions:
        if each.oid in _DELTA_OR_INDIRECT or (
            each.critical and each.oid != x509.IssuingDistributionPoint.oid
        ):
            raise CrlError(
                "delta lists, indirect lists and unknown critical extensions are not supported; "
                "use the complete list of each CA"
            )


def _may_have_signed(authority: CertificateId, signed: RevocationList) -> bool:
    """`cryptography` calls a signature invalid if it does not support the algorithm."""
    key = cast("CertificateIssuerPublicKeyTypes", authority.parsed and public_key(authority.parsed))
    with suppress(UnsupportedAlgorithm):
        if key and not isinstance(signed.parsed.signature_hash_algorithm, SHA1 | MD5):
            return signed.parsed.is_signature_valid(key)
    return True


class RevocationError(ssl.SSLError):
    """A handshake has failed, because a certificate is revoked or cannot be checked."""

    def __init__(self, reason: str) -> None:
        super().__init__(ssl.SSL_ERROR_SSL, reason)
        self.reason = reason


@dataclass(frozen=True, eq=False)
class Revocable:
    """An open connection with a checked certificate. Unlike uvloop's transports, this object can be
    referenced weakly.
    """

    transport: asyncio.Transport
    chain: Chain


class Revocations:
    """The revocation lists for clients or for peers.

    A reload replaces `authorities` and `lists` from another thread, but never changes them.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self.authorities: Sequence[CertificateId] = ()
        """The certificates of the CA file, and the intermediate CAs of the node's certificate."""
        self.lists: Sequence[RevocationList] = ()
        self.connections: WeakSet[Revocable] = WeakSet()

    def trust(self, authorities: Iterable[bytes]) -> None:
        """Replace the known CAs by these DER certificates."""
        self.authorities = [*filter(None, map(certificate_id, {*authorities}))]

    def replace(self, lists: Sequence[RevocationList]) -> None:
        """Use new lists. Raises CrlError if they belong to another CA, or lose revocations."""
        for number, each in enumerate(lists, 1):
            if not self._is_known(each.issuer):
                raise CrlError(
                    f"the issuer of list {number} of {len(lists)} is not in the CA file; add that "
                    "CA, even if it is an intermediate CA, or remove its list"
                )
            issuers = self.certificates_of(each.issuer)
            if issuers and not any(_may_have_signed(it, each) for it in issuers):
                raise CrlError(
                    "a list's signature is wrong, so the list is damaged or from another CA"
                )
        for old in self.lists:
            successors = [new for new in lists if new.issuer.matches(old.issuer)]
            is_superseded = any(new.issued >= old.issued for new in successors)
            lost = old.serials.difference(*(new.serials for new in successors))
            if lost and not is_superseded and self._is_known(old.issuer):
                raise CrlError(
                    "a CA's list is missing or older than the loaded one, so revoked certificates "
                    "would be accepted again; install the newest list of each CA"
                )
        self.lists = lists

    def _is_known(self, issuer: Entity) -> bool:
        return any(
            issuer.matches(it.subject)
            or (it.issuer.name != it.subject.name and issuer.matches(it.issuer))
            for it in self.authorities
        )

    def certificates_of(self, issuer: Entity) -> list[CertificateId]:
        return [each for each in self.authorities if each.subject.matches(issuer)]

    def chain_of(self, *start: CertificateId) -> Chain:
        """Continue a chain with the known CAs above its last certificate.

        OpenSSL ends a chain at the first trusted CA, but a CA above that one may be revoked.
        """
        upper = [start[-1]]
        for each in upper:
            upper += [it for it in self.certificates_of(each.issuer) if it not in upper]
        return [*start[:-1], *upper]

    def revoked_in(self, chain: Chain) -> CertificateId | None:
        """Return the first revoked certificate of a chain, or None."""
        for certificate in chain:
            for each in self.lists:
                if (
                    certificate.serial in each.serials
                    and certificate.issuer.name == each.issuer.name
                ):
                    return certificate
        return None

    def check(self, chain: Chain) -> None:
        """Raise RevocationError if a certificate of a chain is revoked."""
        if revoked := self.revoked_in(chain):
            raise RevocationError(
                f"the certificate with serial number {revoked.serial:X} is revoked by {self.path}"
            )


class _CheckedSession(ssl.SSLObject):
    chain: Chain = ()
    """The other side's certificates. It is empty without a certificate or a revocation list."""

    def do_handshake(self) -> None:
        super().do_handshake()
        context = cast("CheckingContext", self.context)
        if context.revocations is None or not (encoded := self.getpeercert(binary_form=True)):
            return
        if not self.session_reused:
            issuers = [*map(certificate_id, self.get_verified_chain()[1:])]
            if None in issuers:
                raise RevocationError("an issuer of the certificate cannot be identified")
            own = described(self.getpeercert() or {})
            context.chains[encoded] = context.revocations.chain_of(own, *filter(None, issuers))
        self.chain = context.chains[encoded]
        context.revocations.check(self.chain)


class CheckingContext(ssl.SSLContext):
    """An SSL context whose handshakes fail for a revoked certificate, in both directions.

    The check covers `wrap_bio`, which asyncio uses, but not `wrap_socket`.
    """

    sslobject_class = _CheckedSession
    revocations: Revocations | None = None

    @cached_property
    def chains(self) -> dict[bytes, Chain]:
        """The verified chains by their first certificate, because a resumed session has no chain.

        A listener replaces its context every few seconds, which bounds their number.
        """
        return {}


def close_when_revoked(transport: asyncio.Transport) -> Revocable | None:
    """Register a new connection, so that a reload closes it if its certificate is revoked.

    The connection stays registered for as long as the caller keeps the result.
    """
    session = transport.get_extra_info("ssl_object")
    if not (isinstance(session, _CheckedSession) and session.chain):
        return None
    revocations = cast("CheckingContext", session.context).revocations
    assert revocations is not None, "only a check sets the chain"
    revocations.connections.add(registration := Revocable(transport, session.chain))
    return registration
