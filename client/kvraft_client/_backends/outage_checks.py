"""Lets the clients of one process share the checks of their endpoints during an outage.

Clients with the same endpoints share one `CheckSchedule`, which decides which client checks next.
"""

import threading
from collections.abc import Hashable
from weakref import WeakValueDictionary

from kvraft_client._config.connection import ClientConfig
from kvraft_client._policy.outage import CheckSchedule, Outage
from kvraft_client._process.clocks import boot_time
from kvraft_client._process.forks import reset_in_child


class SharedSchedule(CheckSchedule):
    """A `CheckSchedule` with a mutex, which clients on several threads and event loops share."""

    def __init__(self, outage: Outage) -> None:
        super().__init__(outage)
        self.lock = threading.RLock()


_shared: WeakValueDictionary[Hashable, SharedSchedule] = WeakValueDictionary()
"""The shared schedules, by endpoints and connection settings. The references are weak, so an
entry exists only while a client that is in an outage uses it.
"""
reset_in_child(_shared.clear)


def schedule_for(config: ClientConfig, outage: Outage) -> SharedSchedule:
    """Return the object that schedules a client's endpoint checks during an outage.

    Clients share the object if they have the same endpoints and channel factory, and either all or
    none of them use TLS. A client with a custom clock gets its own object.
    """
    made = SharedSchedule(outage)
    if config.clock is not boot_time:  # The times of different clocks cannot be compared.
        return made
    route = (frozenset(config.endpoints), id(config.network), config.tls is None)
    return _shared.setdefault(route, made)
