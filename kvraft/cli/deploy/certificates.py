"""Issues, checks, renews and rotates the nodes' certificates, with the image's `openssl`.

The client port and the peer port each have their own CA. A CA's secret holds the signing key and
certificate (`ca.pem`), the CA that will replace it (`next.pem`), and the certificates that are
trusted (`trusted.crt`).
"""

import os
import re
import secrets
import socket
import ssl
import subprocess
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kvraft.cli.deploy.site import CLIENT_PORT, PEER_PORT, STATUS_S, DeployError, Secret, Site, wait
from kvraft.cli.ui.exit_status import print_stderr
from kvraft.formats.crl import certificate_id, revocation_lists
from kvraft.formats.x509 import Certificate, certificates_in, in_force
from kvraft.net.revocation import Revocations

PORTS: Final = {"client": CLIENT_PORT, "peer": PEER_PORT}
CA_DAYS: Final = 3_650
CLOCK_SKEW: Final = timedelta(hours=1)
"""A certificate is backdated by this time for slow clocks, but by at most 5 % of its lifetime."""
TLS_FILES: Final = ("ca.crt", "tls.key", "tls.crt")
_NEW_KEY: Final = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -out -"
_SIGNING: Final = """
[signing]
database = issued
new_certs_dir = .
rand_serial = yes
default_md = sha256
policy = subject
x509_extensions = extensions
[subject]
commonName = supplied
[extensions]
basicConstraints = critical,CA:FALSE
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
extendedKeyUsage = {usage}
subjectAltName = {names}
"""
"""Settings of `openssl ca`, the only command of OpenSSL 3.0 that takes a start and an end time."""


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
        print_stderr(warning)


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
        print_stderr(f"renewed the nodes' certificates for these ports: {', '.join(renewed)}")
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
    name = f"kvraft-{port}".encode()
    return any(each.issuer in cas and each.subject.endswith(name) for each in _parsed(pem)[:1])


def _is_due(site: Site, found: Certificate) -> bool:
    """A certificate is also due if it was issued while the clock was far ahead."""
    lifetime = max(found.end - found.begin, timedelta(seconds=site.certificate_lifetime_s))
    return not found.begin <= datetime.now(UTC) < found.end - lifetime / 3


def _names(site: Site) -> list[str]:
    return [*map(_alternative_name, (*site.host_names(), "localhost", "127.0.0.1"))]


def _alternative_name(host: str) -> str:
    try:
        return f"IP:{ip_address(host)}"
    except ValueError:
        return f"DNS:{host}"


def _names_differ(site: Site, pem: str) -> bool:
    shown = _openssl("x509 -in crt -noout -ext subjectAltName", {"crt": pem})
    hosts = re.findall(r"(?:DNS|IP Address):([^,\s]+)", shown)
    return {*map(_alternative_name, hosts)} != {*_names(site)}


def check(client: Secret, peer: Secret, host: str) -> None:
    """Raise DeployError if the certificates of the client and peer ports are unsafe or unusable.

    For example, the two ports must not share a CA, because a client could then act as a node. The
    client port's certificate must be valid for `host`.
    """
    for port, secret in (("client", client), ("peer", peer)):
        if not all(map(secret.get, TLS_FILES)):
            raise DeployError(f"the {port} port's Secret must exist, with {', '.join(TLS_FILES)}")
        shown = _openssl("x509 -in crt -noout -ext basicConstraints", {"crt": secret["tls.crt"]})
        if "CA:TRUE" in shown or "PRIVATE KEY" in secret["ca.crt"]:
            raise DeployError(
                f"the {port} port's Secret contains the key of a CA, which must not reach the "
                "nodes; name a Secret with a certificate that the CA has issued"
            )
        if not _is_trusted(secret["tls.crt"], secret["ca.crt"]):
            raise DeployError(f"the {port} port's {_distrust(secret)}")
    if _is_trusted(client["tls.crt"] + client["ca.crt"], peer["ca.crt"]) or (
        _public_keys(client["ca.crt"]) & _public_keys(peer["ca.crt"])
    ):
        raise DeployError(
            "the client port and the peer port share a CA, so any client certificate could act as "
            "a node; issue the peers' certificate from a CA of its own"
        )
    if not _is_trusted(client["tls.crt"], client["ca.crt"], f"-verify_hostname {host}"):
        raise DeployError(f"the client port's certificate must have a name that matches {host}")


