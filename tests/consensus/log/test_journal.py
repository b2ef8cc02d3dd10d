"""The journal records every change of the log, and restores it after a restart."""

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.consensus.log.journal import Journal, JournalError
from kvraft.consensus.log.pickles import NO_OP, wrap
from kvraft.consensus.log.records import (
    ADD,
    MEMBERS,
    TERM,
    Entry,
    Members,
    RecordError,
    Vote,
    pack_members,
    pack_vote,
)
from kvraft.consensus.settings import Flow
from kvraft_sim.schedules.guards import without


@dataclass
class Rec:
    sequence: int
    kind: int
    version: int
    payload: bytes


class Log:
    def __init__(self, found=()):
        self.found = list(found)
        self.sequence = self.found[-1].sequence if self.found else 0
        self.preamble = None
        self.bytes_appended = 0
        self.reads = 0

    @property
    def recovered(self):
        return iter(self.found)

    def append(self, kind, version, payload):
        self.sequence += 1
        self.found.append(Rec(self.sequence, kind, version, payload))
        self.bytes_appended += len(payload)
        return self.sequence

    def read(self, sequence):
        self.reads += 1
        return self.found[sequence - 1 : sequence + 4]


class Reader:
    def read(self, key, fn):
        return fn()


def command(text):
    return wrap(text.encode())


def filled(count, term=1):
    journal = Journal(Log())
    for index in range(2, count + 2):
        journal.add(command(f"c{index}"), index, term)
    return journal


def reopened(journal, upto=None):
    found = [one for one in journal._log.found if upto is None or one.sequence <= upto]
    return Journal(Log(found))


def test_every_new_journal_starts_with_the_same_entry():
    journal = Journal(Log())
    assert list(journal.entries) == [(NO_OP, 1, 0)]
    assert journal.durable
    assert journal.durable_index == 1


def test_a_restart_restores_the_whole_journal():
    journal = filled(5)
    journal.setCurrentTerm(3, "b")
    journal.set_members(Members(7, 4, {"a": 1, "b": 2}))
    again = reopened(journal)
    assert again.entries == journal.entries
    assert again.vote == Vote(3, "b")
    assert again.members == Members(7, 4, {"a": 1, "b": 2})
    assert again.durable_index == 6


def test_a_power_loss_keeps_a_prefix():
    journal = filled(5)
    again = reopened(journal, upto=3)
    assert again.last_index == 4


def test_durable_index_follows_the_disk_through_cuts():
    journal = filled(5)
    assert journal.durable_index == 1
    journal.on_durable(3)
    assert journal.durable_index == 4
    assert not journal.durable
    journal.deleteEntriesFrom(3)  # entries from index 4 on
    assert journal.durable_index == 3
    journal.add(command("new"), 4, 2)
    journal.on_durable(5)
    assert journal.durable_index == 3, "the old entry 4 was durable, the new one is not"
    journal.on_durable(7)
    assert journal.durable_index == 4
    assert journal.durable


def test_a_gap_is_refused():
    with pytest.raises(JournalError, match="entry 9 cannot follow entry 3"):
        filled(2).add(command("x"), 9, 1)


def test_the_term_never_falls():
    journal = Journal(Log())
    journal.setCurrentTerm(3, None)
    with pytest.raises(JournalError, match="from 3 to 2"):
        journal.setCurrentTerm(2, None)


@pytest.mark.parametrize("other", ["c", None])
def test_a_vote_never_changes_within_its_term(other):
    journal = Journal(Log())
    journal.setCurrentTerm(3, None)
    journal.setCurrentTerm(3, "b")
    with pytest.raises(JournalError, match="vote for b in term 3"):
        journal.setCurrentTerm(3, other)
    journal.setCurrentTerm(4, other)
    assert reopened(journal).vote == Vote(4, other)


