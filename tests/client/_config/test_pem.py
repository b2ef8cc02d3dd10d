"""Certificate files as editors, scripts and mounted secrets write them."""

from base64 import b64encode

import grpc
import pytest
import trustme

from kvraft.formats.pem import PemError, authorities, certificates, private_key
from kvraft.net.tls import Certificates, TlsError, TlsFiles
from kvraft_client import Client, InvalidRequest

MARK = b"\xef\xbb\xbf"
ONE, TWO = trustme.CA(), trustme.CA()
ISSUED = ONE.issue_cert("127.0.0.1")
CERT, KEY = ISSUED.cert_chain_pems[0].bytes(), ISSUED.private_key_pem.bytes()
FIRST, SECOND = ONE.cert_pem.bytes(), TWO.cert_pem.bytes()

AS_LEFT = {
    "a mark before the second": FIRST + MARK + SECOND,
    "marks before both": MARK + FIRST + MARK + SECOND,
    "no last newline": FIRST.rstrip() + SECOND.rstrip(),
    "blank lines": b"\n\n" + FIRST + b"\n \n" + SECOND + b"\n\n\n",
    "lines of Windows": (FIRST + SECOND).replace(b"\n", b"\r\n"),
    "UTF-16": (FIRST + SECOND).decode().encode("utf-16"),
    "indented": b"".join(b"    " + line for line in (FIRST + SECOND).splitlines(keepends=True)),
    "comments": b"# ours\n" + FIRST + b"subject=CN = \xfc\n" + SECOND,
}


@pytest.mark.parametrize("left", AS_LEFT)
def test_every_authority_of_a_file_is_trusted(left, tmp_path):
    """gRPC stops at the first invalid line, which would exclude later authorities."""
    ca, cert, key = (tmp_path / name for name in ("ca", "cert", "key"))
    ca.write_bytes(AS_LEFT[left])
    cert.write_bytes(MARK + CERT.rstrip())
    key.write_bytes(MARK + KEY + b"\n\n")
    files = TlsFiles(str(ca), str(cert), str(key))

    used = Certificates(files)
    assert (used.pem.ca, used.pem.cert) == (FIRST + SECOND, CERT)
    assert len(used.server.get_ca_certs()) == 2


@pytest.mark.parametrize("left", AS_LEFT)
def test_a_client_trusts_every_authority_of_a_file_too(left, start, tmp_path):
    server = TWO.issue_cert("127.0.0.1")
    pair = (server.private_key_pem.bytes(), server.cert_chain_pems[0].bytes())
    node = start(credentials=grpc.ssl_server_credentials([pair], FIRST, require_client_auth=True))
    (tmp_path / "ca").write_bytes(AS_LEFT[left])
    with Client(node.endpoint, ca=tmp_path / "ca", cert=MARK + CERT.rstrip(), key=MARK + KEY) as kv:
        assert kv.put("k", "v").version == 1


HARMED = {
    "empty": b"",
    "blank": b" \n\n",
    "only a mark": MARK,
    "no PEM": b"x",
    "cut off": FIRST[:200],
    "cut off behind a whole one": KEY + CERT + FIRST[:200],
}


@pytest.mark.parametrize("harmed", HARMED)
@pytest.mark.parametrize("what", ["ca", "cert", "key"])
def test_a_file_that_is_being_written_is_named(harmed, what, tmp_path):
    """gRPC would abort the process, or trust the public authorities instead."""
    paths = {name: tmp_path / f"{name}.pem" for name in ("ca", "cert", "key")}
    for name, content in (("ca", FIRST), ("cert", CERT), ("key", KEY)):
        paths[name].write_bytes(content)
    paths[what].write_bytes(HARMED[harmed])

    with pytest.raises(InvalidRequest, match=rf"{what} \S*{what}\.pem"):
        Client("a:1", **paths)
    with pytest.raises(InvalidRequest, match=rf"{what} \(given as bytes\)"):
        Client("a:1", **{**paths, what: HARMED[harmed]})
    with pytest.raises(TlsError, match=rf"TLS {what} file \S*{what}\.pem"):
        Certificates(TlsFiles(**{name: str(path) for name, path in paths.items()}))


def test_an_invalid_certificate_is_named_by_its_position():
    harmed = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    with pytest.raises(PemError, match="certificate 2 of 2"):
        authorities(FIRST + harmed)


def test_a_key_of_another_certificate_is_refused_by_the_client(tmp_path):
    other = TWO.issue_cert("a").private_key_pem.bytes()
    with pytest.raises(InvalidRequest, match="do not match"):
        Client("a:1", cert=CERT, key=other)


def test_the_content_of_a_file_can_be_given_as_text():
    """As secrets from the environment. Taken for a path, the key would appear in the error."""
    Client("a:1", ca=FIRST.decode(), cert=CERT.decode(), key=KEY.decode()).close()
    with pytest.raises(InvalidRequest) as raised:
        Client("a:1", cert=CERT.decode(), key=KEY.decode()[:-60])
    assert str(raised.value).startswith("cannot use key (given as text): a PEM block is incomplete")


def test_line_ends_in_text_may_be_escaped(start):
    server = ONE.issue_cert("127.0.0.1")
    pair = (server.private_key_pem.bytes(), server.cert_chain_pems[0].bytes())
    node = start(credentials=grpc.ssl_server_credentials([pair]))
    with Client(node.endpoint, ca=FIRST.decode().replace("\n", "\\n")) as kv:
        assert kv.put("k", "v").version == 1


@pytest.mark.parametrize(
    "secret", [b64encode(KEY).decode(), "MIIEvQ" * 50], ids=["base64", "no frame"]
)
def test_a_key_given_in_place_of_a_path_is_not_printed(secret):
    with pytest.raises(InvalidRequest, match=r"base64|given as text") as refused:
        Client("127.0.0.1:1", cert=CERT, key=secret)
    assert secret[:20] not in str(refused.value)
    assert refused.value.__suppress_context__  # which names the path too


def test_an_empty_setting_names_no_file():
    with pytest.raises(InvalidRequest, match="ca is empty"):
        Client("a:1", ca="")


def test_one_file_may_hold_the_key_and_the_certificate(tmp_path):
    both = tmp_path / "both.pem"
    both.write_bytes(KEY + CERT)
    Client("a:1", cert=both, key=both).close()
    assert (certificates(KEY + CERT), private_key(KEY + CERT)) == (CERT, KEY)


def test_without_files_in_memory_the_pair_is_checked_all_the_same(monkeypatch, tmp_path):
    monkeypatch.delattr("os.memfd_create", raising=False)  # some builds of Python lack it
    Client("a:1", cert=CERT, key=KEY).close()
    with pytest.raises(InvalidRequest, match="do not match"):
        Client("a:1", cert=CERT, key=TWO.issue_cert("a").private_key_pem.bytes())


def test_key_types_known_only_to_openssl_are_accepted(tmp_path):
    ca = tmp_path / "ca"
    ca.write_bytes(FIRST.replace(b" CERTIFICATE", b" TRUSTED CERTIFICATE"))
    for name, content in (("cert", CERT), ("key", KEY)):
        (tmp_path / name).write_bytes(content)
    files = TlsFiles(*(str(tmp_path / name) for name in ("ca", "cert", "key")))
    assert len(Certificates(files).server.get_ca_certs()) == 1
