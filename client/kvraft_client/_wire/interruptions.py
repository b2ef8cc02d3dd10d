"""Puts a write's request ID on the exception that interrupts it, and keeps it through cleanup."""

from asyncio import CancelledError

from kvraft_client._policy.request_ids import Identity
from kvraft_client.errors import UNKNOWN, KvraftError, OutcomeUnknown


def note_identity(error: BaseException, identity: Identity | None) -> None:
    """Give a write's request ID to its exception, unless that exception states the outcome."""
    if isinstance(error, OutcomeUnknown):
        error.identity = identity
    elif not isinstance(error, KvraftError):
        _set_identity(error, identity)


def _set_identity(error: BaseException, identity: Identity | None) -> None:
    attributes = vars(error)  # An application's exception may forbid assignments.
    if isinstance(before := attributes.get("identity"), Identity):
        del attributes["identity"]
        if _note(before) in attributes.get("__notes__", ()):
            error.__notes__.remove(_note(before))
    if identity is not None:
        attributes.setdefault("identity", identity)
        if isinstance(error, CancelledError):
            error.add_note(_note(identity))


def pass_identity(error: BaseException | None, replacement: BaseException) -> None:
    """Make an exception from cleanup name the same write as the exception that it replaces.

    Without the request ID, the program would conclude that its write was never sent. With the ID of
    the cleanup's own request, it would look up the wrong outcome.
    """
    if error is None or isinstance(replacement, OutcomeUnknown):
        return
    if isinstance(error, TimeoutError) and isinstance(error.__context__, CancelledError):
        error = error.__context__  # as raised by `asyncio.timeout`
    _set_identity(replacement, identity_of(error))


def identity_of(error: BaseException) -> Identity | None:
    """Return the request ID of the write that an exception has interrupted, if it has one."""
    identity = getattr(error, "identity", None)
    return identity if isinstance(identity, Identity) else None


def _note(identity: Identity) -> str:
    return f"{UNKNOWN} To find out: kv.outcome({identity!r})"
