"""Turns: lock requests that only decide which client tries next to change a contended key.

A turn protects nothing, because the write stays a compare-and-set. It therefore has no lease, no
owner and no usable fencing token, and nothing extends it. Every replica enforces the bounds below,
so a change needs a new cluster version.
"""

TURN_MS = 1_000
"""Time after its grant at which a turn lapses, and for which a finished turn is remembered."""
TURN_WAIT_MS = 10_000
"""Maximum wait for a turn."""
TURNS = 2_000
"""Maximum number of granted and queued turns (about 25 ms to remove, and at most 6 MB)."""

_NAMESPACE = b"\xff" * 513
"""Begins the name of each turn in the lock table. A lock name has at most 512 bytes, so no lock,
fencing token or guard can name a turn, and the turns sort after all locks.
"""


def turn_name(key: bytes) -> bytes:
    """Return the name under which the lock table holds the turns on a key."""
    return _NAMESPACE + key


def turn_key(name: bytes) -> bytes:
    """Return the key of a turn's name."""
    return name.removeprefix(_NAMESPACE)


def is_turn_name(name: bytes) -> bool:
    """Return whether a name in the lock table belongs to a turn."""
    return name > _NAMESPACE
