"""`RaiseRevision`, and the history and snapshots of a store whose revisions have a gap."""

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.commands import Bootstrap, Entry, Put, RaiseRevision, Reason, Upgrade
from kvraft.core.format.encoding import version_of
from kvraft.core.format.limits import RAISED_REVISION_MAX, ApplyLimits, RequestLimits
from kvraft.core.format.results import RevisionResult
from kvraft.core.machine import StateMachine
from kvraft_sim.checks.past_reads import get_at
from tests.support.core.states import MEMBERS, digest, encoding, knowing, loaded

HIGH = 1 << 40


def test_the_revision_only_rises_and_the_past_stays_readable():
    machine = StateMachine()
    machine.apply_whole(
        1, Entry(0, (Bootstrap(7, MEMBERS, ApplyLimits()), *knowing(6), Upgrade(6)))
    )
    commands = (Put(b"a", b"1"), RaiseRevision(HIGH), Put(b"a", b"2"), RaiseRevision(HIGH))

    results = machine.apply_whole(2, Entry(0, commands)).results

    assert results[1::2] == [RevisionResult(HIGH), RevisionResult(HIGH + 1)]
    copy = loaded(encoding(machine))
    assert digest(copy) == digest(machine)
    for each in (machine, copy):
        values = [get_at(each.store, b"a", at).value for at in (2, 9, HIGH, HIGH + 1)]
        assert values == [b"1", b"1", b"1", b"2"]
        assert [change.revision for change in each.store.history.after(9, 9)] == [HIGH + 1]
    assert version_of(RaiseRevision(HIGH)) == 6


@pytest.mark.parametrize("revision", [0, RAISED_REVISION_MAX + 1])
def test_a_revision_out_of_range_is_refused(revision):
    assert validate(RaiseRevision(revision), RequestLimits()).reason is Reason.INVALID
    assert validate(RaiseRevision(RAISED_REVISION_MAX), RequestLimits()) is None
