"""Owner IDs: one for each task or thread, shared by all locks that it takes.

The store uses owner IDs to detect deadlocks. Each task has its own ID, so that one task waiting
for another task of the same process is not reported as a deadlock.
"""

import os
import socket
from contextvars import ContextVar
from typing import Any
from weakref import ref

OWNER_BYTES = 64
"""Maximum length in bytes that the store allows for a lock owner's ID."""
_HOST_CHARACTERS = 24
"""Maximum number of characters of the host name in a lock owner's ID."""
_NAME_CHARACTERS = 16
"""Maximum number of characters of the task or thread name in a lock owner's ID."""

_current: ContextVar[tuple[ref[Any], int, bytes] | None] = ContextVar("kvraft_owner", default=None)
"""Caches the lock owner ID of the current task or thread. The ID is stored with its task or thread
and its PID, so that a child task or forked process does not reuse its parent's ID.
"""


def owner_of(runner: Any, name: str) -> bytes:
    """Return the ID that identifies a task or thread as a lock owner. The ID is human-readable,
    because operators see it when they list a lock's holders and waiters.
    """
    known = _current.get()
    if known is not None and known[0]() is runner and known[1] == os.getpid():
        return known[2]
    made = _new_owner(name)
    _current.set((ref(runner), os.getpid(), made))
    return made


def _new_owner(name: str) -> bytes:
    """Return a unique owner ID of the form host/pid/name/random, within the store's size limit."""
    host = _ascii(socket.gethostname(), _HOST_CHARACTERS)
    label = _ascii(name, _NAME_CHARACTERS)
    return f"{host}/{os.getpid()}/{label}/{os.urandom(5).hex()}".encode()[-OWNER_BYTES:]


def _ascii(text: str, characters: int) -> str:
    return "".join(each if each.isascii() and each.isprintable() else "?" for each in text)[
        :characters
    ]
