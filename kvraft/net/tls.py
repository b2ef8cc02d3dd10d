"""TLS for peer and client connections, configured from PEM files.

Peers use mutual TLS, version 1.2 or newer. Any certificate signed by the configured CA may join, so
each cluster should have its own CA. Peers do not verify host names, because a node may be reached
through a proxy or at another address. A node identifies itself in kvraft's own handshake instead. A
certificate must allow both server and client authentication, or have no extended key usage.
"""

import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from hashlib import sha256
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

from kvraft.formats.pem import (
    PemError,
    authorities,
    certificates,
    decoded,
    load_pair,
    private_key,
    trust,
)
from kvraft.net.revocation import CheckingContext, CrlError, Revocations, revocation_lists
from kvraft.net.tls_settings import ClientAuth, TlsFiles
from kvraft.net.x509_fields import (
    AUTHORITIES_FOR_GRPC,
    FOR_GRPC,
    Certificate,
    CertificateId,
    certificate_id,
    certificates_in,
    in_force,
    is_covered,
    with_issuers,
)

SESSIONS_S: Final = 10.0
"""Lifetime of a server SSL context. TLS 1.2 clients can resume the context's sessions without a new
certificate check, so this bounds how long an expired certificate keeps working.
"""


class TlsError(Exception):
    """The TLS files are unusable. The message names the file."""


@dataclass(frozen=True, slots=True)
class TlsPem:
    """The contents of the TLS files, normalised for gRPC (see `kvraft.formats.pem`)."""

    ca: bytes
    cert: bytes
    key: bytes


_VERIFY_MODES: Final = {
    ClientAuth.REQUIRED: ssl.CERT_REQUIRED,
    ClientAuth.OPTIONAL: ssl.CERT_OPTIONAL,
    ClientAuth.NONE: ssl.CERT_NONE,
}


class AcceptingContext(CheckingContext):
    """An SSL context for incoming connections."""

    @cached_property
    def authorities(self) -> frozenset[bytes]:
        """The trusted CA certificates. All connections of the context share this one copy."""
        return frozenset(self.get_ca_certs(binary_form=True))


class _Accepting(NamedTuple):
    """A server SSL context, and the monotonic time at which it must be replaced."""

    context: AcceptingContext
    pem: TlsPem
    until: float


class _FileWatch:
    """Notices changes to files that are loaded together."""

    def __init__(self, *paths: str) -> None:
        self._paths = paths
        self._used = self._seen = self._reported = _versions(paths)
        self.trouble: str | None = None

    def poll(self, load: Callable[[], None]) -> bool:
        """Call `load` if the files have changed, and return whether new files are in use.

        The files are not replaced atomically, so they are loaded only after they have stayed the
        same for two calls. If the new files are unusable, the old ones stay in use and TlsError is
        raised once. Later calls try again, because a file may become readable or a certificate may
        become valid. This method waits for the disk, so never call it on the event loop.
        """
        before, self._seen = self._seen, _versions(self._paths)
        if before != self._seen:
            return False
        if self._seen == self._used:
            self.trouble = None
            return False
        try:
            load()
        except TlsError as error:
            self.trouble = str(error)
            if self._reported == self._seen:
                return False
            self._reported = self._seen
            raise
        self._used, self.trouble = self._seen, None
        return True


