"""The state that all parts of one client share."""

import threading
from math import inf
from sys import is_finalizing

from kvraft_client._config import redirection
from kvraft_client._config.connection import ClientConfig
from kvraft_client._policy.endpoints import Endpoints
from kvraft_client._process.uwsgi import is_uwsgi_master
from kvraft_client._results.metrics import Metrics


class ClientState:
    """A client's settings and its knowledge of the endpoints.

    A login, a fork or a test fixture replaces these attributes, so do not keep copies of them.
    """

    def __init__(self, config: ClientConfig, quiet_s: float) -> None:
        self.own_config = config
        """The application's settings. `config` differs while a test redirects the client."""
        self.config = config = redirection.redirected(config)
        self.now = config.clock
        self.uniform = config.random.random
        """Returns random numbers in [0, 1)."""
        self.metrics = Metrics()
        self.lock = threading.RLock()
        """Protects the state that concurrent calls share, here and in the rest of the client."""
        self.endpoints = Endpoints(config.endpoints, quiet_s)
        self.is_closed = False

    @property
    def checks_in_background(self) -> bool:
        """Whether tasks may check the nodes. An in-memory store has no other node, and uWSGI's
        master must not run threads.
        """
        is_real = self.config.memory is None and self.config.simulated is None
        return is_real and not (self.is_closed or is_uwsgi_master() or is_finalizing())

    @property
    def cluster_id(self) -> int:
        """The ID of the client's cluster, or 0 if not known yet. A restored cluster has a new
        ID.
        """
        return self.endpoints.cluster_id

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses of the endpoints that the client currently uses."""
        return self.endpoints.addresses

    @property
    def preferred(self) -> str:
        """The endpoint that most probably belongs to the leader, even if it has failed recently."""
        with self.lock:
            return self.endpoints.choose(inf) or self.addresses[0]
