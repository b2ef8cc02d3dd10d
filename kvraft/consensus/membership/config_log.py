"""Which configuration is in force: the newest one in the log, committed or not (thesis 4.1).

There is no record of it besides the log and the state. So an entry that is overwritten, or dropped
for a snapshot, takes its configuration with it.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kvraft.consensus.interface import Listed
from kvraft.consensus.log.journal import Entry
from kvraft.consensus.quorum import Configuration
from kvraft.consensus.shared import Shared


class _Change(NamedTuple):
    log_index: int
    term: int
    configuration: Configuration
    members: Sequence[Listed]


def _change(index: int, term: int, members: Sequence[Listed]) -> _Change:
    voters = frozenset(each.name for each in members if not each.is_learner)
    learners = frozenset(each.name for each in members if each.is_learner)
    return _Change(index, term, Configuration(voters, learners), members)


class Configurations:
    """The configuration of the applied state, and those in the log behind it."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._applied = _Change(0, 0, shared.configuration, ())
        self._was_recorded = False
        self.unapplied: list[_Change] = []
        self.listed: Mapping[str, Listed] = {}
        """What the log says last of each of `names`."""
        self.names = shared.configuration.members
        """The members of all these configurations: any of them may be the next leader's."""

    @property
    def applied(self) -> Configuration:
        """The configuration of the state, which is committed."""
        return self._applied.configuration

    @property
    def is_recorded(self) -> bool:
        """Whether there was a configuration entry; until then, members are those of `--peers`."""
        return self._was_recorded or bool(self.unapplied)

    def on_add(self, entry: Entry, members: Sequence[Listed]) -> bool:
        """Note a new entry and the members that it lists; return whether anything has changed."""
        before = self.unapplied
        self.unapplied = [each for each in before if each.log_index < entry.log_index]
        if members:
            self.unapplied.append(_change(entry.log_index, entry.term, members))
        if has_changed := self.unapplied != before:
            self._update()
        return has_changed

    def set_applied(self, members: Sequence[Listed], index: int, *, is_recorded: bool) -> None:
        """Take over the members of the state at `index`."""
        self._applied, self._was_recorded = _change(index, 0, members), is_recorded
        self._update()

    def _is_ahead(self, change: _Change) -> bool:
        in_log = self._shared.journal.term_at(change.log_index) == change.term
        return in_log and change.log_index > self._applied.log_index

    def _update(self) -> None:
        shared = self._shared
        self.unapplied = [*filter(self._is_ahead, self.unapplied)]
        changes = [self._applied, *self.unapplied]
        self.listed = {member.name: member for each in changes for member in each.members}
        self.names = frozenset().union(*(each.configuration.members for each in changes))
        newest = changes[-1 if shared.switches.members_on_append else 0].configuration
        shared.configuration, shared.peers = newest, newest.others(shared.name)
