"""Refuses revoked certificates at the end of each TLS handshake, and finds their open connections.

OpenSSL's own check does not fit: it refuses everybody once a list is outdated, and skips resumed
sessions. Python 3.11 does not reveal the intermediate CAs that the other side has sent, so the
chain is rebuilt from the node's own files, and a certificate of any other issuer is refused.
"""

import asyncio
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from typing import cast
from weakref import WeakSet

from kvraft.formats.crl import CertificateId, CrlError, Entity, RevocationList, certificate_id

Chain = Sequence[CertificateId]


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

    def replace(self, lists: Sequence[RevocationList]) -> None:
        """Use new lists. Raises CrlError if they belong to another CA, or lose revocations."""
        for number, each in enumerate(lists, 1):
            if not self._is_known(each.issuer):
                raise CrlError(
                    f"the issuer of list {number} of {len(lists)} is not in the CA file; add that "
                    "CA, even if it is an intermediate CA, or remove its list"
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

    def chain_of(self, certificate: CertificateId) -> Chain:
        """Return a certificate, followed by the known CAs above it."""
        chain = [certificate]
        for each in chain:
            chain += [it for it in self.certificates_of(each.issuer) if it not in chain]
        return chain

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

    def check(self, encoded: bytes) -> Chain:
        """Return the chain of a DER certificate, or raise RevocationError."""
        try:
            certificate = certificate_id(encoded)
        except ValueError:
            raise RevocationError("the certificate is not valid DER") from None
        chain = self.chain_of(certificate)
        if revoked := self.revoked_in(chain):
            raise RevocationError(
                f"the certificate with serial number {revoked.serial:X} is revoked by {self.path}"
            )
        if len(chain) == 1 and certificate not in self.authorities:
            raise RevocationError(
                f"cannot check the certificate against {self.path}, because its intermediate CA is "
                "not in the CA file; add the intermediate CA to that file"
            )
        return chain


class _CheckedSession(ssl.SSLObject):
    chain: Chain = ()
    """The other side's certificates. It is empty without a certificate or a revocation list."""

    def do_handshake(self) -> None:
        super().do_handshake()
        revocations = cast("CheckingContext", self.context).revocations
        if revocations is not None and (encoded := self.getpeercert(binary_form=True)):
            self.chain = revocations.check(encoded)


class CheckingContext(ssl.SSLContext):
    """An SSL context whose handshakes fail for a revoked certificate, in both directions.

    The check covers `wrap_bio`, which asyncio uses, but not `wrap_socket`.
    """

    sslobject_class = _CheckedSession
    revocations: Revocations | None = None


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
