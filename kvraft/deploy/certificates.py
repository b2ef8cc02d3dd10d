"""Issues, checks, renews and rotates the nodes' certificates.

The client port and the peer port each have their own CA. A CA's secret holds the signing key and
certificate (`ca.pem`), the CA that will replace it (`next.pem`), and the certificates that are
trusted (`trusted.crt`).
"""

import logging
import os
import re
import secrets
import socket
import ssl
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvraft.deploy.site import CLIENT_PORT, PEER_PORT, STATUS_S, DeployError, Secret, Site, wait
from kvraft.formats import pem as pem_files
from kvraft.net.revocation import Revocations, revocation_lists
from kvraft.net.tls import handshake_error
from kvraft.net.x509_fields import (
    Certificate,
    certificate_id,
    extension,
    in_force,
    is_covered,
    summary_of,
)

logger = logging.getLogger(__name__)

PORTS: Final = {"client": CLIENT_PORT, "peer": PEER_PORT}
CA_DAYS: Final = 3_650
CA_BEGIN: Final = datetime(2020, 1, 1, tzinfo=UTC)
"""A CA is never renewed, so it must be valid even if it was created while the clock was ahead."""
CLOCK_SKEW: Final = timedelta(hours=1)
"""A certificate is backdated by this time for slow clocks, but by at most 5 % of its lifetime."""
TLS_FILES: Final = ("ca.crt", "tls.key", "tls.crt")
_SIGNS_ONLY: Final = x509.KeyUsage(
    key_cert_sign=True,
    crl_sign=True,
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    encipher_only=False,
    decipher_only=False,
)


def provide(site: Site) -> None:
    """Create the missing CAs and certificates, and replace the certificates that are outdated."""
    with site.certificate_lock():
        for port in site.issued_ports:
            if site.read(f"{port}-tls"):
                continue
            if not site.read(f"{port}-ca"):
                ca = _new_ca(port)
                site.write(f"{port}-ca", {"ca.pem": ca, "trusted.crt": _certificates(ca)[0]})
            _issue(site, port)
    renew_due(site, compare_names=True)
    for warning in expiry_warnings(site):
        logger.warning("%s", warning)


def renew_due(site: Site, *, compare_names: bool = False) -> None:
    """Renew each certificate issued here of whose lifetime at most a third remains.

    This needs no running node. With `compare_names`, a certificate is also renewed if the site's
    host names have changed.
    """
    renewed = []
    with site.certificate_lock():
        for port in site.issued_ports:
            secret = site.read(f"{port}-tls")
            pem = secret.get("tls.crt", "")
            if not _is_issued_here(site, port, pem):
                continue
            if _is_due(site, _parsed(pem)[0]) or (compare_names and _names_differ(site, pem)):
                kept = {file: secret[file] for file in secret.keys() - {"tls.key", "tls.crt"}}
                site.write(f"{port}-tls", {**kept, **_new_certificate(site, port)})
                renewed.append(port)
    if renewed:
        logger.info("renewed the nodes' certificates for these ports: %s", ", ".join(renewed))
        site.deliver()


def expiry_warnings(site: Site) -> list[str]:
    """Return a warning for each CA of the installation that an operator must replace."""
    now = datetime.now(UTC)
    return [
        f"warning: the {port} port's CA {'expires' if ca.end > now else 'expired'} on "
        f"{ca.end.date()}, and is never replaced automatically; start with `kvraft-deploy ca add`"
        for port in site.issued_ports
        for ca in _parsed(site.read(f"{port}-ca").get("ca.pem", ""))
        if ca.is_due(now)
    ]


def _is_issued_here(site: Site, port: str, pem: str) -> bool:
    """Return whether this module has issued a certificate, rather than the user."""
    cas = {each.subject for each in _parsed(site.read(f"{port}-ca").get("trusted.crt", ""))}
    own = _parsed(pem)[:1]
    return any(each.issuer in cas and each.subject == f"kvraft-{port}" for each in own)


