"""Relays between the nodes of a cluster, with which a test isolates nodes."""

from contextlib import ExitStack, contextmanager
from itertools import permutations

from tests.harness.relay import Cut, Relay


@contextmanager
def relayed_peers(cluster):
    """Make the nodes dial each other through relays from their next start.

    Yield a function that isolates the given nodes, and heals the links between all others.
    """
    links = {}

    def isolate(*nodes):
        for ends, link in links.items():
            link.cut(Cut.STALL if {*ends} & {*nodes} else None)

    with ExitStack() as stack:
        for source, target in permutations(cluster, 2):
            links[source, target] = link = stack.enter_context(Relay(target.peer))
            source.options += ["--dial", f"{target.name}={link.endpoint}"]
        yield isolate