@pytest.mark.parametrize("index", [3, 7])
def test_the_commit_index_neither_falls_nor_passes_the_end_of_the_log(index):
    journal = filled(5)
    journal.setRaftCommitIndex(4)
    with pytest.raises(JournalError, match=f"from 4 to {index}"):
        journal.setRaftCommitIndex(index)
    assert journal.commit == 4


def test_the_commit_index_may_pass_the_durable_end_of_the_log():
    journal = filled(5)
    journal.setRaftCommitIndex(6)
    assert (journal.durable_index, journal.commit) == (1, 6)


def test_only_uncommitted_entries_are_truncated():
    journal = filled(5)
    journal.setRaftCommitIndex(4)
    with pytest.raises(JournalError, match="entry 4 is committed"):
        journal.deleteEntriesFrom(3)
    assert reopened(journal).last_index == 6
    journal.deleteEntriesFrom(4)
    assert journal.last_index == 4


def test_syncobj_may_neither_clear_nor_compact():
    journal = filled(2)
    with pytest.raises(JournalError):
        journal.clear()
    with pytest.raises(JournalError):
        journal.deleteEntriesTo(1)
    with journal.adopting():
        journal.clear()
        journal.add(command("ignored"), 77, 1)
    assert journal.last_index == 3


def test_slices_are_bounded_in_entries_and_bytes():
    journal = filled(400)
    assert len(journal[0:]) == len(journal[0:300]) == Flow().apply_batch
    assert journal[5:7] == journal.entries[5:7]
    assert journal[400:] == journal.entries[400:]
    assert journal[401:402] == []
    assert journal[-1] == journal.entries[-1]
    small = filled(5)
    small._flow = Flow(apply_bytes=2 * len(small.entries[1].command))
    assert len(small[1:6]) == 2
    small._flow = Flow(apply_bytes=1)
    assert len(small[1:6]) == 1, "never nothing"
    assert len(small[1:]) == 2, "SyncObj cuts the tail only where it sees one"


def test_the_stored_commit_index_is_not_trusted_after_a_restart():
    journal = filled(4)
    journal.setRaftCommitIndex(5)
    assert reopened(journal).getRaftCommitIndex() == 1
    with without("distrust_stored_commit"):
        assert Journal(Log(journal._log.found)).getRaftCommitIndex() == 5


def test_align_keeps_what_extends_the_snapshot():
    journal = filled(5)
    journal.align(4, 1)
    assert (journal.first_index, journal.last_index) == (1, 6)


def test_align_restarts_where_the_log_differs_or_ends():
    for index, term in ((4, 9), (50, 1)):
        journal = filled(5)
        journal.align(index, term)
        assert [entry[1:] for entry in journal.entries] == [(index, term)]
        assert journal.durable_index == 0
        again = reopened(journal)
        assert [entry[1:] for entry in again.entries] == [(index, term)]


def test_align_adopts_the_term_of_a_snapshot_that_is_newer_than_the_log():
    """The crash came between the fsync of an installed snapshot and that of the log's new term."""
    journal = filled(5)
    term = journal.vote.term
    journal.align(50, term + 2)
    assert journal.vote == Vote(term + 2, None)
    assert reopened(journal).vote == journal.vote


def test_align_leaves_a_newer_vote_alone():
    journal = filled(5)
    journal.setCurrentTerm(7, "b")
    journal.align(50, 6)
    assert journal.vote == Vote(7, "b")


def test_a_hole_is_refused_with_advice():
    journal = filled(20)
    journal.trim(15, 0)
    with pytest.raises(JournalError, match=r"begins at entry 15.*ends at 9.*--rejoin"):
        journal.align(9, 1)


def test_trim_keeps_a_tail_and_names_what_the_disk_needs():
    journal = filled(20)
    size = len(journal.entries[-1].command)
    assert journal.trim(18, 3 * size) == 0, "all, until the first entry's record is durable"
    journal.on_durable(journal.sequence)
    needed = journal.trim(18, 3 * size)
    assert journal.first_index == 15
    assert needed == 14  # record 14 added entry 15
    later = [one for one in journal._log.found if one.sequence >= needed]
    again = Journal(Log(later))
    again.align(18, 1)
    assert again.first_index == 15
    assert again.last_index == 21


