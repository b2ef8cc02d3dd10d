"""The pipeline's own socket accepts and refuses the same certificates as grpcio."""

import socket
import ssl
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import cache
from ipaddress import ip_address

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvraft.formats import pem
from kvraft_client._backends.socket_link import Link, dial
from kvraft_client._backends.socket_tls import TlsSession
from kvraft_client._config.connection import configure
from kvraft_client._config.port_check import host_and_port
from kvraft_client._config.stream_choice import reason_for_grpcio
from kvraft_client._config.tls_files import TlsFiles
from kvraft_client._wire.http2 import Http2Pipeline
from kvraft_client._wire.rpc import STATUS
from tests.harness.commands import captured
from tests.harness.relay import Relay
from tests.harness.waiting import LIMIT_S

pytestmark = pytest.mark.tier("slow")

HOST = "n1.kv.test"
KEYS = {
    "P-256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "P-384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "P-521": lambda: ec.generate_private_key(ec.SECP521R1()),
    "RSA 1024": cache(lambda: rsa.generate_private_key(65537, 1024)),
    "RSA 2048": cache(lambda: rsa.generate_private_key(65537, 2048)),
    "Ed25519": ed25519.Ed25519PrivateKey.generate,
    "Ed448": ed448.Ed448PrivateKey.generate,
}


class Issued:
    """A certificate with its key. Like Kubernetes' CA, it has no key identifiers."""

    def __init__(
        self, issuer=None, *, names=(), cn=None, key="P-256", days=1, is_ca=False, more=()
    ):
        self.private = KEYS[key]()
        self.subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, cn or f"c{id(self)}")])
        signer, now = issuer or self, datetime.now(UTC)
        builder = x509.CertificateBuilder(
            signer.subject, self.subject, self.private.public_key(), x509.random_serial_number(),
            now - timedelta(9), now + timedelta(days),
        )  # fmt: skip
        if is_ca:
            builder = builder.add_extension(x509.BasicConstraints(True, None), critical=True)
        for each in (*more, *([x509.SubjectAlternativeName(map(_name, names))] if names else ())):
            builder = builder.add_extension(each, critical=False)
        digest = hashes.SHA256() if hasattr(signer.private, "key_size") else None
        self.cert = builder.sign(signer.private, digest).public_bytes(serialization.Encoding.PEM)
        self.key = self.private.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )


def _name(text):
    if text.startswith("IP:"):
        return x509.IPAddress(ip_address(text.removeprefix("IP:")))
    return x509.DNSName(text)


ROOT, STRANGER = Issued(is_ca=True), Issued(is_ca=True)
MIDDLE = Issued(ROOT, is_ca=True)


def leaf(issuer=ROOT, **options):
    return Issued(issuer, **{"names": [HOST], **options})


@pytest.fixture
def verdicts(start):
    """Return a function that says whether grpcio and the socket connect to a server."""
    node = start()

    def connect(served, *, ca=ROOT, chain=(), host=HOST, own=None, wants_own=False, version=None):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_ciphers("DEFAULT@SECLEVEL=0")
        context.set_alpn_protocols(["h2"])
        context.maximum_version = version or context.maximum_version
        pem.load_pair(context, b"".join(each.cert for each in (served, *chain)), served.key)
        if wants_own:
            context.verify_mode = ssl.CERT_REQUIRED
            pem.trust(context, ROOT.cert)
        files = TlsFiles(ca.cert, own and own.cert, own and own.key).last_good
        with Relay(node.endpoint, tls=context) as relay:
            return by_grpcio(relay.endpoint, files, host), by_socket(relay.endpoint, files, host)

    return connect


def by_grpcio(endpoint, files, host):
    options = [("grpc.ssl_target_name_override", host), ("grpc.enable_http_proxy", 0)]
    with grpc.secure_channel(endpoint, files.credentials, options) as channel:
        try:
            channel.unary_unary(STATUS.path)(b"", timeout=LIMIT_S)
        except grpc.RpcError:
            return False
        return True


def by_socket(endpoint, files, host):
    def new_link():
        tls, http2 = TlsSession(files, host), Http2Pipeline(host, (), 0, tls=True)
        return Link(socket.AF_INET, host_and_port(endpoint), tls, http2)

    try:
        link = dial([new_link], LIMIT_S, lambda: False)
    except OSError:
        return False
    with closing(link):
        return True


