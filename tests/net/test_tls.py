"""TLS settings: what the contexts demand, and errors that name the file."""

import ssl
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID

from kvraft.net.tls import (
    Certificates,
    ClientAuth,
    TlsError,
    TlsFiles,
    handshake_error,
    shares_authority,
)


def write(authority: trustme.CA, directory: Path, prefix: str, **more: datetime) -> TlsFiles:
    issued = authority.issue_cert("n1", **more)
    files = TlsFiles(*(str(directory / f"{prefix}-{what}.pem") for what in ("ca", "cert", "key")))
    authority.cert_pem.write_to_path(files.ca)
    issued.cert_chain_pems[0].write_to_path(files.cert)
    issued.private_key_pem.write_to_path(files.key)
    return files


@pytest.fixture
def files(tmp_path: Path) -> TlsFiles:
    return write(trustme.CA(), tmp_path, "a")


@pytest.mark.parametrize("side", ["server", "client"])
def test_both_sides_demand_a_certificate_of_the_authority_and_tls_1_2(files, side):
    context = getattr(Certificates(files), side)
    assert context.verify_mode is ssl.CERT_REQUIRED
    assert context.minimum_version is ssl.TLSVersion.TLSv1_2
    assert not context.check_hostname
    assert len(context.get_ca_certs()) == 1, "the configured authority and no other"


def test_pem_is_the_content_of_the_files(files):
    pem = Certificates(files).pem
    assert (pem.ca, pem.cert, pem.key) == tuple(
        Path(path).read_bytes() for path in (files.ca, files.cert, files.key)
    )


@pytest.mark.parametrize("what", ["ca", "cert", "key"])
def test_a_missing_file_is_named(files, what):
    broken = replace(files, **{what: "/nowhere/x.pem"})
    with pytest.raises(
        TlsError, match=f"TLS {what} file /nowhere/x.pem cannot be read: No such file"
    ):
        Certificates(broken)


@pytest.mark.parametrize("what", ["ca", "cert", "key"])
def test_an_invalid_file_is_named(files, what):
    path = getattr(files, what)
    Path(path).write_text("not PEM")
    with pytest.raises(TlsError, match=path):
        Certificates(files)


def test_a_key_of_another_certificate_is_refused(files, tmp_path):
    other = write(trustme.CA(), tmp_path, "b")
    with pytest.raises(TlsError, match=rf"{files.cert} and key file {other.key} do not match"):
        Certificates(replace(files, key=other.key))


def test_an_intermediate_authority_is_enough(tmp_path):
    """Some issuers hand out no other one, and gRPC accepts it too."""
    files = write(trustme.CA().create_child_ca(), tmp_path, "a")
    assert Certificates(files).fault is None


def test_an_encrypted_key_is_refused_without_a_prompt(files):
    key = load_pem_private_key(Path(files.key).read_bytes(), None)
    Path(files.key).write_bytes(
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret"))
    )
    with pytest.raises(TlsError, match="the key is encrypted"):
        Certificates(files)


def reissued(authority: trustme.CA) -> trustme.CA:
    """Return the same CA with a new certificate, as after an extension of its lifetime."""
    old = x509.load_pem_x509_certificate(authority.cert_pem.bytes())
    key: Any = load_pem_private_key(authority.private_key_pem.bytes(), None)
    period = old.not_valid_before_utc, old.not_valid_after_utc
    builder = x509.CertificateBuilder(
        old.subject, old.subject, key.public_key(), 1, *period, [*old.extensions]
    )
    new = builder.sign(key, SHA256()).public_bytes(Encoding.PEM)
    return trustme.CA.from_pem(new, authority.private_key_pem.bytes())


RELATIVES = {
    "unrelated": (lambda root: (root, trustme.CA()), False),
    "siblings": (lambda root: (root.create_child_ca(), root.create_child_ca()), False),
    "peers below": (lambda root: (root.create_child_ca(), root), False),
    "same": (lambda root: (root, root), True),
    "reissued": (lambda root: (root, reissued(root)), True),
    "clients below": (lambda root: (root, root.create_child_ca()), True),
    "clients far below": (lambda root: (root, root.create_child_ca().create_child_ca()), True),
}


