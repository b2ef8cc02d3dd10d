"""Names commands in the notes of an exception from `apply`. The node logs them before it exits.

The notes contain no keys or values, because operators paste them into bug reports.
"""

from collections.abc import Sequence
from typing import Final

from kvraft.core.format.commands import Command, Request, Resolve, unwrapped
from kvraft.core.tables.deduplication import named

NAMED_COMMANDS: Final = 8
"""Maximum number of commands in one note."""


def described(wrapped: Command) -> str:
    """Return a command's kind and its request ID."""
    command = unwrapped(wrapped)
    kind = type(command.mutation if isinstance(command, Request) else command).__name__
    identity = command.identity if isinstance(command, Request | Resolve) else None
    return kind if identity is None else f"{kind} with {named(identity)}"


def at_the_end(commands: Sequence[Command]) -> str:
    """Return the note for a crash in the work that follows an entry's commands."""
    names = [*map(described, commands[:NAMED_COMMANDS])] or ["no command"]
    if len(commands) > NAMED_COMMANDS:
        names.append(f"{len(commands) - NAMED_COMMANDS} more commands")
    return f"at the end of the entry, after {' and '.join(names)}"