@pytest.mark.parametrize(
    ("host", "names", "cn", "is_accepted"),
    [
        (HOST, ["other.test", HOST], None, True),
        (HOST, ["n2.kv.test"], None, False),
        (HOST, ["N1.KV.test"], None, True),
        (f"{HOST}.", [HOST], None, True),
        (HOST, [f"{HOST}."], None, True),
        (HOST, ["*.kv.test"], None, True),
        ("n_1.kv.test", ["*.kv.test"], None, True),
        ("a.n1.kv.test", ["*.kv.test"], None, False),
        ("kv.test", ["*.kv.test"], None, False),
        ("kv.test", ["*.test"], None, True),
        (HOST, ["n*.kv.test"], None, False),
        (HOST, [], HOST, True),
        (HOST, [], "*.kv.test", True),
        (HOST, ["other.test"], HOST, False),
        (HOST, ["IP:127.0.0.1"], HOST, True),
        ("127.0.0.1", ["IP:127.0.0.1"], None, True),
        ("127.0.0.1", ["IP:127.0.0.2"], None, False),
        ("127.0.0.1", ["127.0.0.1"], None, True),
        ("127.0.0.1", [], "127.0.0.1", True),
        ("127.0.0.1", ["other.test"], "127.0.0.1", False),
        ("localhost", ["*"], None, False),
        ("::1", ["IP:::1"], None, True),
    ],
)
def test_names(verdicts, host, names, cn, is_accepted):
    assert verdicts(leaf(names=names, cn=cn), host=host) == (is_accepted, is_accepted)


def _usage(purpose):
    return leaf(more=[x509.ExtendedKeyUsage([purpose])])


def _below(issuer, **options):
    return {"served": leaf(issuer), **options}


SELF_SIGNED, NO_CA, EXPIRED_CA = leaf(None), Issued(ROOT), Issued(is_ca=True, days=-1)
PINNED = leaf()
SIGNATURES = x509.KeyUsage(True, *[False] * 8)
ONLY_ENCIPHERMENT = x509.KeyUsage(False, False, True, *[False] * 6)
CHAINS = {
    "a root without key identifiers": (True, _below(ROOT)),
    "another root": (False, _below(STRANGER)),
    "an intermediate CA": (True, _below(MIDDLE, chain=[MIDDLE])),
    "a missing intermediate CA": (False, _below(MIDDLE)),
    "trust in the intermediate CA only": (True, _below(MIDDLE, chain=[MIDDLE], ca=MIDDLE)),
    "an issuer that is no CA": (False, _below(NO_CA, chain=[NO_CA])),
    "an expired root": (False, _below(EXPIRED_CA, ca=EXPIRED_CA)),
    "an expired certificate": (False, {"served": leaf(days=-1)}),
    "a trusted self-signed certificate": (True, {"served": SELF_SIGNED, "ca": SELF_SIGNED}),
    "a server's usage": (True, {"served": _usage(ExtendedKeyUsageOID.SERVER_AUTH)}),
    "a client's usage": (False, {"served": _usage(ExtendedKeyUsageOID.CLIENT_AUTH)}),
    "a key that may not sign": (False, {"served": leaf(more=[ONLY_ENCIPHERMENT])}),
    "a key that may sign": (True, {"served": leaf(more=[SIGNATURES])}),
    "a pinned certificate": (True, {"served": PINNED, "ca": PINNED}),
    "TLS 1.2": (True, _below(ROOT, version=ssl.TLSVersion.TLSv1_2)),
    "no client certificate": (False, _below(ROOT, wants_own=True)),
    "a stranger's client certificate": (False, _below(ROOT, wants_own=True, own=leaf(STRANGER))),
}


@pytest.mark.parametrize("case", CHAINS)
def test_chains(verdicts, case):
    is_accepted, arguments = CHAINS[case]
    assert verdicts(**arguments) == (is_accepted, is_accepted)


@pytest.mark.parametrize(
    ("digest", "is_accepted"), [("sha1", True), ("sha512", True), ("md5", False)]
)
def test_digests(verdicts, tmp_path, digest, is_accepted):
    """cryptography refuses to sign with the older digests."""
    ca, served = Issued(is_ca=True, key="RSA 2048"), leaf()
    (tmp_path / "ca").write_bytes(ca.cert + ca.key)
    (tmp_path / "key").write_bytes(served.key)
    request = ["openssl", "req", "-new", "-subj", f"/CN={HOST}", "-key", "key", "-out", "request"]
    captured(request, cwd=tmp_path, check=True)
    sign = ["openssl", "x509", "-req", "-in", "request", "-CA", "ca", "-CAkey", "ca", f"-{digest}"]
    served.cert = captured(sign, cwd=tmp_path, check=True).stdout.encode()

    assert verdicts(served, ca=ca) == (is_accepted, is_accepted)


def test_a_root_that_only_grpcio_accepts_keeps_the_pipeline_on_grpcio(verdicts):
    root = Issued(is_ca=False)

    assert verdicts(leaf(root), ca=root) == (True, False)
    assert "no ordinary CA" in reason_for_grpcio("n1:1", configure("n1:1", ca=root.cert))


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("owner", ["server", "CA", "client"])
def test_key_types(verdicts, owner, key):
    ca = Issued(is_ca=True, key=key) if owner == "CA" else ROOT
    served = leaf(ca, key=key if owner == "server" else "P-256")
    own = leaf(key=key) if owner == "client" else None

    grpcio, own_socket = verdicts(served, ca=ca, own=own, wants_own=own is not None)

    assert own_socket == grpcio
    assert grpcio or key not in ("P-256", "P-384", "RSA 2048")