@pytest.mark.parametrize("relation", RELATIVES)
def test_a_ca_is_shared_if_the_peer_port_accepts_a_clients_certificate(tmp_path, relation):
    relatives, is_shared = RELATIVES[relation]
    peer_ca, client_ca = relatives(trustme.CA())
    peers, clients = write(peer_ca, tmp_path, "a"), write(client_ca, tmp_path, "b")
    issued = client_ca.issue_cert("alice")
    issued.private_key_and_cert_chain_pem.write_to_path(clients.cert)
    issued.private_key_pem.write_to_path(clients.key)
    peer, client = Certificates(peers), Certificates(clients)
    client.client.verify_mode = ssl.CERT_NONE

    assert (handshake_error(client.client, peer.server, None) is None) == is_shared
    assert shares_authority(peer.pem, client.pem) == is_shared


@pytest.mark.parametrize("changed", [0, 1], ids=["peers", "clients"])
def test_a_reload_does_not_make_the_peers_share_a_ca(files, tmp_path, changed):
    planes = files, write(trustme.CA(), tmp_path, "b")
    peer, client = map(Certificates, planes)
    peer.keep_apart_from(client)
    used, bundle = (peer, client)[changed], Path(planes[changed].ca)
    old = used.pem

    bundle.write_bytes(old.ca + Path(planes[1 - changed].ca).read_bytes())
    assert not used.refresh()
    with pytest.raises(TlsError, match="a root CA of their own"):
        used.refresh()
    assert used.pem == old

    bundle.write_bytes(old.ca + trustme.CA().cert_pem.bytes())
    assert [used.refresh(), used.refresh()] == [False, True]


def test_a_chain_under_the_peers_root_reloads_if_clients_have_no_ca(tmp_path):
    root, chain = trustme.CA(), str(tmp_path / "chain.pem")

    def issue():
        issued = root.create_child_ca().issue_cert("127.0.0.1")
        issued.private_key_and_cert_chain_pem.write_to_path(chain)

    issue()
    client = Certificates(TlsFiles(chain, chain, chain), client_auth=ClientAuth.NONE)
    Certificates(write(root, tmp_path, "a")).keep_apart_from(client)
    issue()

    assert [client.refresh(), client.refresh()] == [False, True]


def test_files_that_changed_are_read_once_they_stay_the_same(files, tmp_path):
    used = Certificates(files)
    first = used.pem
    assert [used.refresh() for _ in range(3)] == [False] * 3
    newer = write(trustme.CA(), tmp_path, "b")
    for name in ("ca", "cert", "key"):
        Path(getattr(files, name)).write_bytes(Path(getattr(newer, name)).read_bytes())
        assert not used.refresh(), "another file may follow"
    assert (used.pem, used.refresh()) == (first, True)
    assert used.pem.cert == Path(newer.cert).read_bytes()
    assert not used.refresh()


@pytest.mark.parametrize("harm", ["missing", "empty", "another pair"])
def test_an_invalid_new_file_is_reported_once_and_the_old_one_stays(files, tmp_path, harm):
    used, key = Certificates(files), Path(files.key)
    old, server, whole = used.pem, used.server, key.read_bytes()
    if harm == "missing":
        key.unlink()
    else:
        other = Path(write(trustme.CA(), tmp_path, "b").key).read_bytes()
        key.write_bytes(b"" if harm == "empty" else other)
    assert not used.refresh()
    with pytest.raises(TlsError, match=files.key):
        used.refresh()
    assert not used.refresh(), "it was said"
    assert (used.pem, used.server) == (old, server)
    key.write_bytes(whole + b"\n")
    assert [used.refresh(), used.refresh()] == [False, True]


