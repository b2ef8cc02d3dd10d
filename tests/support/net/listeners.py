"""Certificates and raw connections for the tests of a real node's listeners."""

import socket
import ssl

import trustme

from tests.harness.waiting import LIMIT_S

PROBE = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"


class Site:
    """Nodes with an HTTP port and a metrics port, and certificates for them and their clients."""

    def __init__(self, machines):
        self.machines, self.node = machines, machines["n1"]
        self.folder = folder = machines.folder
        self.authority = trustme.CA()
        self.authority.cert_pem.write_to_path(folder / "ca.pem")
        self.ca = {"ca": str(folder / "ca.pem")}
        own = self.issue("127.0.0.1", key_type=trustme.KeyType.RSA)
        self.tls = [f"--client-tls-{part}={path}" for part, path in own.items()]

    def issue(self, name, authority=None, **options):
        """Return the paths `ca`, `cert` and `key` for a new certificate."""
        issued = (authority or self.authority).issue_cert(name, **options)
        cert, key = (str(self.folder / f"{name}.{part}") for part in ("pem", "key"))
        issued.cert_chain_pems[0].write_to_path(cert)
        issued.private_key_pem.write_to_path(key)
        return self.ca | {"cert": cert, "key": key}

    def start_single(self, *flags):
        self.node.serve("--single", *flags)
        self.node.logged("serving clients")


def ports(node):
    return ["--http-listen", node.http, "--metrics-listen", node.metrics]


def context_of(files, alpn):
    context = ssl.create_default_context(cafile=files["ca"])
    context.load_cert_chain(files["cert"], files["key"])
    context.set_alpn_protocols([alpn])
    return context


def dial(address):
    host, _, port = address.rpartition(":")
    return socket.create_connection((host, int(port)), LIMIT_S)
