"""Running nodes refuse a revoked certificate on every port that verifies certificates."""

import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
import trustme

from kvraft_client import KvraftError
from tests.harness.waiting import until
from tests.support.manual.guide import Page, Shell, mutual_tls_settings
from tests.support.net.listeners import PROBE, context_of, dial
from tests.support.net.revocation_lists import crl

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]


def is_served(connection):
    """Ask in a new thread. After a broken pipe, OpenSSL keeps the error in the thread's queue, and
    Python would raise it again for the next connection.
    """
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(responds, connection).result()


def responds(connection):
    response = b""
    with suppress(ConnectionError, ssl.SSLError):
        connection.sendall(PROBE)
        while not response.endswith(b"alive\n") and (more := connection.recv(4096)):
            response += more
    return bool(response)


def test_a_revoked_certificate_loses_its_connections_and_gets_no_new_ones(machines, tmp_path):
    shell, page, node = Shell(tmp_path, {"/etc/kvraft": tmp_path}), Page("tls.md"), machines["n1"]
    create, revoke = page.take("Revoking certificates")
    shell.issue_certificates()
    shell.run(create)
    (with_list,) = page.take("Revoking certificates", ["toml"])
    (settings := tmp_path / "n1.toml").write_text(shell.here(mutual_tls_settings() + with_list))
    node.serve("--single", "--rejoin=false", f"--config={settings}", f"--http-listen={node.http}")
    node.logged("serving clients")
    ca = {"ca": f"{tmp_path}/clients-ca.pem"}
    alice, other = (
        ca | {"cert": f"{tmp_path}/{name}.pem", "key": f"{tmp_path}/{name}.key"}
        for name in ("alice", "n2")
    )
    with ExitStack() as stack:

        def connect():
            return [
                stack.enter_context(context.wrap_socket(dial(port), server_hostname="127.0.0.1"))
                for context in (context_of(files, "http/1.1") for files in (alice, other))
                for port in (node.endpoint, node.http)
            ]

        revoked, kept = (stack.enter_context(node.client(**files)) for files in (alice, other))
        revoked.put("a", "1")
        connections = connect()
        assert all(map(is_served, connections))

        shell.run(revoke)
        node.logged("reloaded the revocation list")

        assert [*map(is_served, connections)] == [False, False, True, True]
        assert [*map(is_served, connect())] == [False, False, True, True]
        with pytest.raises(KvraftError):
            revoked.put("a", "2", timeout=1.0)
        assert kept.get("a").version == 1
        node.logged("TLS handshake", "revoked", "clients.crl")


@pytest.mark.long
def test_a_revoked_leader_is_cut_off_until_it_has_a_new_certificate(machines, tmp_path):
    authority, listed = trustme.CA(), tmp_path / "crl"
    authority.cert_pem.write_to_path(tmp_path / "ca")
    listed.write_bytes(crl(authority))

    def issue(node):
        pair = authority.issue_cert(node.name).private_key_and_cert_chain_pem
        pair.write_to_path(node.folder / "pair")

    for node in machines:
        issue(node)
        node.options += [f"--peer-tls-{it}={node.folder}/pair" for it in ("cert", "key")]
        node.options += [f"--peer-tls-ca={tmp_path}/ca", f"--peer-tls-crl={listed}"]
    revoked = machines.start().leader()
    others = [node for node in machines if node is not revoked]

    listed.write_bytes(crl(authority, revoked.folder / "pair"))

    for node in others:
        node.logged("connections closed: 2")
    with others[0].client() as kv:
        revision = kv.put("a", "1").mod_revision
    revoked.logged("WARNING", "is revoked")
    until(lambda: not revoked.is_leader())
    assert not revoked.is_ready()
    assert revoked.status().revision < revision

    issue(revoked)
    with revoked.client() as kv:
        assert kv.get("a").version == 1
