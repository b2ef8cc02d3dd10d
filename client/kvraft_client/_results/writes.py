"""The results of conditional writes, updates and transactions."""

from dataclasses import dataclass, field

from kvraft_client._arguments.conversions import encoded
from kvraft_client._frozen import Frozen
from kvraft_client._results.base import Replayable, keep_state, set_public_paths
from kvraft_client._results.keys import Entry, revision_of
from kvraft_client._results.omitted import OMITTED


class Unmet(Replayable, Frozen):
    """The reason why a condition was false.

    Attributes:
        clause: The index of the first clause that made the condition false. Clauses are numbered
            from left to right, starting at 0.
        mismatched: The indexes of the clauses that could not be evaluated, for example because of
            their type, but did not decide the condition.
        entries: The current entries of the keys in the condition. Absent keys are not included.
        entries_omitted: The entries were too large to store for a retry, so using `entries` raises
            `ValueOmitted`.
    """

    clause: int
    mismatched: tuple[int, ...]
    entries: tuple[Entry, ...]
    entries_omitted: bool = False

    def __post_init__(self) -> None:
        if self.entries_omitted:
            object.__setattr__(self, "entries", OMITTED)

    def entry(self, key: str | bytes) -> Entry | None:
        """Return the entry of a key in the condition, or None if the key is absent.

        Args:
            key: The key.

        Raises:
            ValueOmitted: `entries_omitted` is set.
        """
        wanted = encoded(key) if isinstance(key, str) else key
        return next((each for each in self.entries if each.key == wanted), None)


@dataclass(frozen=True, slots=True)
class CasResult(Replayable):
    """The result of `try_cas`. Truthy if the key was written.

    Attributes:
        swapped: Whether the key was written.
        entry: The new entry, or the current entry if nothing was written. None if the key is
            absent. Also None if the `when=` condition was false and does not refer to this key.
        unmet: The reason why the `when=` condition was false, or None.
    """

    swapped: bool
    entry: Entry | None
    unmet: Unmet | None = None

    def __bool__(self) -> bool:
        return self.swapped


class UpdateResult(Replayable, Frozen):
    """The result of `update`. Truthy if `applied` is true.

    Attributes:
        entry: The key's entry after the update, or None if the key is absent.
        previous: The key's entry before the update, or None if the key was absent.
    """

    entry: Entry | None
    previous: Entry | None

    @property
    def applied(self) -> bool:
        """Whether the update wrote anything. For example, `set_if_absent` on an existing key writes
        nothing. A new TTL or lease alone does not count.
        """
        return revision_of(self.previous) != revision_of(self.entry)

    def __bool__(self) -> bool:
        return self.applied


class RenewalResult(UpdateResult):
    """The result of an update that changed only the key's TTL or lease."""

    __slots__ = ()

    @property
    def applied(self) -> bool:
        """False, because no action wrote."""
        return False


class PutResult(Frozen):
    """The result of a put in a transaction.

    Attributes:
        entry: The key's new entry.
        previous: The key's previous entry, if there was one and `return_previous` was set.
    """

    entry: Entry
    previous: Entry | None = None


class DeleteResult(Frozen):
    """The result of a delete in a transaction. Truthy if a key was deleted.

    Attributes:
        deleted: The number of keys deleted.
        previous: The deleted entry, if there was one and `return_previous` was set.
    """

    deleted: int
    previous: Entry | None = None

    def __bool__(self) -> bool:
        return self.deleted > 0


class ListResult(Frozen):
    """The result of a list in a transaction. Truthy if it has an entry.

    Attributes:
        entries: The entries in key order.
        more: Whether more keys match than were returned.
    """

    entries: tuple[Entry, ...]
    more: bool

    def __bool__(self) -> bool:
        return bool(self.entries)


class TxnResult(Replayable, Frozen):
    """The result of a transaction. Truthy if the condition was true.

    Attributes:
        succeeded: True if `then` was applied, and False if `orelse` was applied.
        results: One result for each applied operation, in order.
        unmet: The reason why the condition was false, or None if it was true.
        revision: The store's revision after the transaction. 0 for a nested transaction.
        results_omitted: The results were too large to store for a retry, so using `results` raises
            `ValueOmitted`. Read the keys at `revision` instead.
    """

    succeeded: bool
    results: tuple[
        Entry | ListResult | PutResult | DeleteResult | UpdateResult | TxnResult | None, ...
    ]
    unmet: Unmet | None = None
    revision: int = 0
    results_omitted: bool = False

    def __post_init__(self) -> None:
        if self.results_omitted:
            object.__setattr__(self, "results", OMITTED)

    def __bool__(self) -> bool:
        return self.succeeded


OperationResult = Entry | None | ListResult | PutResult | DeleteResult | UpdateResult | TxnResult
"""The result of one operation inside a transaction."""


class DeadLetter(Frozen):
    """A work queue item that has failed the maximum number of attempts.

    Attributes:
        queue: The queue's key prefix.
        item_id: The item's ID, for `Queue.revive` and `Queue.discard`.
        attempts: The number of failed attempts.
        body: The item's content.
        error: The error of the last attempt, truncated to 1,000 characters.
    """

    queue: str
    item_id: str
    attempts: int
    body: bytes
    error: str


class ModifyResult(Replayable, Frozen):
    """The result of `modify`. Truthy if `applied` is true.

    Attributes:
        entry: The key's resulting entry, or None if the key is still absent.
        attempts: The number of times that `fn` was called.
        conflicts: The number of attempts that failed because of a concurrent write.
        waited_s: Seconds spent queueing, waiting for `lock`, and backing off.
        applied: Whether the key was written. False if `fn` returned None.
    """

    entry: Entry | None
    attempts: int
    conflicts: int
    waited_s: float
    applied: bool = field(default=True, compare=False)

    def __bool__(self) -> bool:
        return self.applied


keep_state(Unmet, CasResult, UpdateResult, TxnResult, ModifyResult)
set_public_paths(Unmet, CasResult, UpdateResult, TxnResult, ModifyResult)
set_public_paths(PutResult, DeleteResult, ListResult, DeadLetter)
