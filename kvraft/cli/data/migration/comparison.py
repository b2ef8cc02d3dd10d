"""Compares the keys of both stores, and decides what to do with each key."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from enum import Enum, auto
from operator import attrgetter
from typing import NamedTuple

from kvraft.cli.data.migration.connection import Connection
from kvraft.cli.data.migration.journal import JOURNALS, Journal
from kvraft.cli.data.migration.leases import SourceLeases
from kvraft.cli.data.migration.options import Choices
from kvraft.cli.data.migration.reading import Entry, Source, paged, paired, range_of

OWN_PREFIX = b"kvraft/"
"""The prefix under which kvraft's client and CLI store run records, schedules and elections."""


class Kind(Enum):
    NEW = auto()
    SAME = auto()
    DIFFERENT = auto()
    """The stores have the key with different values, leases or positions in a lock's queue."""
    EXTRA = auto()
    """Only the target has the key."""


class Action(Enum):
    NONE = auto()
    WRITE = auto()
    """Put the key, or delete it if the source lacks it."""
    RECREATE = auto()
    """Delete the key and put it again, which moves it to the end of its queue."""
    REFUSE = auto()
    """The key needs a write, which the user has not allowed."""


class Step(NamedTuple):
    """What to do with one key."""

    key: bytes
    source: Entry | None
    target: Entry | None
    kind: Kind
    action: Action
    turn: int = 0
    """Orders the writes: a step with a higher `turn` must be written in a later transaction."""

    @property
    def writes(self) -> bool:
        return self.action in (Action.WRITE, Action.RECREATE)

    @property
    def size(self) -> int:
        """The step's bytes in a transaction, which holds the key twice: to compare and write."""
        return 2 * len(self.key) + (0 if self.source is None else len(self.source.value))


class Comparison:
    """Compares the source at one revision with the target's present keys, as often as needed."""

    def __init__(
        self, source: Source, target: Connection, journal: Journal, choices: Choices
    ) -> None:
        self.source, self.target, self.journal, self.choices = source, target, journal, choices
        self.leases = SourceLeases(source.connection)
        self.ambiguous_revision = 0
        """The highest target revision that a client may also have seen in the source, with
        different data. A target key last modified at or below this revision is rewritten even if it
        equals the source's key, so that it gets an unambiguous revision.
        """
        self.reorders_any = choices.overwrite
        """Whether a key in a lock's queue may be reordered even if no migration wrote it."""
        self.expired = 0
        """The number of source keys that the latest comparison skipped because their lease had
        ended.
        """
        listing = range_of(source.prefix)
        listing.keys_only = True
        self.was_empty = all(it.key.startswith(JOURNALS) for it in paged(target.range, listing))
        """Whether the target had no keys with the prefix when the command began."""
        if self.was_empty:
            journal.verified = 0  # somebody has deleted the copy, in order to start again

    def steps(self, advance: Callable[[], None]) -> Iterator[Step]:
        """Yield a step for every key, ordered by `Step.turn`.

        `advance` is called for each of the source's keys.
        """
        self.expired = 0
        queued: list[Step] = []
        targets = paged(self.target.range, range_of(self.source.prefix))
        for key, found, target in paired(self.source.entries(), targets):
            source = found
            if found is not None:
                advance()
                if self.leases.has_expired(found):
                    self.expired += 1
                    source = None
            if self._is_ignored(key, source, target):
                continue
            step = Step(key, source, target, *self._decide(source, target))
            is_copied = step.kind is Kind.SAME or step.writes
            if source is not None and is_copied and _is_in_queue(source):
                queued.append(step)
            else:
                yield step
        ordered = (step for queue in _queues(queued) for step in self._in_order(queue))
        yield from sorted(ordered, key=attrgetter("turn"))

    def _is_ignored(self, key: bytes, source: Entry | None, target: Entry | None) -> bool:
        if key.startswith(JOURNALS):
            return True
        return source is None and (
            target is None or (key.startswith(OWN_PREFIX) and not self.journal.has_written(target))
        )

    def _decide(self, source: Entry | None, target: Entry | None) -> tuple[Kind, Action]:
        choices, journal = self.choices, self.journal
        if target is None:
            assert source is not None
            # A copied key can vanish with its lease. Otherwise, somebody has deleted it.
            was_deleted = not source.lease and source.create_revision <= journal.verified
            may_write = not was_deleted or choices.overwrite or choices.skip_existing
            return Kind.NEW, _action(keeps=False, may_write=may_write)
        if source is None:
            may_write = choices.delete_extra or journal.has_written(target)
            return Kind.EXTRA, _action(keeps=choices.keep_extra, may_write=may_write)
        if source.value == target.value and source.lease == target.lease:
            is_ambiguous = target.mod_revision <= self.ambiguous_revision
            return Kind.SAME, Action.WRITE if is_ambiguous else Action.NONE
        # An old key that differs from its copy shows another source with the same cluster ID.
        is_update = journal.has_written(target) and source.mod_revision > journal.verified
        may_write = choices.overwrite or is_update
        return Kind.DIFFERENT, _action(keeps=choices.skip_existing, may_write=may_write)

    def _in_order(self, queue: list[Step]) -> Iterator[Step]:
        """Yield the steps that recreate a lock's queue of keys in its original order of creation.

        Starting at the first missing or misplaced key, each key is created in a separate
        transaction. Otherwise a waiter would become a second holder of the lock.
        """
        newest, turn = self.ambiguous_revision, 0
        for step in queue:
            target = step.target
            if not turn and target is not None and target.create_revision > newest:
                newest = target.create_revision
                yield step
                continue
            turn += 1
            if target is None:
                yield step._replace(turn=turn)
            elif step.writes or self.reorders_any or self.journal.has_written(target):
                yield step._replace(action=Action.RECREATE, turn=turn)
            else:
                action = _action(keeps=self.choices.skip_existing, may_write=False)
                yield step._replace(kind=Kind.DIFFERENT, action=action)


def _action(*, keeps: bool, may_write: bool) -> Action:
    if keeps:
        return Action.NONE
    return Action.WRITE if may_write else Action.REFUSE


def _is_in_queue(entry: Entry) -> bool:
    """Return whether a key is in the queue of an etcd lock or election.

    Such a key ends with the ID of its own lease.
    """
    lease_id = entry.lease
    return bool(lease_id) and entry.key.endswith((b"/%x" % lease_id, b"/%d" % lease_id))


def _queues(steps: list[Step]) -> Iterable[list[Step]]:
    """Group the steps into one queue per lock, each sorted by creation revision.

    Nested locks share a queue, because etcd's lock `a` also waits for the keys of the lock `a/b`.
    """
    by_lock: dict[bytes, list[Step]] = defaultdict(list)
    for step in steps:
        by_lock[step.key[: step.key.rindex(b"/") + 1]].append(step)
    queues: dict[bytes, list[Step]] = defaultdict(list)
    outermost = None
    for lock in sorted(by_lock):
        if outermost is None or not lock.startswith(outermost):
            outermost = lock
        queues[outermost] += by_lock[lock]
    return (sorted(each, key=attrgetter("source.create_revision")) for each in queues.values())
