"""Deployment steps for deploy/compose, a cluster with TLS and access control.

Its secrets are directories on shared volumes.
"""

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final

from kvraft.deploy import certificates, setup
from kvraft.deploy.site import (
    CLIENT_PORT,
    INITIAL_MEMBERS,
    MAX_MEMBERS,
    STATUS_S,
    DeployError,
    Secret,
    Site,
    wait,
)

NODES: Final = tuple(f"n{number}" for number in range(1, MAX_MEMBERS + 1))
SHARED: Final = ("ca", "client-tls", "peer-tls", "setup", "backup")
"""The secrets with a volume of their own. All others are on the volume `private`."""
PROBE_PORT: Final = 4382
LIFETIME: Final = "CERTIFICATE_LIFETIME_S"
LIFETIMES_S: Final = range(180, certificates.CA_DAYS * 86_400 + 1)


class Compose(Site):
    def __init__(self, root: Path = Path("/etc/kvraft")) -> None:
        self._root = root
        if given := os.environ.get(LIFETIME):
            if not given.isdecimal() or int(given) not in LIFETIMES_S:
                raise DeployError(
                    f"{LIFETIME} is {given!r}, but must be a number of seconds from "
                    f"{LIFETIMES_S[0]} to {LIFETIMES_S[-1]}"
                )
            self.certificate_lifetime_s = int(given)

    def _lock_file(self) -> Path:
        """Return a file that the containers `certificates` and `admin` share."""
        folder = self._root / "private"
        folder.mkdir(parents=True, exist_ok=True)
        return folder / ".lock"

    def _folder(self, name: str) -> Path:
        return self._root / name if name in SHARED else self._root / "private" / name

    def read(self, name: str) -> Secret:
        return {file.name: file.read_text() for file in self._folder(name).glob("[!.]*")}

    def write(self, name: str, secret: Secret) -> None:
        folder = self._folder(name)
        folder.mkdir(parents=True, exist_ok=True)
        for file, text in secret.items():
            new = folder / ".new"
            new.unlink(missing_ok=True)
            new.touch(0o644 if file.endswith(".crt") else 0o600)
            with new.open("w") as opened:
                opened.write(text)
                opened.flush()
                os.fsync(opened.fileno())
            new.replace(folder / file)
        for file in self.read(name).keys() - secret.keys():
            (folder / file).unlink()

    def deliver(self) -> None:
        """Do nothing: all containers see a change to a volume immediately."""

    def endpoint(self, number: int) -> str:
        return f"{NODES[number]}:{CLIENT_PORT}"

    def host_names(self) -> Sequence[str]:
        return NODES

    def running_hosts(self) -> Sequence[str]:
        found = []
        for name in NODES:
            with suppress(socket.gaierror):  # Docker resolves only the running containers
                socket.getaddrinfo(name, None)
                found.append(name)
        return found

    def reload_recovery_token(self) -> None:
        """Do nothing: the first node's container restarts the node when the token file changes."""

    def before(self) -> None:
        """Create or renew the certificates. On the project's first start, also plan the setup."""
        if not self.read("peer-tls"):  # which is created last
            setup.plan(self, "bootstrap")
        certificates.provide(self)

    def after(self) -> None:
        """Finish the setup, if any remains."""
        if self.read("setup"):
            certificates.renew_due(self)  # Docker restarts the containers without `before`
            setup.finish(self)
            wait(self._unready_node)

    def recover(self) -> None:
        """Replace the tokens that the cluster does not accept, and switch access control on."""
        wait(self._unready_node)  # n1 is about to restart
        setup.plan(self)
        try:
            self.after()
        finally:
            self.write("setup", {})  # withdraws the recovery token, also after an interruption

    def _unready_node(self) -> str | None:
        for name in NODES[:INITIAL_MEMBERS]:
            connection = HTTPConnection(name, PROBE_PORT, timeout=STATUS_S)
            try:
                connection.request("GET", "/readyz")
                if connection.getresponse().status != HTTPStatus.OK:
                    return f"{name} is not ready"
            except (OSError, HTTPException) as error:
                return f"{name} does not respond: {error}"
            finally:
                connection.close()
        return None