def check_users_ca(users: Secret, peer: Secret) -> None:
    """Raise DeployError if the CA that verifies client certificates is unsafe or unusable."""
    cas, trusted = users["ca.crt"], peer.get("ca.crt", "")
    if not _certificates(cas) or "PRIVATE KEY" in cas:
        raise DeployError("ca.crt of tls.clientCaSecret must hold PEM certificates, and no key")
    if _public_keys(cas) & _public_keys(trusted) or any(
        _is_trusted(each + cas, trusted) for each in _certificates(cas)
    ):
        raise DeployError(
            "tls.clientCaSecret and the peer port share a CA, so any client certificate could act "
            "as a node; issue client certificates from another CA"
        )


def check_revocation_lists(users: Secret) -> None:
    """Raise DeployError if a node would not start with the secret's revocation lists."""
    revocations = Revocations("ca.crl")
    try:
        cas = map(ssl.PEM_cert_to_DER_cert, _certificates(users["ca.crt"]))
        revocations.authorities = [*map(certificate_id, cas)]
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
    return _openssl(
        f"req -x509 {_NEW_KEY} -days {CA_DAYS} -subj /CN=kvraft-{port}-ca-{secrets.token_hex(4)} "
        "-addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign,cRLSign"
    )


def _issue(site: Site, port: str) -> None:
    """Store a new certificate together with the trusted CAs."""
    trusted = {"ca.crt": site.read(f"{port}-ca")["trusted.crt"]}
    if port == "client":
        site.write("ca", trusted)
    site.write(f"{port}-tls", {**trusted, **_new_certificate(site, port)})


def _new_certificate(site: Site, port: str) -> Secret:
    """Return a key and its certificate. In this order, an interrupted renewal is still due."""
    ca = site.read(f"{port}-ca")
    usage = "serverAuth" if port == "client" else "serverAuth,clientAuth"
    lifetime = timedelta(seconds=site.certificate_lifetime_s)
    begin = datetime.now(UTC) - min(CLOCK_SKEW, lifetime / 20)
    request = _openssl(f"req -new {_NEW_KEY} -subj /CN=kvraft-{port}")
    key = request.partition("-----BEGIN CERTIFICATE REQUEST-----")[0]
    settings = _SIGNING.format(usage=usage, names=",".join(_names(site)))
    certificate = _openssl(
        "ca -batch -notext -config settings -name signing -cert ca -keyfile ca -in request "
        f"-startdate {begin:%Y%m%d%H%M%SZ} -enddate {begin + lifetime:%Y%m%d%H%M%SZ}",
        {"settings": settings, "ca": ca["ca.pem"], "request": request, "issued": ""},
    )
    return {"tls.key": key, "tls.crt": certificate}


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


def _parsed(pem: str) -> list[Certificate]:
    try:
        return [*certificates_in("".join(_certificates(pem)).encode())]
    except (ValueError, IndexError) as error:
        raise DeployError(f"a stored certificate is malformed: {error}") from error


def _public_keys(pem: str) -> set[str]:
    return {_openssl("x509 -in crt -noout -pubkey", {"crt": each}) for each in _certificates(pem)}


def _is_trusted(chain: str, trusted: str, options: str = "") -> bool:
    """Return whether the first certificate of a chain leads to a trusted certificate."""
    words = f"verify -partial_chain -trusted ca -untrusted crt {options} crt"
    files = {"ca": trusted, "crt": "".join(_certificates(chain))}
    return _run(words, files).returncode == 0


def _openssl(words: str, files: Mapping[str, str] | None = None) -> str:
    done = _run(words, files or {})
    if done.returncode:
        raise DeployError(f"openssl {words.split(maxsplit=1)[0]} failed: {done.stderr.strip()}")
    return done.stdout


def _run(words: str, files: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    """Run openssl in a private directory with these files, and without the system's settings."""
    with TemporaryDirectory() as folder:
        for name, text in files.items():
            Path(folder, name).write_text(text)
        return subprocess.run(  # noqa: S603 - the words are this module's own
            ["openssl", *words.split()],  # noqa: S607
            cwd=folder,
            env={**os.environ, "OPENSSL_CONF": os.devnull},
            capture_output=True,
            text=True,
            check=False,
        )