class Certificates:
    """The loaded TLS files. Reloaded certificates affect new connections only."""

    def __init__(
        self,
        files: TlsFiles,
        *,
        host: str | None = None,
        for_grpc: bool = False,
        for_http: bool = False,
        client_auth: ClientAuth = ClientAuth.REQUIRED,
    ) -> None:
        """Load the TLS files. Raises TlsError if they do not match or no client could connect.

        `host` is the name that clients verify, or None for peers. If the files are used for gRPC
        but not for HTTP, a key type that gRPC does not support is also an error.
        """
        self._files = files
        self._host = host
        self.client_auth = client_auth
        """Whether incoming connections must present a certificate."""
        self._for_grpc = for_grpc
        self.without_grpc: str | None = None
        """The reason why gRPC clients cannot connect with the loaded files, or None."""
        self._may_lack_grpc = for_http
        self.revocations = None if files.crl is None else Revocations(files.crl)
        # The lists reload separately, so that a bad certificate cannot delay a revocation.
        self._watch = _FileWatch(files.ca, files.cert, files.key)
        self._list_watch = _FileWatch(files.ca, files.crl) if files.crl else _FileWatch()
        self._refused_lists: tuple[object, str] | None = None
        """The last refusal of the lists' content: the inputs that it depends on, and its text."""
        self._check: Callable[[TlsPem], None] = lambda _pem: None
        self._load()
        self._load_lists()

    def keep_apart_from(self, client: Certificates) -> None:
        """Let neither these files of the peers nor the clients' files reload with a shared CA."""
        if not has_clients_ca(client._files, client.client_auth):
            return

        def check(peers: TlsPem, clients: TlsPem) -> None:
            if shares_authority(peers, clients):
                raise TlsError(
                    f"TLS ca file {self._files.ca} would accept certificates of the clients' CA in "
                    f"{client._files.ca} on the peer port: give the peers a root CA of their own"
                )

        self._check = lambda new: check(new, client.pem)
        client._check = lambda new: check(self.pem, new)

    def refresh(self) -> bool:
        """Reload the CA, certificate and key as `_FileWatch.poll` describes. New files are also
        unusable if they would break connections that work now.
        """
        return self._watch.poll(lambda: self._load(instead_of=self.pem))

    def refresh_lists(self) -> bool:
        """Reload the revocation lists as `_FileWatch.poll` describes."""
        return self._list_watch.poll(self._load_lists)

    @property
    def trouble(self) -> str | None:
        """The reason why the CA, certificate or key on disk is unusable, or None."""
        return self._watch.trouble

    @property
    def list_trouble(self) -> str | None:
        """The reason why the revocation lists on disk are unusable, or None."""
        return self._list_watch.trouble

    @property
    def is_revoked(self) -> bool:
        """Whether the loaded lists revoke this node's own certificate."""
        if (revocations := self.revocations) is None:
            return False
        own = certificate_id(next(decoded(self.pem.cert)))
        return bool(own and revocations.revoked_in(revocations.chain_of(own)))

    def _load_lists(self) -> None:
        if (revocations := self.revocations) is None:
            return

        def load(data: bytes) -> None:
            # Parsing a large list competes with the event loop for the GIL, unlike hashing it.
            inputs = (sha256(data).digest(), self.pem)
            if self._refused_lists is not None and self._refused_lists[0] == inputs:
                raise CrlError(self._refused_lists[1])
            try:
                revocations.replace(revocation_lists(data))
            except (PemError, CrlError) as error:
                self._refused_lists = inputs, str(error)
                raise
            self._refused_lists = None

        _file("crl", revocations.path, load)

    def _load(self, *, instead_of: TlsPem | None = None) -> None:
        pem = read_files(self._files)
        self._check(pem)
        without_grpc = _trouble_for_grpc(pem, self._files) if self._for_grpc else None
        if without_grpc is not None and not self._may_lack_grpc:
            raise TlsError(without_grpc)
        server = self._new_accepting(pem, ())
        client = _context(ssl.PROTOCOL_TLS_CLIENT, pem, self._files)
        if instead_of is not None and (fault := self._new_fault(instead_of, pem)):
            raise TlsError(f"{fault} (if this is intended, restart the node)")
        client.revocations = self.revocations
        if self.revocations is not None:
            _, *intermediates = decoded(pem.cert)
            loaded = client.get_ca_certs(binary_form=True)  # also those of a TRUSTED CERTIFICATE
            self.revocations.trust([*decoded(pem.ca), *loaded, *intermediates])
        # If gRPC can use these files, later reloads must reject files that gRPC cannot use.
        self.without_grpc, self._may_lack_grpc = without_grpc, without_grpc is not None
        self._chain = certificates_in(pem.cert)
        self._authorities = certificates_in(pem.ca)
        self.pem = pem
        """The PEM data for gRPC. It is validated here, because gRPC would accept a mismatched key
        and then fail every handshake.
        """
        self._accepting: dict[tuple[str, ...], _Accepting] = {(): server}
        """The server contexts by the application protocols that they offer."""
        self.client = client
        """The SSL context for outgoing peer connections."""

    @property
    def server(self) -> ssl.SSLContext:
        """The SSL context for the next incoming connection, without ALPN."""
        return self.accepting(())

    def accepting(self, alpn: tuple[str, ...]) -> AcceptingContext:
        """Return the SSL context for the next incoming connection, which prefers `alpn[0]`."""
        contexts, pem = self._accepting, self.pem  # another thread may reload the files
        found = contexts.get(alpn)
        if found is None or found.pem is not pem or monotonic() >= found.until:
            with suppress(OSError, TlsError):  # if the files cannot be opened, keep the old context
                found = contexts[alpn] = self._new_accepting(pem, alpn)
        return (found or contexts[()]).context

    def _new_accepting(self, pem: TlsPem, alpn: Sequence[str]) -> _Accepting:
        context = AcceptingContext(ssl.PROTOCOL_TLS_SERVER)
        _configure(context, pem, self._files)
        context.verify_mode = _VERIFY_MODES[self.client_auth]
        context.revocations = self.revocations
        context.num_tickets = 0  # no TLS 1.3 resumption, so every certificate is checked
        context.options |= ssl.OP_NO_RENEGOTIATION  # it would bypass the pacing of handshakes
        if alpn:
            context.set_alpn_protocols(alpn)
        return _Accepting(context, pem, monotonic() + SESSIONS_S)

    @property
    def first(self) -> Mapping[str, Certificate]:
        """The earliest-expiring certificate of each file, keyed by a description for warnings."""
        own = _first(self._files.cert, self._chain, [*filter(None, self._chain)])
        counted = in_force(self._authorities, self._chain[0])
        return own | _first(self._files.ca, self._authorities, counted)

    @property
    def end(self) -> datetime | None:
        """The earliest expiry time, or None if the certificates could not be parsed."""
        return min([each.end for each in self.first.values()], default=None)

    @property
    def fault(self) -> str | None:
        """The reason why a peer or client with the same CA would reject this node, or None."""
        return _fault(self.pem, self._files, self._host)

    def _new_fault(self, old: TlsPem, new: TlsPem) -> str | None:
        """Return why the new certificate fails a check that the old one passes, or None."""
        # Clients may trust a CA that is missing from this node's CA file. If the old certificate
        # fails the check, compare the two certificates again without verifying their issuers.
        for is_known in (False, True):
            if _fault(old, self._files, self._host, is_known=is_known) is None:
                return _fault(new, self._files, self._host, is_known=is_known)
        return None

    def __str__(self) -> str:
        return self._files.cert


