"""Revocation lists: their formats, handshakes, reloads and open peer connections."""

import asyncio
import ssl
import threading
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kvraft.config import load
from kvraft.config.values import ConfigError
from kvraft.formats.pem import private_key
from kvraft.net import cert_reload, tls
from kvraft.net.cert_reload import CertificateReloader
from kvraft.net.revocation import RevocationError
from kvraft.net.tls import Certificates, ClientAuth, TlsError, TlsFiles
from kvraft.problems import Code
from tests.harness.commands import captured
from tests.harness.waiting import eventually
from tests.support.consensus.peer_plane import free_addresses, make, running
from tests.support.frameworks.scheduling import loop_scheduler
from tests.support.net.odd_certificates import unreadable
from tests.support.net.revocation_lists import crl, name_of

pytestmark = pytest.mark.tier("slow")

CA, OTHER_CA = trustme.CA(), trustme.CA()


class Site:
    """A node's files, and the certificates `good` and `stolen`."""

    def __init__(self, folder):
        self.folder, self.ca, self.list = folder, folder / "ca", folder / "crl"
        self.trust(CA)
        self.node = replace(self.issue("node"), crl=str(self.list))
        self.good, self.stolen = self.issue("good"), self.issue("stolen")

    def trust(self, *authorities):
        self.ca.write_bytes(b"".join(each.cert_pem.bytes() for each in authorities))

    def issue(self, name, authority=CA):
        path = str(self.folder / name)
        authority.issue_cert(name).private_key_and_cert_chain_pem.write_to_path(path)
        return TlsFiles(str(self.ca), path, path)

    def start(self, content, **options):
        self.list.write_bytes(content)
        self.tls = Certificates(self.node, **options)

    def reload(self, content):
        self.list.unlink()
        assert not self.tls.refresh_lists()
        self.list.write_bytes(content)
        assert [self.tls.refresh_lists(), self.tls.refresh_lists()] == [False, True]

    def accepts(self, files):
        with suppress(RevocationError):
            return bool(handshake(Certificates(files).client, self.tls.server))
        return False

    def refuses_only_stolen(self):
        return self.accepts(self.good) and not self.accepts(self.stolen)

    def warnings(self):
        return [each.code for each in CertificateReloader({"peer": self.tls}).problems()]


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


def handshake(client, server, session=None):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(down, up, session=session), server.wrap_bio(up, down, server_side=True)
    for side in sides * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert all(side.version() for side in sides)
    return sides[0]


@pytest.mark.parametrize("auth", [ClientAuth.REQUIRED, ClientAuth.OPTIONAL])
def test_only_the_listed_certificate_is_refused(site, auth):
    site.start(crl(CA, site.stolen.cert), client_auth=auth)
    assert site.refuses_only_stolen()
    assert site.warnings() == []


def as_der(text):
    return x509.load_pem_x509_crl(text.encode()).public_bytes(Encoding.DER)


SAVED = {
    "DER": lambda *lists: b"".join(map(as_der, lists)),
    "DER with line ends": lambda *lists: b"".join(as_der(it) + b"\r\n" for it in lists),
    "CRLF": lambda *lists: "".join(lists).replace("\n", "\r\n").encode(),
    "no last line end": lambda *lists: "".join(it.strip() for it in lists).encode(),
    "UTF-8 marks": lambda *lists: b"".join(it.encode("utf-8-sig") for it in lists),
    "UTF-16": lambda *lists: b"".join(it.encode("utf-16") for it in lists),
    "UTF-16 appended": lambda first, last: first.encode() + last.encode("utf-16-le"),
    "appended to UTF-16": lambda first, last: first.encode("utf-16") + last.encode(),
    "comments": lambda *lists: "".join(f"01. März\n{it}\x1a" for it in lists).encode(),
    "short label": lambda first, last: (first + last.replace("X509 ", "")).encode(),
    "with its CA": lambda *lists: CA.cert_pem.bytes() + "".join(lists).encode(),
}


@pytest.mark.parametrize("form", SAVED)
def test_the_last_list_of_a_file_counts_however_it_was_saved(site, form):
    site.trust(CA, OTHER_CA)
    site.start(SAVED[form](crl(OTHER_CA).decode(), crl(CA, site.stolen.cert).decode()))
    assert site.refuses_only_stolen()


def test_a_list_may_spell_its_issuer_differently(site):
    parts = [x509.NameAttribute(it.oid, it.value.upper()) for it in name_of(CA)]
    site.start(crl(CA, site.stolen.cert, issuer=x509.Name(parts[::-1])))
    assert site.refuses_only_stolen()


def test_a_list_revokes_only_certificates_of_its_own_ca(site):
    site.trust(CA, OTHER_CA)
    site.start(crl(OTHER_CA, site.good.cert))
    assert site.accepts(site.good)
    site.reload(crl(OTHER_CA, site.good.cert) + crl(CA, site.stolen.cert))
    assert site.refuses_only_stolen()