def _is_due(site: Site, found: Certificate) -> bool:
    """A certificate is also due if it was issued while the clock was far ahead."""
    lifetime = max(found.end - found.begin, timedelta(seconds=site.certificate_lifetime_s))
    return not found.begin <= datetime.now(UTC) < found.end - lifetime / 3


def _names(site: Site) -> list[x509.GeneralName]:
    return [*map(_alternative_name, (*site.host_names(), "localhost", "127.0.0.1"))]


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host.encode("idna").decode())


def _names_differ(site: Site, pem: str) -> bool:
    found = x509.load_pem_x509_certificate(pem.encode())
    return {*(extension(found.extensions, x509.SubjectAlternativeName) or ())} != {*_names(site)}


def check(client: Secret, peer: Secret, host: str) -> None:
    """Raise DeployError if the certificates of the client and peer ports are unsafe or unusable.

    For example, the two ports must not share a CA, because a client could then act as a node. The
    client port's certificate must be valid for `host`.
    """
    for port, secret in (("client", client), ("peer", peer)):
        if not all(map(secret.get, TLS_FILES)):
            raise DeployError(f"the {port} port's Secret must exist, with {', '.join(TLS_FILES)}")
        if any(map(_is_ca, _encoded(secret["tls.crt"])[:1])) or "PRIVATE KEY" in secret["ca.crt"]:
            raise DeployError(
                f"the {port} port's Secret contains the key of a CA, which must not reach the "
                "nodes; name a Secret with a certificate that the CA has issued"
            )
        if not _is_trusted(port, secret):
            raise DeployError(f"the {port} port's {_distrust(secret)}")
    if _shares_ca(client["tls.crt"] + client["ca.crt"], peer["ca.crt"]):
        raise DeployError(
            "the client port and the peer port share a CA, so any client certificate could act as "
            "a node; issue the peers' certificate from a CA of its own"
        )
    if not _is_trusted("client", client, host):
        raise DeployError(f"the client port's certificate must have a name that matches {host}")


def check_users_ca(users: Secret, peer: Secret) -> None:
    """Raise DeployError if the CA that verifies client certificates is unsafe or unusable."""
    cas, trusted = users["ca.crt"], peer.get("ca.crt", "")
    if not _certificates(cas) or "PRIVATE KEY" in cas:
        raise DeployError("ca.crt of tls.clientCaSecret must hold PEM certificates, and no key")
    if _shares_ca(cas, trusted):
        raise DeployError(
            "tls.clientCaSecret and the peer port share a CA, so any client certificate could act "
            "as a node; issue client certificates from another CA"
        )


def check_revocation_lists(users: Secret) -> None:
    """Raise DeployError if a node would not start with the secret's revocation lists."""
    revocations = Revocations("ca.crl")
    try:
        revocations.trust(_encoded(users["ca.crt"]))
        revocations.replace(revocation_lists(users.get("ca.crl", "").encode()))
    except ValueError as error:
        raise DeployError(
            f"ca.crl of tls.clientCaSecret must hold revocation lists in PEM format: {error}"
        ) from error


def _distrust(secret: Secret) -> str:
    """Return why a secret's certificate fails verification, and the remedy."""
    chain, now = _parsed(secret["tls.crt"]), datetime.now(UTC)
    cas = in_force(_parsed(secret["ca.crt"]), chain[-1]) if chain else ()
    for each in (*chain, *cas):
        kind = "CA" if each.is_ca else "certificate"
        if each.end < now:
            return f"{kind} expired on {each.end.date()}; put a renewed {kind} into the Secret"
    return "certificate is not valid yet, or is not signed by its ca.crt"


def renew(site: Site) -> None:
    """Give the nodes new certificates, and wait until the running nodes use them."""
    _change(site, lambda _port, ca: ca)


