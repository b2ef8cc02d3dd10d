"""What is committed here: remembered over restarts, and compared with what peers have committed."""

from collections.abc import Callable, Sequence

from kvraft.consensus.interface import Committed, Hello, TermStart
from kvraft.consensus.log.journal import JournalError, Members, first_difference
from kvraft.consensus.shared import Shared

# SyncObj learns the commit index again after each start. Until then a leader with another history,
# such as an old copy of two directories, could replace acknowledged entries, and a node that is
# alone would answer without them. So the newest committed entry is kept on disk: the log is applied
# up to it at the start, and not overwritten.


class CommittedHistory:
    """The newest entry known to be committed here, compared with what peers have committed."""

    def __init__(
        self, shared: Shared, kept: Committed | None, contradicted: Callable[[str], None]
    ) -> None:
        self._shared = shared
        self._kept = self._newer(kept) if shared.switches.keep_committed else None
        self._contradicted = contradicted
        self._keep_at = 0.0

    def _newer(self, kept: Committed | None) -> Committed | None:
        """Return the entry of the member table, if that is newer: it was applied before.

        The record on disk is late by `keep_commit_ms`, and not synced.
        """
        journal = self._shared.journal
        index = journal.members.index
        term = journal.term_at(index)
        if not term or (kept is not None and kept.log_index >= index):
            return kept
        return Committed(index, term, self._shared.term)

    def check_log(self) -> None:
        """Raise JournalError if the log lacks an entry that was committed on this disk."""
        kept, journal = self._kept, self._shared.journal
        if kept is not None and kept.log_index > journal.last_index:
            raise JournalError(
                f"the log ends at entry {journal.last_index}, but entry {kept.log_index} was "
                "committed on this disk: the directory is damaged, or was copied while it was "
                "in use",
                "use a whole copy, or start on an empty directory with --rejoin",
            )

    @property
    def recorded(self) -> int:
        """Index up to which this log was committed before the start, as recorded; 0: unknown.

        If the entry is the recorded one, all before it are too: logs that agree on an entry are
        equal up to it.
        """
        kept = self._kept
        if kept is None or self._shared.journal.term_at(kept.log_index) != kept.term:
            return 0
        return kept.log_index

    @property
    def settled(self) -> int:
        """Index up to which this log must never change."""
        syncobj, kept = self._shared.syncobj, self._kept
        known = 0 if kept is None else kept.log_index
        return max(syncobj.commit, syncobj.applied, self._shared.journal.first_index, known)

    @property
    def newest(self) -> Committed | None:
        """The newest entry that is committed and durable here."""
        shared, journal = self._shared, self._shared.journal
        index = min(shared.syncobj.commit, journal.durable_index)
        term = journal.term_at(index)
        if not term or (self._kept is not None and self._kept.log_index >= index):
            return self._kept
        return Committed(index, term, shared.term)

    def keep(self, now: float) -> bool:
        """Record the newest committed entry, at most every `keep_commit_ms`; False: no news."""
        if now < self._keep_at or not self._shared.switches.keep_committed:
            return False
        newest = self.newest
        if newest is None or newest == self._kept:
            return False
        self._keep_at = now + self._shared.timing.keep_commit_ms / 1000
        self._kept = newest
        self._shared.disk.keep_committed(newest)
        return True

    def can_compare(self, hello: Hello) -> bool:
        """Return whether a HELLO covers all that is committed here; True if it does not say."""
        theirs, mine = hello.committed, self.newest
        if not hello.members or mine is None:
            return True
        return theirs is not None and theirs.log_index >= mine.log_index

    def compare(self, hello: Hello) -> None:
        """Stop this node if a member has committed what this node's history cannot contain."""
        theirs = hello.committed
        if theirs is None or self.newest is None:
            return
        parted = self._divergence_index(hello)
        if parted is not None:
            self._contradicted(
                f"{hello.name} and this node have committed different entries, from {parted} on"
            )
        elif self._leads_without(theirs):
            self._contradicted(
                f"{hello.name} has committed entry {theirs.log_index}, which this node lacks "
                "though it leads"
            )
        else:
            self._learn(hello.term_starts)

    def is_old(self, hello: Hello, members: Members) -> bool:
        """Return whether the histories parted after this node's member table last changed.

        Who has a newer table has gone on from there, and this node may run on an old copy.
        """
        parted = self._divergence_index(hello)
        return parted is not None and members.index < parted and hello.members_index > members.index

    def differs(self, hello: Hello) -> bool:
        """Return whether a process has committed other entries than this node."""
        return self._divergence_index(hello) is not None

    def is_shown(self, hello: Hello) -> bool:
        """Return whether a HELLO shows that the process has the newest entry committed here.

        True if it does not say, as from the first release.
        """
        mine = self.newest
        if not hello.members or mine is None:
            return True
        terms = [one.term for one in hello.term_starts if one.log_index <= mine.log_index]
        return terms[-1:] == [mine.term]

    def _divergence_index(self, hello: Hello) -> int | None:
        """Return from which entry on the histories are known to differ, or None."""
        theirs, mine = hello.committed, self.newest
        if theirs is None or mine is None:
            return None
        common = min(theirs.log_index, mine.log_index)
        return first_difference(self._shared.journal.term_starts(common), hello.term_starts, common)

    def _leads_without(self, theirs: Committed) -> bool:
        """Return whether this node leads without an entry that every leader must have."""
        shared, index = self._shared, theirs.log_index
        if not shared.syncobj.is_leader or shared.term < theirs.known_in:
            return False
        return index >= shared.journal.first_index and shared.journal.term_at(index) != theirs.term

    def _learn(self, starts: Sequence[TermStart]) -> None:
        """Take over earlier term starts from a peer, where a snapshot has replaced the log."""
        journal = self._shared.journal
        if journal.term_starts(journal.first_index):
            return
        before = [start for start in starts if start.log_index <= journal.first_index]
        if before and before[-1].term == journal.term_at(journal.first_index):
            journal.older_starts = before
            self._shared.disk.keep_term_starts(before)
