"""TLS for peers and clients, from three PEM files.

Peers authenticate each other (mutual TLS, 1.2 or newer). A certificate signed by the configured CA
is the right to join, so each cluster should have its own CA. Host names are not compared: a node
may be reached through a proxy or under another address, and its identity comes from HELLO and the
member table. Certificates therefore need both extended key usages, server and client, or none.
"""

import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

from kvraft.formats.pem import PemError, authorities, certificates, load_pair, private_key, trust
from kvraft.formats.x509 import (
    AUTHORITIES_FOR_GRPC,
    FOR_GRPC,
    Certificate,
    certificates_in,
    in_force,
)

SESSIONS_S: Final = 10.0
"""Time for which accepted connections share a context. Clients with TLS 1.2 can resume sessions
that it knows, and then nobody looks at their certificate, which may have ended."""


class TlsError(Exception):
    """The files cannot be used together; the text names the file."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of PEM files."""

    ca: str
    """Certificates of the authority that must have signed both sides' certificates."""
    cert: str
    """This node's certificate, followed by intermediate ones."""
    key: str
    """Its private key, not encrypted."""


@dataclass(frozen=True, slots=True)
class TlsPem:
    """The content of the files, as gRPC needs it (see `kvraft.formats.pem`)."""

    ca: bytes
    cert: bytes
    key: bytes


class _Accepting(NamedTuple):
    """A context for accepting connections, until a moment of the monotonic clock."""

    context: ssl.SSLContext
    pem: TlsPem
    until: float


class Certificates:
    """TLS files in use: connections keep what they began with, the next one gets the newest."""

    def __init__(
        self,
        files: TlsFiles,
        *,
        host: str | None = None,
        for_grpc: bool = False,
        for_http: bool = False,
    ) -> None:
        """Read them; TlsError if they do not fit together, or nobody would get in.

        `host`: where clients reach this node; peers compare no names. gRPC (`for_grpc`) lets nobody
        in with some keys, with which HTTP (`for_http`) does.
        """
        self._files = files
        self._host = host
        self._for_grpc = for_grpc
        self.without_grpc: str | None = None
        """Why gRPC lets nobody in with the files in use, or None."""
        self._may_lack_grpc = for_http
        self.trouble: str | None = None
        """Why the files as they are now cannot be used, so that the next start would fail."""
        self._used = self._seen = self._told = _versions(files)
        self._load()

    def refresh(self) -> bool:
        """Read the files again if they have changed; return whether others are used from now on.

        Nobody replaces several files at once, so they must look the same for the second time.
        TlsError, once for each change, if they cannot be used; those in use stay. So they do if the
        others would refuse the new certificate, and not the old one. Each call tries again: a file
        may become readable, and a certificate of a faster clock valid.
        """
        before, self._seen = self._seen, _versions(self._files)
        if before != self._seen:
            return False
        if self._seen == self._used:
            self.trouble = None
            return False
        try:
            self._load(instead_of=self.pem)
        except TlsError as error:
            self.trouble = str(error)
            if self._told == self._seen:
                return False
            self._told = self._seen
            raise
        self._used, self.trouble = self._seen, None
        return True

    def _load(self, *, instead_of: TlsPem | None = None) -> None:
        pem = _read(self._files)
        without_grpc = _trouble_for_grpc(pem, self._files) if self._for_grpc else None
        if without_grpc is not None and not self._may_lack_grpc:
            raise TlsError(without_grpc)
        server = _accepting(pem, self._files)
        client = _context(ssl.PROTOCOL_TLS_CLIENT, pem, self._files)
        if instead_of is not None and (fault := self._new_fault(instead_of, pem)):
            raise TlsError(f"{fault} (if that is meant, restart the node)")
        # Files that gRPC can use are not replaced by others.
        self.without_grpc, self._may_lack_grpc = without_grpc, without_grpc is not None
        self._chain = [*certificates_in(pem.cert)]
        self._authorities = [*certificates_in(pem.ca)]
        self.pem = pem
        """For gRPC, which would report a pair that does not fit only as failed handshakes."""
        self._accepting = _Accepting(server, pem, monotonic() + SESSIONS_S)
        self.client = client
        """For dialling peers."""

    @property
    def server(self) -> ssl.SSLContext:
        """For accepting the next connection, if it has a certificate of the CA."""
        found, pem, now = self._accepting, self.pem, monotonic()
        if found.pem is not pem or now >= found.until:  # a thread may have read other files
            with suppress(OSError, TlsError):  # out of files: the old one lets the same clients in
                self._accepting = _Accepting(_accepting(pem, self._files), pem, now + SESSIONS_S)
        return self._accepting.context

    @property
    def first(self) -> Mapping[str, Certificate]:
        """The certificate that ends first in each file, and where it is: the node's own, or that of
        an authority, with which all that it has signed are worth nothing.
        """
        found: dict[str, Certificate] = {}
        if self._chain:  # OpenSSL's own type of certificate cannot be read here
            found |= _first(self._files.cert, self._chain, self._chain)
            counted = in_force(self._authorities, self._chain[0])
            found |= _first(self._files.ca, self._authorities, counted)
        return found

    @property
    def end(self) -> datetime | None:
        """When the first certificate ends; None if their types do not tell."""
        return min([each.end for each in self.first.values()], default=None)

    @property
    def fault(self) -> str | None:
        """Why others with the same CA would refuse this node, or None."""
        return _fault(self.pem, self._files, self._host)

    def _new_fault(self, old: TlsPem, new: TlsPem) -> str | None:
        """Return why others would refuse a new certificate, if they do not refuse the old one."""
        # Clients may know the authority from elsewhere; then only the certificate itself counts.
        for is_known in (False, True):
            if _fault(old, self._files, self._host, is_known=is_known) is None:
                return _fault(new, self._files, self._host, is_known=is_known)
        return None

    def shares_authority(self, other: "Certificates") -> bool:
        """Return whether one certificate could be valid under both authorities."""
        mine = set(self.server.get_ca_certs(binary_form=True))
        return not mine.isdisjoint(other.server.get_ca_certs(binary_form=True))

    def __str__(self) -> str:
        return self._files.cert