@pytest.mark.parametrize(
    ("days", "words"), [(-1, "certificate has expired"), (1, "unable to get local issuer")]
)
def test_a_renewed_certificate_that_peers_would_refuse_is_not_used(tmp_path, days, words):
    authority = trustme.CA()
    files = write(authority, tmp_path, "a")
    issuer = authority if days < 0 else trustme.CA()

    def renew() -> None:
        ends = datetime.now(UTC) + timedelta(days=days)
        wrong = write(issuer, tmp_path, "b", not_after=ends)
        Path(wrong.cert).replace(files.cert)
        Path(wrong.key).replace(files.key)

    used = Certificates(files)
    old = used.pem
    renew()
    assert not used.refresh()
    with pytest.raises(TlsError, match=f"{files.cert} is not valid under ca file .*{words}"):
        used.refresh()
    assert used.pem == old
    restarted = Certificates(files)  # clients may know its authority from elsewhere
    renew()
    assert [restarted.refresh(), restarted.refresh()] == [False, True]


def test_a_certificate_that_is_not_valid_yet_is_used_later(tmp_path, monkeypatch):
    authority = trustme.CA()
    files = write(authority, tmp_path, "a")
    used = Certificates(files)
    write(authority, tmp_path, "a", not_before=datetime.now(UTC) + timedelta(hours=1))
    assert not used.refresh()
    with pytest.raises(TlsError, match="certificate is not yet valid"):
        used.refresh()
    assert not used.refresh(), "it was said"
    monkeypatch.setattr("kvraft.net.tls._fault", lambda *_, **__: None)  # the hour is over
    assert used.refresh()
    assert used.pem.cert == Path(files.cert).read_bytes()


def renewed(files: TlsFiles, authority: trustme.CA, *names: str, **more: Any) -> None:
    """Replace the certificate of `files`, and its key."""
    issued = authority.issue_cert(*names, **more)
    issued.cert_chain_pems[0].write_to_path(files.cert)
    issued.private_key_pem.write_to_path(files.key)


def for_servers_only(files: TlsFiles, authority: trustme.CA) -> None:
    """Sign the certificate of `files` again, with one extended key usage."""
    signer = load_pem_private_key(authority.private_key_pem.bytes(), None)
    before = x509.load_pem_x509_certificate(Path(files.cert).read_bytes())
    builder = x509.CertificateBuilder(
        before.issuer,
        before.subject,
        before.public_key(),
        x509.random_serial_number(),
        before.not_valid_before_utc,
        before.not_valid_after_utc,
    )
    for each in before.extensions:
        is_usage = isinstance(each.value, x509.ExtendedKeyUsage)
        value = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]) if is_usage else each.value
        builder = builder.add_extension(value, each.critical)
    signed = builder.sign(signer, SHA256())
    Path(files.cert).write_bytes(signed.public_bytes(Encoding.PEM))


@pytest.mark.parametrize("is_known", [False, True])
def test_a_certificate_for_clients_is_not_replaced_by_one_that_names_another_host(
    tmp_path, is_known
):
    """Clients may know its authority from elsewhere: it need not be the one that signs theirs."""
    authority = trustme.CA()
    files = write(trustme.CA() if is_known else authority, tmp_path, "a")
    renewed(files, authority, "10.0.0.1", "kv.example.com")
    used = Certificates(files, host="10.0.0.1", for_grpc=True)
    renewed(files, authority, "10.0.0.2", "kv.example.com")
    assert not used.refresh()
    with pytest.raises(TlsError, match=r"not valid for '10\.0\.0\.1'"):
        used.refresh()
    renewed(files, authority, "10.0.0.1")
    assert [used.refresh(), used.refresh()] == [False, True]


def test_a_certificate_that_servers_alone_may_use_is_good_for_clients(tmp_path):
    """Public authorities issue only such ones by now."""
    authority = trustme.CA()
    files = write(authority, tmp_path, "a")
    used, peers = Certificates(files, host="n1", for_grpc=True), Certificates(files)
    for_servers_only(files, authority)
    assert [used.refresh(), used.refresh()] == [False, True]
    assert not peers.refresh()
    with pytest.raises(TlsError, match="unsuitable certificate purpose"):
        peers.refresh()
