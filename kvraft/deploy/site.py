"""What the deployment steps need from Kubernetes or Compose, and how the steps wait."""

import logging
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from kvraft.deploy.voters import certificate_problem, voter_problem
from kvraft.platforms import lock_file
from kvraft_client import Client
from kvraft_client._results.cluster import NodeStatus
from kvraft_client.errors import OutcomeUnknown, Unavailable, UpgradePending

logger = logging.getLogger(__name__)

Secret = Mapping[str, str]
"""The text of a secret's files, by file name."""

CLIENT_PORT: Final = 4379
PEER_PORT: Final = 4380
INITIAL_MEMBERS: Final = 3
MAX_MEMBERS: Final = 7
WAIT_S: Final = 600.0
"""Limit of each wait, which allows a node to load a large store."""
POLL_S: Final = 1.0
STATUS_S: Final = 2.0


class DeployError(Exception):
    """A step has failed or was refused. The message says why, and what to do."""


def wait(obstacle: Callable[[], str | None], limit_s: float = WAIT_S) -> None:
    """Poll until `obstacle` returns None, and print each new obstacle that it returns."""
    end, shown = time.monotonic() + limit_s, None
    while True:
        try:
            reason = obstacle()
        except (Unavailable, OutcomeUnknown, UpgradePending) as error:
            reason = str(error)
        if reason is None:
            return
        if time.monotonic() >= end:
            raise DeployError(f"gave up after {limit_s:g} s: {reason}")
        if reason != shown:
            logger.info("waiting: %s", reason)
        shown = reason
        time.sleep(POLL_S)


class Site(ABC):
    """The place where a cluster runs. Steps keep all their state in its secrets.

    | secret | files | readers |
    |---|---|---|
    | `client-ca`, `peer-ca` | `ca.pem`, `next.pem`, `trusted.crt` | the steps |
    | `client-tls`, `peer-tls` | `ca.crt`, `tls.key`, `tls.crt` | nodes |
    | `ca` | `ca.crt` | applications |
    | `admin`, `backup` | `token` | administrators; backup jobs and the archiver |
    | `setup`, until the setup ends | see setup.py | the first node |
    """

    is_secure: bool = True
    issued_ports: Sequence[str] = ("client", "peer")
    """The ports whose certificates are issued automatically. The user supplies any others."""
    certificate_lifetime_s: int = 365 * 86_400

    @abstractmethod
    def read(self, name: str) -> Secret:
        """Return a secret, which is empty if it does not exist."""

    @abstractmethod
    def write(self, name: str, secret: Secret) -> None:
        """Replace a secret, or delete it if `secret` is empty."""

    @abstractmethod
    def deliver(self) -> None:
        """Hasten the delivery of changed secrets to the running containers."""

    @abstractmethod
    def endpoint(self, number: int) -> str:
        """Return the client address of a node. The first node has the number 0."""

    @abstractmethod
    def host_names(self) -> Sequence[str]:
        """Return the DNS names under which clients reach the nodes."""

    @abstractmethod
    def running_hosts(self) -> Sequence[str]:
        """Return the address of each node that is running."""

    @abstractmethod
    def reload_recovery_token(self) -> None:
        """Try to restart the first node, which reads its recovery token only when it starts."""

    @abstractmethod
    def before(self) -> None:
        """Create what the nodes need, before they start or change."""

    @abstractmethod
    def after(self) -> None:
        """Bring the cluster into the wanted state, after the nodes were started or changed."""

    def _lock_file(self) -> Path:
        return Path(tempfile.gettempdir(), "kvraft-certificates.lock")

    @contextmanager
    def certificate_lock(self) -> Iterator[None]:
        """Keep the automatic renewal from overwriting an operator's change of the CAs."""
        with self._lock_file().open("a") as file:
            lock_file(file.fileno(), wait=True)
            yield

    def connect(self, endpoints: str | None = None, token: str | None = None) -> Client:
        """Return a client, by default for the initial members and as the administrator."""
        endpoints = endpoints or ",".join(map(self.endpoint, range(INITIAL_MEMBERS)))
        if not self.is_secure:
            return Client(endpoints, token="", sessions=False)
        token = token or self.read("admin").get("token")
        if token is None:
            raise DeployError("the administrator's token is missing: the setup has not finished")
        ca = self.read("client-tls")["ca.crt"].encode()
        return Client(endpoints, ca=ca, token=token, sessions=False)

    def statuses(self, count: int) -> list[NodeStatus]:
        """Return the statuses of the first `count` nodes.

        Raises Unavailable if an expired or untrusted certificate may hide the cluster's data.
        """
        with self.connect(",".join(map(self.endpoint, range(count)))) as kv:
            nodes = kv.status(timeout=STATUS_S)
        if not any(node.cluster_id for node in nodes) and (problem := certificate_problem(nodes)):
            raise Unavailable(problem)
        return nodes

    def voter_problem(self, count: int, leaving: str = "") -> str | None:
        """Return why the cluster of `count` nodes cannot spare the node `leaving`, or None."""
        return voter_problem(self.statuses(count), self.connect, leaving)