def _trouble_for_grpc(pem: TlsPem, files: TlsFiles) -> str | None:
    """Return why no client would get in by gRPC, or None."""
    own = next(certificates_in(pem.cert), None)
    if own is not None and own.key not in FOR_GRPC:
        return (
            f"TLS cert file {files.cert} has a key of {own.key}, with which gRPC lets no client "
            f"in: use {_listed(FOR_GRPC)}"
        )
    keys = [each.key for each in certificates_in(pem.ca)]
    if keys and not set(keys) & set(AUTHORITIES_FOR_GRPC):
        return (
            f"TLS ca file {files.ca} has only keys of {_listed(sorted(set(keys)))}, whose "
            f"signatures gRPC cannot check: use {_listed(AUTHORITIES_FOR_GRPC)}"
        )
    return None


def _first(
    path: str, found: Sequence[Certificate], counted: Sequence[Certificate]
) -> Mapping[str, Certificate]:
    """Return the one of `counted` that ends first, by its place among all that were found."""
    if not counted:
        return {}
    first = min(counted, key=lambda each: each.end)
    place = (
        f"certificate {found.index(first) + 1} of {len(found)}" if found[1:] else "a certificate"
    )
    return {f"{place} in {path}": first}


def _listed(names: Sequence[str]) -> str:
    return " or ".join((", ".join(names[:-1]), names[-1])) if len(names) > 1 else names[0]


def _versions(files: TlsFiles) -> tuple[tuple[int, ...] | None, ...]:
    """Return what changes when one of the files does, or who may read it."""
    found: list[tuple[int, ...] | None] = []
    for path in (files.ca, files.cert, files.key):
        try:
            stat = Path(path).stat()
        except OSError:
            found.append(None)
        else:
            found.append((stat.st_mtime_ns, stat.st_ctime_ns, stat.st_size, stat.st_ino))
    return tuple(found)


def _context(protocol: int, pem: TlsPem, files: TlsFiles) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.check_hostname = False  # the CA decides, see the module's docstring
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate CA will do, as for gRPC
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    trust(context, pem.ca)
    try:
        load_pair(context, pem.cert, pem.key)
    except PemError as error:
        raise TlsError(
            f"TLS cert file {files.cert} and key file {files.key} do not fit: {error}"
        ) from error
    return context


def _accepting(pem: TlsPem, files: TlsFiles) -> ssl.SSLContext:
    context = _context(ssl.PROTOCOL_TLS_SERVER, pem, files)
    context.num_tickets = 0  # no resumption with TLS 1.3: each connection shows its certificate
    return context


def _fault(pem: TlsPem, files: TlsFiles, host: str | None, *, is_known: bool = False) -> str | None:
    """Shake hands with itself; return why the other side would refuse the certificate, or None.

    `is_known`: it is trusted whoever signed it.
    """
    client = _context(ssl.PROTOCOL_TLS_CLIENT, pem, files)
    server = _context(ssl.PROTOCOL_TLS_SERVER, pem, files)
    if host is not None:  # clients compare names, and the node shows them no client's certificate
        client.check_hostname, server.verify_mode = True, ssl.CERT_NONE
    if is_known:
        trust(client, pem.cert)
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
                return f"TLS cert file {files.cert} is not valid under ca file {files.ca}: {error}"
            sides.remove(side)
    return None


def _read(files: TlsFiles) -> TlsPem:
    return TlsPem(
        ca=_file("ca", files.ca, authorities),
        cert=_file("cert", files.cert, certificates),
        key=_file("key", files.key, private_key),
    )


def _file(what: str, path: str, read: Callable[[bytes], bytes]) -> bytes:
    try:
        return read(Path(path).read_bytes())
    except OSError as error:
        raise TlsError(f"TLS {what} file {path} cannot be read: {error.strerror}") from error
    except PemError as error:
        raise TlsError(f"TLS {what} file {path} is not usable: {error}") from error
