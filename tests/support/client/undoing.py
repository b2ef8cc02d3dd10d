"""A client whose transactions a test can overtake or interrupt."""

import pytest

from kvraft_client import Client
from kvraft_client.testing import MemoryStore


class InterruptedUndoError(Exception):
    """Stands for the end of the process that runs an undo."""


class OvertakenClient(Client):
    """Calls `before` and `after` around each transaction."""

    def before(self):
        """Write keys, as another client would."""

    def after(self):
        """Write keys, or interrupt the undo."""

    def txn(self, **arguments):
        self.before()
        result = super().txn(**arguments)
        self.after()
        return result


def interrupt():
    raise InterruptedUndoError


def once(action):
    """Return a function that calls `action` at its first call only."""
    waiting = [action]
    return lambda: waiting and waiting.pop()()


def values(kv, prefix=""):
    return {each.key.decode(): each.value.decode() for each in kv.list(prefix)}


def next_revision(kv):
    """Return the moment of the store's next change."""
    return f"rev:{kv.history(prefix='', limit=1).revision + 1}"


@pytest.fixture
def store():
    with MemoryStore() as found:
        yield found


@pytest.fixture
def kv(store):
    with Client(store.endpoints, timeout=60) as client:
        yield client


@pytest.fixture
def undoer(store):
    with OvertakenClient(store.endpoints, timeout=60) as client:
        yield client
