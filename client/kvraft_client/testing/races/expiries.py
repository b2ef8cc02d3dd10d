"""The sets of leases that the fault "expire" can end before a call.

The fault stands for time that has passed, so a lease never expires before a lease that is certain
to be due first. Nor does it expire without the leases that the store ends in the same log entry.
"""

from collections.abc import Collection
from itertools import chain

from kvraft_client.testing.races.channels import Link
from kvraft_client.testing.races.footprints import named_keys
from kvraft_client.testing.races.store import Call, Lease, Store

RETENTION_S = 86_400.0
"""The TTL from which a lease counts as a retention period, which the fault does not end."""


def expirable(store: Store) -> dict[int, Lease]:
    """Return the leases that can expire before any call, by ID."""
    return {key: each for key, each in store.unmanaged_leases().items() if each.ttl_s < RETENTION_S}


def before_any_call(store: Store) -> list[frozenset[int]]:
    """Return up to two sets for each lease that can expire. In the first set, the time has passed
    before the younger leases began, so that they survive. In the second, it passes now.
    """
    leases = expirable(store)
    due = {key: (each.deadline, each.start) for key, each in leases.items()}
    found: dict[frozenset[int], None] = {}
    for last in sorted(leases, key=due.__getitem__):
        ended = frozenset(it for it in leases if due[it] < due[last]) | store.expiry_group(last)
        found[frozenset(it for it in ended if store.leases()[it].start <= due[last][1])] = None
        found[ended] = None
    return list(found)


def of_named_keys(store: Store, links: Collection[Link], call: Call) -> list[frozenset[int]]:
    """Return a set for each TTL key that a call names and that a stall could end. The set has the
    keys that the same client has written earlier, with at most the same TTL.

    A search tries these sets first. They are the only sets with the records of jobs, and released
    replays refer to their positions.
    """
    leases = {key: each for key, each in store.leases().items() if each.is_of_key}
    owners = {it: link for link in links for it in link.leases | link.setup_keys}
    ids = sorted(leases.keys() & owners.keys())
    named = named_keys(call, (key for it in ids for key in store.keys(it)))

    def ended_with(at: int, last: int) -> frozenset[int]:
        groups = {
            store.expiry_group(it)
            for it in ids[: at + 1]
            if owners[it] is owners[last] and leases[it].ttl_s <= leases[last].ttl_s
        }
        return frozenset(chain.from_iterable(groups))

    return [ended_with(at, it) for at, it in enumerate(ids) if named.intersection(store.keys(it))]