@pytest.mark.parametrize(("age_days", "warnings"), [(9, [Code.REVOCATION_LIST_OUTDATED]), (-9, [])])
def test_a_list_is_enforced_outside_its_dates(site, age_days, warnings):
    site.start(crl(CA))
    site.reload(content := crl(CA, site.stolen.cert, age_days=age_days))
    assert (site.refuses_only_stolen(), site.warnings()) == (True, warnings)
    site.start(content)
    assert (site.refuses_only_stolen(), site.warnings()) == (True, warnings)


def test_a_session_cannot_be_resumed_after_the_revocation(site):
    site.start(crl(CA))
    client, server = Certificates(site.stolen).client, site.tls.server
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    first = handshake(client, server)
    second = handshake(client, server, first.session)
    assert second.session_reused
    site.reload(crl(CA, site.stolen.cert))
    with pytest.raises(RevocationError):
        handshake(client, server, second.session)


@pytest.mark.parametrize("is_in_ca_file", [False, True])
def test_an_intermediate_ca_can_be_revoked(site, is_in_ca_file):
    intermediate = CA.create_child_ca()
    intermediate.cert_pem.write_to_path(path := site.folder / "intermediate")
    site.stolen = site.issue("below", intermediate.create_child_ca())
    site.trust(CA, *[intermediate] * is_in_ca_file)
    site.start(crl(CA))
    client, server = Certificates(site.stolen).client, site.tls.server
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    session = handshake(client, server).session
    assert handshake(client, server, session).session_reused

    site.reload(crl(CA, path))

    assert site.refuses_only_stolen()
    with pytest.raises(RevocationError):
        handshake(client, server, session)


def test_a_list_works_with_certificates_that_only_openssl_reads(site):
    intermediate = CA.create_child_ca()
    intermediate.cert_pem.write_to_path(path := site.folder / "intermediate")
    below, revoked = site.issue("below", intermediate), crl(CA, site.stolen.cert)
    site.ca.write_bytes(unreadable(CA.cert_pem.bytes(), CA) + unreadable(path.read_bytes(), CA))
    for files in (site.good, site.stolen):
        key = private_key(content := Path(files.cert).read_bytes())
        Path(files.cert).write_bytes(key + unreadable(content, CA))

    site.start(revoked)
    assert (site.refuses_only_stolen(), site.accepts(below), site.warnings()) == (True, True, [])
    site.reload(crl(CA, path))
    assert not site.accepts(below)


def test_a_list_works_with_a_ca_in_the_format_of_openssl(site):
    purposes = bytes.fromhex("3016301406082b0601050507030106082b06010505070302")
    der = ssl.PEM_cert_to_DER_cert(CA.cert_pem.bytes().decode()) + purposes
    site.ca.write_text(ssl.DER_cert_to_PEM_cert(der).replace(" CERT", " TRUSTED CERT"))
    site.start(crl(CA, site.stolen.cert))
    assert site.refuses_only_stolen()


def test_a_list_may_be_signed_with_sha1(site):
    CA.private_key_pem.write_to_path(site.folder / "ca.key")
    (site.folder / "index").touch()
    (site.folder / "settings").write_text("[ca]\ndatabase=index\n")
    command = "openssl ca -config settings -name ca -cert ca -keyfile ca.key -md sha1 -crldays 1"
    captured([*command.split(), "-revoke", "stolen"], cwd=site.folder)
    issued = captured([*command.split(), "-gencrl"], cwd=site.folder)
    site.start(issued.stdout.encode())
    assert site.refuses_only_stolen()


def test_the_signature_of_every_list_is_checked(site):
    site.trust(CA, OTHER_CA)
    with pytest.raises(TlsError, match="signature is wrong"):
        site.start(crl(CA, issuer=name_of(OTHER_CA)))


def test_a_refused_list_is_parsed_again_only_if_it_or_the_loaded_cas_change(site, monkeypatch):
    def poll():
        for _ in range(5):
            with suppress(TlsError):
                site.tls.refresh_lists()
        return parse.call_count, site.warnings()

    site.start(crl(CA))
    monkeypatch.setattr(tls, "revocation_lists", parse := Mock(wraps=tls.revocation_lists))
    site.list.write_bytes(crl(CA)[:-40])
    assert poll() == (1, [Code.REVOCATION_LIST_INVALID])
    site.list.write_bytes(crl(OTHER_CA) + crl(CA, site.stolen.cert))
    site.trust(CA, OTHER_CA)
    assert poll() == (2, [Code.REVOCATION_LIST_INVALID])

    assert [site.tls.refresh(), site.tls.refresh()] == [False, True]

    assert poll() == (3, [])
    assert site.refuses_only_stolen()


