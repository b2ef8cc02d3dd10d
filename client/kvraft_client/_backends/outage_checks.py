"""Lets the clients of one process take turns checking their endpoints during an outage.

Clients with the same endpoints share one `Turns` object, which decides which client checks next.
"""

import threading
from collections.abc import Hashable
from weakref import WeakValueDictionary

from kvraft_client._config.connection import ClientConfig
from kvraft_client._policy.outage import Outage, Turns
from kvraft_client._process.clocks import boot_time
from kvraft_client._process.forks import reset_in_child


class SharedTurns(Turns):
    """A `Turns` object, which schedules endpoint checks during an outage, with a mutex so that
    clients on several threads and event loops can share it.
    """

    def __init__(self, outage: Outage) -> None:
        super().__init__(outage)
        self.lock = threading.RLock()


_shared: WeakValueDictionary[Hashable, SharedTurns] = WeakValueDictionary()
"""The shared `Turns` objects, by endpoints and connection settings. The references are weak, so an
entry exists only while a client that is in an outage uses it.
"""
reset_in_child(_shared.clear)


def turns_for(config: ClientConfig, outage: Outage) -> SharedTurns:
    """Return the object that schedules a client's endpoint checks during an outage.

    Clients share the object if they have the same endpoints and channel factory, and either all or
    none of them use TLS. A client with a custom clock gets its own object.
    """
    made = SharedTurns(outage)
    if config.clock is not boot_time:  # The times of different clocks cannot be compared.
        return made
    route = (frozenset(config.endpoints), id(config.network), config.tls is None)
    return _shared.setdefault(route, made)