def add_ca(site: Site) -> None:
    """Create the next CAs, which nodes and clients trust in addition to the present ones."""

    def added(port: str, ca: Secret) -> Secret:
        following = ca.get("next.pem") or _new_ca(port)
        trusted = dict.fromkeys(_certificates(ca["trusted.crt"] + following))
        return {**ca, "next.pem": following, "trusted.crt": "".join(trusted)}

    _change(site, added)


def switch_ca(site: Site) -> None:
    """Issue the nodes' certificates from the CAs that `add_ca` has created."""

    def switched(_port: str, ca: Secret) -> Secret:
        if len(_certificates(ca["trusted.crt"])) == 1:
            raise DeployError("there is no new CA to switch to: run `kvraft-deploy ca add` first")
        return {"ca.pem": ca.get("next.pem", ca["ca.pem"]), "trusted.crt": ca["trusted.crt"]}

    renew(site)  # an interrupted `add_ca` may have left a node that does not trust the new CA
    _change(site, switched)


def retire_ca(site: Site) -> None:
    """Stop trusting the CAs that `switch_ca` has replaced."""

    def retired(_port: str, ca: Secret) -> Secret:
        if "next.pem" in ca:
            raise DeployError("the old CA is still in use: run `kvraft-deploy ca switch` first")
        return {"ca.pem": ca["ca.pem"], "trusted.crt": _certificates(ca["ca.pem"])[0]}

    renew(site)  # an interrupted `switch_ca` may have left a node with an old certificate
    _change(site, retired)


def _change(site: Site, change: Callable[[str, Secret], Secret]) -> None:
    """Change the CAs, and issue new certificates.

    A node loads its CA file together with its certificate. A node that presents the new certificate
    has therefore loaded the changed CAs too.
    """
    with site.certificate_lock():
        present = {
            port: site.read(f"{port}-ca")
            for port in site.issued_ports
            if _is_issued_here(site, port, site.read(f"{port}-tls").get("tls.crt", ""))
        }
        if not present:
            raise DeployError(
                "no certificate comes from a CA of this installation: use your certificates' issuer"
            )
        for port, ca in {port: change(port, ca) for port, ca in present.items()}.items():
            site.write(f"{port}-ca", ca)
            _issue(site, port)

    def obstacle() -> str | None:
        site.deliver()
        wanted = {port: site.read(f"{port}-tls") for port in present}  # a renewal may intervene
        own_ca = os.environ.get("KVRAFT_TLS_CA")
        if own_ca and "client" in wanted and Path(own_ca).read_text() != wanted["client"]["ca.crt"]:
            return "this container has not received the CA file yet"
        for host in site.running_hosts():
            for port, secret in wanted.items():
                if _presented(host, PORTS[port]) != ssl.PEM_cert_to_DER_cert(secret["tls.crt"]):
                    return f"{host} does not present its new {port} certificate yet"
        return None

    wait(obstacle)


def _new_ca(port: str) -> str:
    """Return a new CA's key and certificate. The name is unique, as two CAs may be trusted."""
    name = _common_name(f"kvraft-{port}-ca-{secrets.token_hex(4)}")
    key, builder = _new_key(name, CA_BEGIN, datetime.now(UTC) + timedelta(CA_DAYS), is_ca=True)
    signed = _signed(builder.add_extension(_SIGNS_ONLY, critical=True), name, key)
    return _key_text(key) + signed


def _issue(site: Site, port: str) -> None:
    """Store a new certificate together with the trusted CAs."""
    trusted = {"ca.crt": site.read(f"{port}-ca")["trusted.crt"]}
    if port == "client":
        site.write("ca", trusted)
    site.write(f"{port}-tls", {**trusted, **_new_certificate(site, port)})


