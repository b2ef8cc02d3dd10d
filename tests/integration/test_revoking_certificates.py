"""The manual's commands revoke a certificate on all client ports of a running node."""

import ssl
from contextlib import ExitStack, suppress

import pytest
from guide import Page, Shell
from listeners import PROBE, context_of, dial

from kvraft_client import KvraftError


def is_served(connection):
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
    (settings := tmp_path / "n1.toml").write_text(
        shell.here(
            "\n".join(page.take(it, ["toml"])[0] for it in ("Nodes", "Revoking certificates"))
        )
    )
    node.serve("--single", f"--config={settings}", f"--http-listen={node.http}")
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