def has_clients_ca(files: TlsFiles, auth: ClientAuth) -> bool:
    """Return False if clients have no certificates, and the node's own stands in for their CA."""
    return auth is not ClientAuth.NONE or files.ca != files.cert


def shares_authority(peer: TlsPem, client: TlsPem) -> bool:
    """Return whether the peer port would accept certificates of a CA of the clients.

    It also does so if that CA is an intermediate under a CA of the peers, or has the same key.
    """
    chains = _authorities_in(client.cert + peer.cert)
    return is_covered(with_issuers(_authorities_in(client.ca), chains), _authorities_in(peer.ca))


def _authorities_in(pem: bytes) -> list[CertificateId]:
    trust(context := ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), pem)
    return [*filter(None, map(certificate_id, context.get_ca_certs(binary_form=True)))]


def _trouble_for_grpc(pem: TlsPem, files: TlsFiles) -> str | None:
    own = certificates_in(pem.cert)[0]
    if own is not None and own.key not in FOR_GRPC:
        return (
            f"TLS cert file {files.cert} has a key that gRPC does not support ({own.key}): use "
            f"{_listed(FOR_GRPC)}"
        )
    found = certificates_in(pem.ca)
    keys = {each.key for each in found if each}
    if all(found) and keys.isdisjoint(AUTHORITIES_FOR_GRPC):
        return (
            f"TLS ca file {files.ca} has only keys whose signatures gRPC cannot verify "
            f"({_listed(sorted(keys))}): use {_listed(AUTHORITIES_FOR_GRPC)}"
        )
    return None


