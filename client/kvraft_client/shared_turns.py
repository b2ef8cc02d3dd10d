"""Finds the `Turns` object that the clients of this process with the same endpoints share."""

import threading
from collections.abc import Hashable
from weakref import WeakValueDictionary

from kvraft_client.config import ClientConfig
from kvraft_client.environment import boot_time
from kvraft_client.forks import reset_in_child
from kvraft_client.policy.outage import Outage, Turns


class SharedTurns(Turns):
    """Turns with a mutex, for clients on several threads and event loops."""

    def __init__(self, outage: Outage) -> None:
        super().__init__(outage)
        self.lock = threading.RLock()


_shared: WeakValueDictionary[Hashable, SharedTurns] = WeakValueDictionary()
"""The turns of the current outages. Only clients that are in an outage keep an entry alive."""
reset_in_child(_shared.clear)


def turns_for(config: ClientConfig, outage: Outage) -> SharedTurns:
    """Return the turns of all clients that reach the same endpoints in the same way."""
    made = SharedTurns(outage)
    if config.clock is not boot_time:  # The times of different clocks cannot be compared.
        return made
    route = (frozenset(config.endpoints), id(config.network), config.credentials is None)
    return _shared.setdefault(route, made)
