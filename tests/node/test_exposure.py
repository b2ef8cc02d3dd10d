"""Which listeners a node refuses. `test_unprotected_listeners.py` tries them on a real network."""

import socket

import pytest
import trustme

from kvraft.config import load
from kvraft.node.exposure import UnprotectedError, require_protection
from tests.support.net.listener_table import HOST, PORTS, Cell, cells, write_certificates


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    write_certificates(folder := tmp_path_factory.mktemp("certificates"))
    return folder


def refusal(*options, **environment):
    try:
        require_protection(load(["--single", "--data-dir=d", *options], environment))
    except UnprotectedError as error:
        return str(error)
    return ""


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", HOST, "0.0.0.0", "[::]"])
@pytest.mark.parametrize("listener", PORTS)
def test_an_unprotected_listener_needs_insecure(folder, listener, host):
    for cell in cells(listener, [host]):
        told = refusal(*cell.options(folder))
        is_final = not cell.is_protected and listener == "peer-listen" and cell.requires_access

        assert (f"{host}:{PORTS[listener]}" in told) == bool(told) != cell.is_protected, cell
        assert ("KVRAFT_INSECURE=true" in told) == (bool(told) and not is_final), cell
        assert bool(refusal(*cell.options(folder), KVRAFT_INSECURE="true")) == is_final, cell


@pytest.mark.parametrize(
    ("listener", "tls", "remedy"),
    [
        ("listen", "off", "--client-tls-cert"),
        ("listen", "optional", "--require-access-control"),
        ("http-listen", "none", "--client-tls-auth required"),
        ("peer-listen", "off", "--peer-tls-cert"),
        ("peer-listen", "optional", "--peer-tls-optional"),
        ("peer-listen", "shared", "--peer-tls-ca"),
    ],
)
def test_the_refusal_names_the_missing_setting(folder, listener, tls, remedy):
    assert remedy in refusal(*Cell(listener, HOST, tls, requires_access=False).options(folder))


@pytest.mark.parametrize("host", ["0", "*", "[::0]", "[::ffff:0.0.0.0]", f"[::ffff:{HOST}]"])
def test_no_spelling_hides_an_address_beyond_loopback(host):
    assert refusal(f"--listen={host}:4379", f"--advertise={HOST}:4379")


def test_one_address_beyond_loopback_exposes_a_host_name(monkeypatch):
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (it, 1)) for it in ("127.0.1.1", HOST)]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    assert refusal("--listen=both:4379")
    found.pop()
    assert not refusal("--listen=both:4379")


def test_one_refusal_names_every_unprotected_listener_but_not_the_metrics():
    metrics = f"--metrics-listen={HOST}:4382"
    told = refusal(metrics, *(f"--{name}={HOST}:{port}" for name, port in PORTS.items()))

    assert [port for port in range(4379, 4383) if f"{HOST}:{port}" in told] == [4379, 4380, 4381]
    assert not refusal(metrics)


def test_clients_without_certificates_have_no_ca_to_share_with_the_peers(tmp_path):
    root = trustme.CA()
    root.cert_pem.write_to_path(ca := tmp_path / "root.pem")
    issued = root.create_child_ca().issue_cert(HOST)
    issued.private_key_and_cert_chain_pem.write_to_path(chain := tmp_path / "chain.pem")
    options = [f"--listen={HOST}:4379", f"--peer-listen={HOST}:4380", f"--peer-tls-ca={ca}"]
    options += [f"--{a}-tls-{b}={chain}" for a in ("client", "peer") for b in ("cert", "key")]
    options.append("--require-access-control")

    assert not refusal(*options, "--client-tls-auth=none")
    for more in (f"--client-tls-ca={chain}",), (f"--client-tls-ca={ca}", "--client-tls-auth=none"):
        assert "accepts clients' certificates" in refusal(*options, *more)
