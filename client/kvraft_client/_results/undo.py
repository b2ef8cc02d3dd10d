"""The result of `kv.undo`."""

from typing import Literal

from kvraft_client._frozen import Frozen
from kvraft_client._results.base import set_public_paths
from kvraft_client._results.events import Event


class KeptKey(Frozen):
    """A key with a selected change that `kv.undo` does not reverse.

    Attributes:
        key: The key.
        reason: "changed" if somebody has changed the key since, "lease" if its earlier lease has
            ended or the caller may not use that lease, and "refused" if the store refused the
            write.
        message: The explanation for people.
    """

    key: bytes
    reason: Literal["changed", "lease", "refused"]
    message: str


class UndoResult(Frozen):
    """What `kv.undo` has done, or with `dry_run` would do. Keys are sorted.

    Attributes:
        selected: The selected changes, newest first.
        restored: The keys that have their earlier state again, except for those in `deleted`.
        unchanged: Those of the `restored` keys that already had their earlier state.
        deleted: The keys that were deleted, because they had not existed before.
        kept: The keys that stay as they are.
        partial: The revisions of the transactions that are reversed only in part, each with the
            keys whose changes are not reversed.
        partial_complete: Whether all keys outside the history's range could be checked for
            `partial`. This takes the right to read them.
        revisions: The revisions that this call has written, oldest first.
    """

    selected: tuple[Event, ...]
    restored: tuple[bytes, ...]
    unchanged: tuple[bytes, ...]
    deleted: tuple[bytes, ...]
    kept: tuple[KeptKey, ...]
    partial: dict[int, tuple[bytes, ...]]
    partial_complete: bool
    revisions: tuple[int, ...]


set_public_paths(KeptKey, UndoResult)