UNUSABLE = {
    "empty": b"",
    "certificate": CA.cert_pem.bytes(),
    "DER certificate": ssl.PEM_cert_to_DER_cert(CA.cert_pem.bytes().decode()),
    "truncated PEM": crl(CA) + crl(CA)[:-40],
    "truncated DER": crl(CA, encoding=Encoding.DER)[:-1],
    "PEM without its start": crl(CA) + crl(CA)[40:],
    "DER after PEM": crl(CA) + crl(CA, encoding=Encoding.DER),
    "PEM after DER": crl(CA, encoding=Encoding.DER) + crl(CA),
    "bad base64": b"-----BEGIN X509 CRL-----\nA\n-----END X509 CRL-----",
    "other CA": crl(OTHER_CA),
    "wrong signature": crl(OTHER_CA, issuer=name_of(CA), age_days=2),
    "delta": crl(CA, extension=x509.DeltaCRLIndicator(1)),
}


@pytest.mark.parametrize("kind", UNUSABLE)
def test_an_unusable_list_prevents_a_start_and_does_not_replace_a_good_one(site, kind):
    with pytest.raises(TlsError, match=site.node.crl):
        site.start(UNUSABLE[kind])
    site.start(crl(CA, site.stolen.cert))
    with pytest.raises(TlsError, match=site.node.crl):
        site.reload(UNUSABLE[kind])
    assert site.refuses_only_stolen()
    assert site.warnings() == [Code.REVOCATION_LIST_INVALID]


def test_only_a_newer_list_of_the_same_ca_ends_a_revocation(site):
    site.trust(CA, OTHER_CA)
    site.start(crl(CA, site.stolen.cert))
    for content in (crl(CA, age_days=0.5), crl(OTHER_CA)):
        with pytest.raises(TlsError):
            site.reload(content)
    assert site.refuses_only_stolen()
    site.reload(crl(CA))
    assert (site.accepts(site.stolen), site.warnings()) == (True, [])


def test_a_node_reports_that_its_own_certificate_is_revoked(site):
    site.start(crl(CA, site.node.cert))
    assert site.warnings() == [Code.CERTIFICATE_REVOKED]


@pytest.mark.parametrize(
    ("plane", "conflict"),
    [
        ("client", "--grpc-server=grpcio"),
        ("client", "--client-tls-auth=none"),
        ("peer", "--peer-tls-optional"),
    ],
)
def test_settings_that_would_not_enforce_a_list_are_refused(site, plane, conflict):
    base = ["--single", f"--data-dir={site.folder}", "--peer-listen=127.0.0.1:1"]
    *tls, listed = (f"--{plane}-tls-{it}={site.ca}" for it in ("ca", "cert", "key", "crl"))
    assert getattr(load([*base, *tls, listed], {}), f"{plane}_tls").crl == str(site.ca)
    for flags in ([*tls, listed, conflict], [listed], [*tls, f"{listed}-missing"]):
        with pytest.raises(ConfigError, match=f"--{plane}-tls-c"):
            load([*base, *flags], {})


@asynccontextmanager
async def reloading(site, monkeypatch):
    monkeypatch.setattr(cert_reload, "POLL_S", 0.01)
    task = asyncio.create_task(CertificateReloader({"peer": site.tls}).run(loop_scheduler()))
    try:
        yield
    finally:
        task.cancel()


@pytest.mark.asyncio
async def test_a_revoked_peer_is_cut_off_in_both_directions(site, monkeypatch):
    site.start(crl(CA))
    addresses = dict(zip("abc", free_addresses(3), strict=True))
    used = {"a": site.tls, "b": Certificates(site.stolen), "c": Certificates(site.good)}
    a, b, c = (make(name, addresses, tls=tls) for name, tls in used.items())
    count = a.saw.count
    async with running(c, b, a), reloading(site, monkeypatch):
        await eventually(lambda: count("out up") == count("in up") == 2)
        site.list.write_bytes(crl(CA, site.stolen.cert))
        await eventually(lambda: count("out down", "b") and count("in down", "b"))
        await eventually(lambda: count("dial failed", "b") and a.counters["handshakes_failed"])
        assert [count(it) for it in ("out up", "in up", "out down", "in down")] == [2, 2, 1, 1]


@pytest.mark.asyncio
async def test_lists_reload_off_the_event_loop_even_beside_a_bad_certificate(site, monkeypatch):
    site.start(crl(CA))
    site.list.write_bytes(crl(CA, site.stolen.cert))
    (site.folder / "node").unlink()
    threads = set()

    def recording(method):
        return lambda *given, **more: threads.add(threading.get_ident()) or method(*given, **more)

    with monkeypatch.context() as patch:
        for name in ("stat", "read_bytes"):
            patch.setattr(Path, name, recording(getattr(Path, name)))
        async with reloading(site, patch):
            await eventually(lambda: site.warnings() and site.tls.revocations.lists[0].serials)
    assert threads
    assert threading.get_ident() not in threads
    assert site.refuses_only_stolen()