def _first(
    path: str, found: Sequence[Certificate | None], counted: Sequence[Certificate]
) -> dict[str, Certificate]:
    if not counted:
        return {}
    first = min(counted, key=lambda each: each.end)
    place = (
        f"certificate {found.index(first) + 1} of {len(found)}" if found[1:] else "a certificate"
    )
    return {f"{place} in {path}": first}


def _listed(names: Sequence[str]) -> str:
    return " or ".join((", ".join(names[:-1]), names[-1])) if len(names) > 1 else names[0]


def _versions(paths: Sequence[str]) -> tuple[tuple[int, ...] | None, ...]:
    """Return file metadata that changes when a file's content or permissions change."""
    found: list[tuple[int, ...] | None] = []
    for path in paths:
        try:
            stat = Path(path).stat()
        except OSError:
            found.append(None)
        else:
            found.append((stat.st_mtime_ns, stat.st_ctime_ns, stat.st_size, stat.st_ino))
    return tuple(found)


def _context(protocol: int, pem: TlsPem, files: TlsFiles) -> CheckingContext:
    context = CheckingContext(protocol)
    _configure(context, pem, files)
    return context


def _configure(context: ssl.SSLContext, pem: TlsPem, files: TlsFiles) -> None:
    context.check_hostname = False  # peers are authenticated by their CA, not by host name
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # accept an intermediate CA, like gRPC
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    trust(context, pem.ca)
    try:
        load_pair(context, pem.cert, pem.key)
    except PemError as error:
        raise TlsError(
            f"TLS cert file {files.cert} and key file {files.key} do not match: {error}"
        ) from error


def _fault(pem: TlsPem, files: TlsFiles, host: str | None, *, is_known: bool = False) -> str | None:
    """Run an in-memory handshake, and return why the certificate is rejected, or None.

    With `is_known`, the certificate is trusted regardless of its issuer.
    """
    client = _context(ssl.PROTOCOL_TLS_CLIENT, pem, files)
    server = _context(ssl.PROTOCOL_TLS_SERVER, pem, files)
    if host is not None:  # act like an API client: verify the server's certificate and host name
        client.check_hostname, server.verify_mode = True, ssl.CERT_NONE
    if is_known:
        trust(client, pem.cert)
    if (error := handshake_error(client, server, host)) is None:
        return None
    return f"TLS cert file {files.cert} is not valid under ca file {files.ca}: {error}"


def handshake_error(
    client: ssl.SSLContext, server: ssl.SSLContext, host: str | None
) -> ssl.SSLError | None:
    """Run a handshake in memory, and return the reason of its failure."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        client.wrap_bio(to_client, to_server, server_hostname=host),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    while sides:
        for side in tuple(sides):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError as error:
                return error
            sides.remove(side)
    return None


def read_files(files: TlsFiles) -> TlsPem:
    """Read the CA, the certificate and the key, or raise TlsError."""
    return TlsPem(
        ca=_file("ca", files.ca, authorities),
        cert=_file("cert", files.cert, certificates),
        key=_file("key", files.key, private_key),
    )


def _file[T](what: str, path: str, read: Callable[[bytes], T]) -> T:
    try:
        return read(Path(path).read_bytes())
    except OSError as error:
        raise TlsError(f"TLS {what} file {path} cannot be read: {error.strerror}") from error
    except (PemError, CrlError) as error:
        raise TlsError(f"TLS {what} file {path} is not usable: {error}") from error