def test_trim_never_takes_what_the_snapshot_lacks():
    journal = filled(5)
    journal.trim(3, 0)
    assert journal.first_index == 3
    assert journal.last_index == 6


def test_a_segment_opens_with_vote_and_members():
    journal = filled(3)
    journal.setCurrentTerm(5, "c")
    journal.set_members(Members(9, 3, {"a": 4}))
    head = [Rec(0, *one) for one in journal._log.preamble()]
    again = Journal(Log(head))
    assert again.vote == journal.vote
    assert again.members == journal.members


def test_a_spent_vote_lasts_for_its_term_only():
    journal = Journal(Log())
    journal.setCurrentTerm(4, None)
    journal.spend_vote()
    again = reopened(journal)
    assert again.vote == Vote(4, None, spent=True, rejoined=True)
    again.setCurrentTerm(5, "b")
    assert again.vote == Vote(5, "b", spent=False, rejoined=True)


@pytest.mark.parametrize(
    ("record", "text"),
    [
        (Rec(1, ADD, 2, b""), "version 2"),
        (Rec(1, ADD, 1, b"short"), "malformed"),
        (Rec(1, 9, 1, b""), "unknown kind 9"),
        (Rec(1, TERM, 1, pack_vote(Vote(1)) + b"\xff"), "malformed"),
        (
            Rec(1, MEMBERS, 1, pack_members(Members(1, 1, {"a": 1})) + b"x"),
            "trailing bytes",
        ),
    ],
)
def test_a_record_that_makes_no_sense_stops_the_start(record, text):
    with pytest.raises(RecordError, match=text):
        Journal(Log([record]))


def test_entries_out_of_order_stop_the_start():
    journal = filled(3)
    del journal._log.found[1]
    with pytest.raises(RecordError, match="adds entry 4 after entry 2"):
        reopened(journal)


@pytest.mark.tier("slow")
@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("add"), st.binary(max_size=5)),
            st.tuples(st.just("cut"), st.integers(1, 8)),
            st.tuples(st.just("term"), st.integers(0, 2)),
            st.tuples(st.just("trim"), st.integers(0, 40)),
        ),
        max_size=40,
    ),
    st.integers(0, 40),
)
def test_every_prefix_on_disk_is_a_valid_earlier_log(operations, survive):
    journal = Journal(Log())
    states = {0: (list(journal.entries), journal.vote)}
    for kind, value in operations:
        if kind == "add":
            journal.add(wrap(value), journal.last_index + 1, journal.vote.term)
        elif kind == "cut" and value < len(journal):
            journal.deleteEntriesFrom(value)
        elif kind == "term":
            journal.setCurrentTerm(journal.vote.term + value, None)
        elif kind == "trim":
            journal.trim(journal.last_index, value)
        states[journal.sequence] = (list(journal.entries), journal.vote)
    survive = min(survive, journal.sequence)
    again = reopened(journal, upto=survive)
    entries, vote = states[survive]
    assert again.vote == vote
    assert again.entries[-len(entries) :] == entries, "trimming forgets, it does not change"


# -- Old commands, which are on disk only


