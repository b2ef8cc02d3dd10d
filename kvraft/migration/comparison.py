"""Compares the keys of both stores, and decides what to do with each key."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from enum import Enum, auto
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from kvraft.migration.choices import Choices
from kvraft.migration.connection import Connection
from kvraft.migration.journal import JOURNALS, Journal
from kvraft.migration.leases import SourceLeases
from kvraft.migration.reading import Entry, Source, paged, paired, range_of
from kvraft.migration.reporter import Reporter

OWN_PREFIX = b"kvraft/"
"""The prefix under which kvraft's client and CLI store run records, schedules and elections."""
_CREATION = attrgetter("source.create_revision")


class Order(Enum):
    """The order of keys that a copy keeps."""

    QUEUES = auto()
    """The order of creation within the queue of each lock or election."""
    CREATION = auto()
    REVISIONS = auto()
    """The orders of creation and of modification, and the versions. This needs `ImportKeys`."""


class Kind(Enum):
    NEW = auto()
    SAME = auto()
    DIFFERENT = auto()
    """The stores have the key with different values, leases, versions or positions."""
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
    rank: int = 0
    """Orders the writes: a step with a higher `rank` must get a later revision."""

    @property
    def writes(self) -> bool:
        return self.action in (Action.WRITE, Action.RECREATE)

    @property
    def size(self) -> int:
        """The step's bytes in a transaction, which holds the key twice: to compare and write."""
        return 2 * len(self.key) + (0 if self.source is None else self.source.size)

    def without_values(self) -> Step:
        key, source, target, kind, action, rank = self
        source, target = (each and each.without_value() for each in (source, target))
        return Step(key, source, target, kind, action, rank)