def _new_certificate(site: Site, port: str) -> Secret:
    """Return a key and its certificate. In this order, an interrupted renewal is still due."""
    ca = site.read(f"{port}-ca")["ca.pem"].encode()
    usages = [ExtendedKeyUsageOID.SERVER_AUTH]
    if port == "peer":
        usages.append(ExtendedKeyUsageOID.CLIENT_AUTH)
    lifetime = timedelta(seconds=site.certificate_lifetime_s)
    begin = datetime.now(UTC) - min(CLOCK_SKEW, lifetime / 20)
    key, builder = _new_key(_common_name(f"kvraft-{port}"), begin, begin + lifetime, is_ca=False)
    for each in (x509.ExtendedKeyUsage(usages), x509.SubjectAlternativeName(_names(site))):
        builder = builder.add_extension(each, critical=False)
    try:
        issuer = x509.load_pem_x509_certificate(ca).subject
        signed = _signed(builder, issuer, serialization.load_pem_private_key(ca, None))
    except (ValueError, TypeError) as error:
        raise DeployError(f"cannot sign with the {port} port's CA: {error}") from error
    return {"tls.key": _key_text(key), "tls.crt": signed}


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _new_key(
    subject: x509.Name, begin: datetime, end: datetime, *, is_ca: bool
) -> tuple[ec.EllipticCurvePrivateKey, x509.CertificateBuilder]:
    """Return a new key and its unsigned certificate."""
    key = ec.generate_private_key(ec.SECP256R1())
    public, serial = key.public_key(), x509.random_serial_number()
    return key, (
        x509.CertificateBuilder(None, subject, public, serial, begin, end)
        .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def _signed(builder: x509.CertificateBuilder, issuer: x509.Name, key: Any) -> str:
    key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    builder = builder.issuer_name(issuer).add_extension(key_id, critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def _key_text(key: ec.EllipticCurvePrivateKey) -> str:
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(*form, serialization.NoEncryption()).decode()


def _presented(host: str, port: int) -> bytes | None:
    """Return the certificate that a TLS listener presents, or None if the connection fails.

    The certificate is not verified, which is safe because no data is sent.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with (
            socket.create_connection((host, port), STATUS_S) as plain,
            context.wrap_socket(plain) as connection,
        ):
            return connection.getpeercert(binary_form=True)
    except OSError:
        return None


def _certificates(pem: str) -> list[str]:
    found = re.findall(f"{ssl.PEM_HEADER}.*?{ssl.PEM_FOOTER}", pem, re.DOTALL)
    return [f"{each}\n" for each in found]


def _encoded(pem: str) -> list[bytes]:
    try:
        return [*map(ssl.PEM_cert_to_DER_cert, _certificates(pem))]
    except ValueError as error:
        raise DeployError(f"a stored certificate is malformed: {error}") from error


def _parsed(pem: str) -> list[Certificate]:
    """Return the readable certificates of a file."""
    return [*filter(None, map(summary_of, _encoded(pem)))]


def _is_ca(encoded: bytes) -> bool:
    found = summary_of(encoded)
    return certificate_id(encoded) is not None if found is None else found.is_ca


def _shares_ca(pem: str, trusted: str) -> bool:
    """Return whether a trusted CA has issued one of the certificates, or has the same key."""
    own, cas = ([*filter(None, map(certificate_id, _encoded(each)))] for each in (pem, trusted))
    return is_covered(own, cas)


def _is_trusted(port: str, secret: Secret, host: str | None = None) -> bool:
    """Return whether a client with a secret's CAs accepts the secret's certificate."""
    client, server = (
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
    )
    client.check_hostname = host is not None
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    ca, key, cert = (secret[file].encode() for file in TLS_FILES)
    try:
        pem_files.trust(client, pem_files.authorities(ca))
        pem_files.load_pair(server, pem_files.certificates(cert), pem_files.private_key(key))
    except pem_files.PemError as error:
        raise DeployError(f"the {port} port's Secret is not usable: {error}") from error
    return handshake_error(client, server, host) is None