def grown(count, **flow):
    """Return a journal whose entries are committed and durable, but for the last three."""
    limits = Flow(**{"log_tail_bytes": 16 * 16 * 20} | flow)
    journal = Journal(Log(), limits, applied=lambda: journal.last_index - 3)
    terms = {index: 1 + index // 40 for index in range(2, count + 2)}
    for index, term in terms.items():
        journal.setCurrentTerm(term, None)
        journal.add(command(f"c{index}"), index, term)
        journal.on_durable(journal.sequence)
    return journal, [journal.entries[0], *(Entry(command(f"c{i}"), i, t) for i, t in terms.items())]


def in_memory(journal):
    return sum(len(entry.command) for entry in journal.entries)


def test_only_newest_commands_stay_in_memory():
    sizes = [in_memory(grown(count)[0]) for count in (100, 200, 400)]
    assert sizes[2] < sizes[0] + 8 * len(command("c100")), "one is kept for each term"


@pytest.mark.tier("slow")
def test_every_slice_is_whole_wherever_its_commands_are():
    journal, entries = grown(300)
    for start in range(len(entries)):
        for stop in (start + 1, start + 2, start + 30, 290, None):
            found = journal[start:stop]
            assert not journal._log.reads
            whole = found and journal.with_commands(found, Reader())
            assert whole == entries[start:stop][: Flow().apply_batch]
            journal._log.reads = 0


def test_old_commands_are_compared_without_the_disk():
    journal, entries = grown(300)
    for entry in entries:
        assert journal.holds(entry.log_index, entry.command)
        assert not journal.holds(entry.log_index, entry.command[:-4] + b"x" + entry.command[-3:])
    assert not journal._log.reads


def test_slices_from_disk_are_bounded_and_never_too_short():
    journal, entries = grown(300, apply_bytes=1)
    assert journal.with_commands(journal[10:20], Reader()) == entries[10:11]
    assert journal.with_commands(journal[10:], Reader()) == entries[10:12], (
        "SyncObj cuts the tail only where it sees one"
    )


def test_entries_stay_in_memory_until_they_are_applied_and_durable():
    for applied, durable in ((1, 10**6), (200, 0)):
        journal = Journal(Log(), Flow(log_tail_bytes=0), applied=lambda applied=applied: applied)
        for index in range(2, 200):
            journal.add(command("x"), index, 1)
            journal.setRaftCommitIndex(index)
            journal.on_durable(min(durable, journal.sequence))
        assert all(entry.command for entry in journal.entries)


def test_a_log_is_cut_and_trimmed_as_if_all_was_in_memory():
    journal, entries = grown(300)
    whole = Journal(Log(journal._log.found), Flow(log_tail_bytes=10**9))
    starts = journal.term_starts(298)
    assert starts == whole.term_starts(298)
    for each in (journal, whole):
        each.trim(250, keep_bytes=1_000)
        each.deleteEntriesFrom(280 - each.first_index)
    assert [*journal.read_range(0, 999)] == whole.entries
    assert whole.entries == entries[whole.first_index - 1 : 279]
    assert journal.term_starts(278) == whole.term_starts(278)
    assert len(starts) > 5


def test_a_restart_forgets_old_commands_soon():
    journal, entries = grown(300)
    again = Journal(Log(journal._log.found), Flow(log_tail_bytes=16 * 16 * 20), applied=lambda: 301)
    again.on_durable(again.sequence)
    assert in_memory(again) < in_memory(journal) + 100
    assert [*again.read_range(0, 999)] == entries


def test_a_restart_loads_only_the_newest_and_the_needed_commands():
    journal, entries = grown(300)
    journal.deleteEntriesFrom(250)
    journal.add(command("last"), 251, 8)

    again = Journal(
        Log(journal._log.found), Flow(recovered_bytes=100), is_needed=lambda it: it == b"c7"
    )

    second_of_term = range(41, 251, 40)
    assert [it.log_index for it in again.entries if it.command] == [1, 3, 7, *second_of_term, 251]
    assert [*again.read_range(0, 250)] == entries[:250]
    assert again.term_starts(250) == journal.term_starts(250)
    assert all(again.holds(it.log_index, it.command) for it in entries[:250])


def test_a_reset_log_begins_in_memory():
    journal, _ = grown(300)
    journal.reset(400, 9)
    journal.add(command("new"), 401, 9)
    journal.on_durable(journal.sequence)
    assert journal[0:] == [(NO_OP, 400, 9), (command("new"), 401, 9)]
