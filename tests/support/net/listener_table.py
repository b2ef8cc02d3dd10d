"""Every combination of a listener with an address, a TLS mode and an access mode."""

from itertools import product
from typing import NamedTuple

import trustme

HOST = "10.0.0.1"
PORTS = {"listen": 4379, "peer-listen": 4380, "http-listen": 4381}
CLIENT_TLS = ("off", "none", "optional", "required")
"""No TLS, and the values of `client_tls_auth`."""
PEER_TLS = ("off", "optional", "shared", "required")


class Cell(NamedTuple):
    """One listener's settings. The node's other listeners are on loopback."""

    listener: str
    host: str
    tls: str
    requires_access: bool

    @property
    def is_protected(self):
        if self.host in ("127.0.0.1", "localhost") or self.tls == "required":
            return True
        return self.listener != "peer-listen" and self.tls != "off" and self.requires_access

    def options(self, folder):
        """Return the node's flags, with the files of `write_certificates`."""

        def files(plane, authority):
            return [f"--{plane}-tls-{it}={folder}/{authority}.{it}" for it in ("ca", "cert", "key")]

        hosts = dict.fromkeys(PORTS, "127.0.0.1") | {self.listener: self.host}
        words = [f"--{name}={hosts[name]}:{port}" for name, port in PORTS.items()]
        words += [
            f"--peer-advertise={HOST}:4380",
            f"--require-access-control={self.requires_access}",
        ]
        if self.tls == "off":
            return words
        if self.listener != "peer-listen":
            return [*words, *files("client", "clients"), f"--client-tls-auth={self.tls}"]
        words += files("client", "clients")
        words += files("peer", "clients" if self.tls == "shared" else "peers")
        return [*words, "--peer-tls-optional"] if self.tls == "optional" else words


def cells(listener, hosts):
    modes = PEER_TLS if listener == "peer-listen" else CLIENT_TLS
    return [Cell(listener, *each) for each in product(hosts, modes, (False, True))]


def write_certificates(folder):
    for name in ("clients", "peers"):
        authority = trustme.CA()
        issued = authority.issue_cert(HOST, "127.0.0.1")
        authority.cert_pem.write_to_path(folder / f"{name}.ca")
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}.cert")
        issued.private_key_pem.write_to_path(folder / f"{name}.key")
