"""How `kvraft-deploy` handles errors of the Kubernetes API, against a scripted server."""

import json
import ssl
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from ipaddress import ip_address
from threading import Thread

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kvraft.deploy import kubernetes_api
from kvraft.deploy.site import DeployError

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

DISCONNECT = None


def write_old_certificates(folder):
    """Write a CA and a server's pair without key identifiers and key usage, as in old clusters."""
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("ca", "server")}
    address = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    issuer, now = x509.Name.from_rfc4514_string("CN=ca"), datetime.now(UTC)
    for name, extension in (
        ("ca", x509.BasicConstraints(ca=True, path_length=0)),
        ("server", address),
    ):
        subject, key = x509.Name.from_rfc4514_string(f"CN={name}"), keys[name]
        builder = x509.CertificateBuilder(
            issuer, subject, key.public_key(), 1, now, now + timedelta(1)
        )
        signed = builder.add_extension(extension, critical=False).sign(keys["ca"], SHA256())
        secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (folder / f"{name}.crt").write_bytes(signed.public_bytes(Encoding.PEM) + secret)
    return folder / "server.crt"


@pytest.fixture
def answering(tmp_path, monkeypatch):
    """Return a function that takes the statuses of all responses, and returns a client."""
    script = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if status := script.pop(0):
                body = json.dumps({"path": self.path, "code": status}).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        def do_POST(self):
            self.do_GET()

    def client(*statuses):
        script.extend(statuses)
        return kubernetes_api.Api()

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(write_old_certificates(tmp_path))
    for file in ("namespace", "token"):
        (tmp_path / file).write_text("shop")
    monkeypatch.setattr(kubernetes_api, "ACCOUNT", tmp_path)
    monkeypatch.setattr(kubernetes_api, "POLL_S", 0)
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_port))
        Thread(target=server.serve_forever, args=(0.01,)).start()
        yield client
        server.shutdown()
    assert script == []


def test_transient_errors_are_retried(answering):
    assert answering(DISCONNECT, 429, 500, 503, 403, 403, 200).get("pods/a")["code"] == 200


def test_a_creation_whose_response_was_lost_returns_the_object(answering):
    api = answering(DISCONNECT, 409, 200)

    assert api.request("POST", "secrets", {"metadata": {"name": "a"}})["path"].endswith("secrets/a")


def test_a_refused_eviction_is_not_retried(answering):
    assert answering(429).request("POST", "pods/a/eviction", tolerated=(429,)) == {}


@pytest.mark.parametrize("statuses", [(409,), (422,), (403, 404)])
def test_a_refusal_is_final(answering, statuses):
    with pytest.raises(DeployError, match=str(statuses[0])):
        answering(*statuses).request("POST", "secrets", {"metadata": {"name": "a"}})


def test_a_deleted_account_is_attributed_to_the_timeout_of_helm(answering, monkeypatch):
    monkeypatch.setattr(kubernetes_api, "RETRY_S", 0)

    with pytest.raises(DeployError, match="--timeout"):
        answering(403, 401).get("pods/a")
