"""When certificates end: as they were issued, and told where that is soon."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import NameOID

from kvraft.net.cert_reload import CertificateReloader
from kvraft.net.tls import Certificates, TlsError, TlsFiles
from kvraft.net.x509_fields import Certificate, certificates_in, in_force
from tests.harness.commands import run_python
from tests.support.net.odd_certificates import unreadable, with_negative_serial


@pytest.mark.parametrize("year", [2031, 2071])  # the form of a date changes in 2050
def test_the_end_is_read(year):
    end = datetime(year, 2, 3, 4, 5, 6, tzinfo=UTC)
    issued = trustme.CA().issue_cert("n1", not_after=end)

    (found,) = certificates_in(b"".join(each.bytes() for each in issued.cert_chain_pems))

    assert (found.end, found.key) == (end, "P-256")


@pytest.mark.parametrize(("days", "verb"), [(-1, "expired"), (10, "expires"), (300, "")])
def test_a_node_warns_of_a_certificate_that_ends_soon(tmp_path, days, verb):
    authority = trustme.CA()
    now = datetime.now(UTC).replace(microsecond=0)
    end = now + timedelta(days=days)
    issued = authority.issue_cert("n1", not_before=now - timedelta(90), not_after=end)
    files = TlsFiles(*(str(tmp_path / name) for name in ("ca", "cert", "key")))
    authority.cert_pem.write_to_path(files.ca)
    issued.cert_chain_pems[0].write_to_path(files.cert)
    issued.private_key_pem.write_to_path(files.key)

    used = Certificates(files)
    assert used.end == end
    told = [*map(str, CertificateReloader({"client": None, "peer": used}).problems())]
    assert told == [f"a certificate in {files.cert} {verb} on {end.date()}; renew it"][: days < 30]


@pytest.mark.parametrize(("hours", "due"), [(1, False), (15, False), (17, True), (25, True)])
def test_certificates_of_a_day_are_due_in_their_last_third(hours, due):
    begin = datetime(2031, 2, 3, tzinfo=UTC)
    found = Certificate(begin, begin + timedelta(days=1), "RSA")

    assert found.is_due(begin + timedelta(hours=hours)) == due


def signed(key, authority: tuple | None = None, days: int = 9) -> x509.Certificate:
    """Return a certificate for a key, signed by itself or by another (certificate, key)."""
    now, name = datetime.now(UTC), x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "n1")])
    issuer, by = (name, key) if authority is None else (authority[0].subject, authority[1])
    digest = None if isinstance(by, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    return (
        x509.CertificateBuilder(issuer, name, key.public_key(), 7, now, now + timedelta(days))
        .add_extension(x509.BasicConstraints(ca=authority is None, path_length=None), critical=True)
        .sign(by, digest)
    )


def write(folder: Path, node_key, ca_key=None, **days: int) -> TlsFiles:
    """Write files for a node whose keys are given."""
    folder.mkdir(exist_ok=True)
    ca_key = ca_key or ec.generate_private_key(ec.SECP256R1())
    authority = signed(ca_key, days=days.get("authority", 99))
    own = signed(node_key, (authority, ca_key), days=days.get("own", 9))
    pem = serialization.Encoding.PEM
    key = node_key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    files = TlsFiles(*(str(folder / name) for name in ("ca", "cert", "key")))
    Path(files.ca).write_bytes(authority.public_bytes(pem))
    Path(files.cert).write_bytes(own.public_bytes(pem))
    Path(files.key).write_bytes(key)
    return files


KEYS = {
    "RSA": lambda: rsa.generate_private_key(65537, 2048),
    "P-256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "P-384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "P-521": lambda: ec.generate_private_key(ec.SECP521R1()),
    "Ed25519": ed25519.Ed25519PrivateKey.generate,
    "another type": lambda: ec.generate_private_key(ec.SECP256K1()),
}


@pytest.mark.parametrize("name", KEYS)
def test_keys_that_grpc_does_not_take_are_refused_for_clients_only(tmp_path, name):
    files = write(tmp_path, KEYS[name]())
    (found,) = certificates_in(Path(files.cert).read_bytes())

    assert found.key == name
    Certificates(files)  # for peers, whose TLS is Python's
    if name in ("RSA", "P-256", "P-384"):
        Certificates(files, for_grpc=True)
    else:
        with pytest.raises(TlsError, match=f"does not support .{name}.: use RSA, P-256 or P-384"):
            Certificates(files, for_grpc=True)


def test_a_key_that_grpc_does_not_take_never_replaces_a_good_one(tmp_path):
    files = write(tmp_path, KEYS["P-256"]())
    used = Certificates(files, for_grpc=True)
    before = used.pem
    write(tmp_path, KEYS["Ed25519"]())

    assert not used.refresh()
    with pytest.raises(TlsError, match="Ed25519"):
        used.refresh()
    assert used.pem == before
    assert "Ed25519" in used.trouble


def test_with_http_such_a_key_is_taken_but_never_in_place_of_a_good_one(tmp_path):
    files = write(tmp_path, KEYS["Ed25519"]())
    used = Certificates(files, for_grpc=True, for_http=True)
    (problem,) = CertificateReloader({"client": used}).problems()
    assert "key that gRPC does not support (Ed25519)" in problem.fact

    write(tmp_path, KEYS["RSA"]())
    assert [used.refresh(), used.refresh()] == [False, True]
    assert not [*CertificateReloader({"client": used}).problems()]

    write(tmp_path, KEYS["Ed25519"]())
    assert not used.refresh()
    with pytest.raises(TlsError, match="Ed25519"):
        used.refresh()


def test_an_authority_whose_signatures_grpc_cannot_check_is_refused(tmp_path):
    with pytest.raises(TlsError, match=r"ca file .* signatures gRPC cannot verify"):
        Certificates(write(tmp_path, KEYS["P-256"](), KEYS["another type"]()), for_grpc=True)
    Certificates(write(tmp_path, KEYS["P-256"](), KEYS["Ed25519"]()), for_grpc=True)


def test_the_authority_counts_if_it_ends_first(tmp_path):
    files = write(tmp_path, KEYS["P-256"](), own=99, authority=5)
    used = Certificates(files)

    own, authority = (used.first[f"a certificate in {path}"] for path in (files.cert, files.ca))
    assert used.end == authority.end < own.end


def test_an_authority_that_has_ended_counts_only_while_it_is_needed(tmp_path):
    """People leave the old one in the file: nobody who needs it gets in anyway."""
    now = datetime.now(UTC)
    old, new, other = (
        Certificate(now - timedelta(9), now + timedelta(days), "RSA", name, name)
        for days, name in ((-1, "old"), (90, "new"), (90, "other"))
    )
    by_old, by_new = (old._replace(subject="n1"), new._replace(subject="n1"))

    assert [*in_force([old, new], by_new)] == [new]
    assert [*in_force([old], by_new)] == [old]
    assert [*in_force([old, other], by_old)] == [old, other]
    renewed = new._replace(subject="old")
    assert [*in_force([old, renewed], by_old)] == [renewed], "the same authority, with a new end"


def test_one_of_several_certificates_in_a_file_is_named_by_its_position(tmp_path):
    files = write(tmp_path, KEYS["P-256"](), own=99, authority=400)
    before = Path(files.ca).read_bytes()
    write(tmp_path / "other", KEYS["P-256"](), authority=9)
    Path(files.ca).write_bytes(before + (tmp_path / "other" / "ca").read_bytes())

    own, authority = Certificates(files).first
    assert own == f"a certificate in {files.cert}"
    assert authority == f"certificate 2 of 2 in {files.ca}"


def test_an_unreadable_authority_loses_only_its_warning(tmp_path):
    files = write(tmp_path, KEYS["P-256"](), own=99, authority=5)
    ca, odd = Path(files.ca), trustme.CA()
    ca.write_bytes(unreadable(odd.cert_pem.bytes(), odd) + ca.read_bytes())
    assert certificates_in(ca.read_bytes())[0] is None

    used = Certificates(files, for_grpc=True)

    assert len(used.server.get_ca_certs()) == 2
    assert [*used.first] == [f"a certificate in {files.cert}", f"certificate 2 of 2 in {files.ca}"]


@pytest.mark.tier("slow")
def test_a_serial_number_that_is_not_positive_causes_no_warning():
    odd = trustme.CA()
    pem = with_negative_serial(odd.cert_pem.bytes(), odd)
    code = f"from kvraft.net.x509_fields import *; print(certificates_in({pem})[0].is_ca)"

    done = run_python("-W", "error", "-c", code)

    assert (done.stdout, done.stderr) == ("True\n", "")


def test_an_unreadable_file_is_reported_until_it_is_restored(tmp_path):
    files = write(tmp_path, KEYS["P-256"]())
    used, key = Certificates(files), Path(files.key)
    away = key.rename(tmp_path / "away")
    used.refresh()
    with pytest.raises(TlsError, match="cannot be read"):
        used.refresh()
    assert not used.refresh()
    assert f"TLS key file {files.key} cannot be read" in used.trouble

    away.rename(key)
    assert [used.refresh(), used.refresh()] == [False, True]
    assert used.trouble is None