class Comparison:
    """Compares the source at one revision with the target's present keys, as often as needed."""

    def __init__(
        self,
        source: Source,
        target: Connection,
        journal: Journal,
        choices: Choices,
        leases: SourceLeases,
        *,
        reporter: Reporter,
    ) -> None:
        self.source, self.target, self.journal, self.choices = source, target, journal, choices
        self.leases, self.reporter, self.order = leases, reporter, Order.QUEUES
        self.detached_until = 0
        """The keys that were created up to this source revision are copied without short leases."""
        self.detached = 0
        """The number of such keys in the latest comparison."""
        self.ambiguous_revision = 0
        """The highest target revision that a client may also have seen in the source, with
        different data. A target key last modified at or below this revision is rewritten even if it
        equals the source's key, so that it gets an unambiguous revision.
        """
        self.reorders_any = choices.overwrite
        """Whether a key may be reordered even if no migration wrote it."""
        self.expired = 0
        """The number of source keys that the latest comparison skipped because their lease had
        ended.
        """
        listing = range_of(source.prefix)
        listing.keys_only = True
        self.was_empty = all(it.key.startswith(JOURNALS) for it in paged(target.range, listing))
        """Whether the target had no keys with the prefix when the command began."""
        if self.was_empty:
            journal.start_again()  # somebody has deleted the copy, in order to start again

    def steps(self, advance: Callable[[], None]) -> Iterator[Step]:
        """Yield a step for every key.

        `advance` is called for each of the source's keys.
        """
        self.expired = self.detached = 0
        queued: list[Step] = []
        targets = paged(self.target.range, range_of(self.source.prefix))
        for key, found, target in paired(self.source.entries(), targets):
            source = None
            if found is not None:
                advance()
                source = self._wanted(found, target)
            if self._is_ignored(key, source, target):
                continue
            kind, action = self._decide(source, target)
            if source is None or not (kind is Kind.SAME or action is Action.WRITE):
                yield Step(key, source, target, kind, action)
            elif self.order is Order.REVISIONS:
                if target is not None and kind is Kind.SAME:
                    kind, action = self._decide_numbers(source, target)
                yield Step(key, source, target, kind, action, source.mod_revision)
            elif self.order is Order.CREATION or _is_in_queue(source):
                queued.append(Step(key, source, target, kind, action).without_values())
            else:
                yield Step(key, source, target, kind, action)
        for queue in [queued] if self.order is Order.CREATION else _queues(queued):
            yield from self._in_order(queue)

    def _wanted(self, source: Entry, target: Entry | None) -> Entry | None:
        """Return the entry that the target should have, or None if the key's lease has ended."""
        if not source.lease:
            return source
        is_old = source.mod_revision <= self.journal.verified
        if is_old and target and target.lease == source.lease and self.journal.has_written(target):
            self.leases.adopt(source.lease)
        if self.leases.has_expired(source):
            self.expired += 1
            return None
        if source.create_revision <= self.detached_until and self.leases.is_short(source.lease):
            self.detached += 1
            return source._replace(lease=0)
        return source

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
            may_write = choices.overwrite or choices.skip_existing or not self._was_deleted(source)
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

    def _was_deleted(self, source: Entry) -> bool:
        """Return whether a client has deleted a missing copy. A copy can also expire."""
        verified = self.journal.verified
        if source.lease or source.create_revision > verified:
            return False
        if source.mod_revision <= verified:
            return True
        was_interrupted = self.journal.records[0].source > verified
        return not was_interrupted and self.source.was_permanent(source.key, verified)

    def _decide_numbers(self, source: Entry, target: Entry) -> tuple[Kind, Action]:
        """Decide about the version and revisions of a key that has the right value and lease."""
        is_ambiguous = target.mod_revision <= self.ambiguous_revision
        if not is_ambiguous and (self.is_exact(source, target) or self._is_untied(source, target)):
            return Kind.SAME, Action.NONE
        # Another client's key may be a counter, whose version must not fall.
        is_harmless = is_ambiguous and target.version <= source.version
        if is_harmless or self.choices.overwrite or self.journal.has_written(target):
            return Kind.SAME, Action.WRITE
        if target.version == source.version and not _is_in_queue(source):
            return Kind.SAME, Action.NONE
        return Kind.DIFFERENT, _action(keeps=self.choices.skip_existing, may_write=False)

    def is_exact(self, source: Entry, target: Entry) -> bool:
        """Return whether a copy has the source's version, and the mapped revisions."""
        revisions = self.journal.revisions
        return (
            source.mod_revision <= revisions.end
            and target.version == source.version
            and target.create_revision == revisions.of(source.create_revision)
            and target.mod_revision == revisions.of(source.mod_revision)
        )

    def _is_untied(self, source: Entry, target: Entry) -> bool:
        """Return whether a copy directly follows its revision, which exceeded one request."""
        revisions, modified = self.journal.revisions, source.mod_revision
        return (
            self.is_exact(source, target._replace(mod_revision=revisions.of(modified)))
            and self.journal.has_written(target)
            and target.mod_revision > revisions.of(modified)
            and (modified == revisions.end or target.mod_revision < revisions.of(modified + 1))
        )

    def _in_order(self, queue: list[Step]) -> Iterator[Step]:
        """Yield the steps that give some keys their original order of creation.

        Starting at the first missing or misplaced key, each creation revision gets a transaction of
        its own. Otherwise a lock's waiter could become a second holder.
        """
        newest, rank = self.ambiguous_revision, 0
        for _, group in groupby(sorted(queue, key=_CREATION), _CREATION):
            tied = list(group)
            created = [each.target.create_revision if each.target else 0 for each in tied]
            if not rank and min(created) > newest:
                newest = max(created)
                yield from tied
            else:
                rank += 1
                yield from (self._created_again(each, rank) for each in tied)

    def _created_again(self, step: Step, rank: int) -> Step:
        if step.target is None:
            return step._replace(rank=rank)
        if step.writes or self.reorders_any or self.journal.has_written(step.target):
            return step._replace(action=Action.RECREATE, rank=rank)
        action = _action(keeps=self.choices.skip_existing, may_write=False)
        return step._replace(kind=Kind.DIFFERENT, action=action)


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
    """Group the steps into one queue per lock.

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
    return queues.values()
