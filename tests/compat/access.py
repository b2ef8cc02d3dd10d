"""Certificates and users, which work the same on kvraft and on etcd."""

import re
import secrets
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import trustme

from tests.compat.programs import LIMIT_S, environment
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.harness.commands import captured


def issue_certificates(folder: Path, *users: str, authority: trustme.CA | None = None) -> Path:
    """Write a CA, and a certificate for the server and for each user, whose common name it is."""
    authority = authority or trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    for name in ("server", *users):
        host = "127.0.0.1" if name == "server" else f"{name}.test"  # etcd needs a name here
        issued = authority.issue_cert(host, common_name=name)
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}.pem")
        issued.private_key_pem.write_to_path(folder / f"{name}.key")
    return folder


def tls_options(folder: Path, name: str, flags: str) -> list[str]:
    """Return a program's three `flags`, with the CA and with the certificate and key of `name`."""
    files = ("ca.pem", f"{name}.pem", f"{name}.key")
    return [f"{flag}={folder / file}" for flag, file in zip(flags.split(), files, strict=True)]


@dataclass
class Access:
    """How a test closes its cluster."""

    commands: Sequence[str]
    """The commands of etcdctl that create the test's user."""
    tls: Path | None = None
    """A folder from `issue_certificates`, which includes the user `root`."""
    is_enabled: bool = False

    def close(self, cluster: Cluster) -> None:
        """Create the users, enable authentication, and check that a stranger is refused."""
        scheme = "http" if self.tls is None else "https"
        common = [tools.etcdctl(), f"--endpoints={scheme}://{cluster[0].endpoint}"]
        common += [f"--{each}-timeout={LIMIT_S}s" for each in ("dial", "command")]

        def run(line: str, user: str = "root") -> subprocess.CompletedProcess[str]:
            files = tls_options(self.tls, user, "--cacert --cert --key") if self.tls else []
            command = [*common, *files, *line.split()]
            return captured(command, env=environment())

        for line in (f"user add root:{secrets.token_hex()}", *self.commands, "auth enable"):
            assert (done := run(line)).returncode == 0, done.stderr
        assert re.search("user name is empty|permission denied", run("get a", "server").stderr)
        self.is_enabled = True
