"""The indexes at which terms began tell diverged logs apart."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.consensus.interface import TermStart
from kvraft.consensus.log.journal import STARTS_KEPT, first_difference, term_starts
from kvraft.consensus.log.records import Entry


def log(*terms, salt=b""):
    """A log as a new cluster has it: entry 1 is of term 0, and a term begins with a no-op."""
    entries = [Entry(b"", 1, 0)]
    for at, term in enumerate(terms, 2):
        begins = term != entries[-1].term
        entries.append(Entry(b"" if begins else b"%b%d" % (salt, at), at, term))
    return entries


def test_the_starts_of_a_log():
    starts = term_starts(log(1, 1, 1, 3, 4, 4), (), 7)
    assert [(one.log_index, one.term) for one in starts] == [(1, 0), (2, 1), (5, 3), (6, 4)]
    assert [bool(one.digest) for one in starts] == [False, True, False, True]


def test_the_start_of_an_uncommitted_term_is_provisional():
    starts = term_starts(log(1, 1, 2, 2), (), 4)
    assert starts[-1] == TermStart(4, 2, 0)


def test_a_trimmed_log_knows_them_from_before():
    entries = log(1, 1, 1, 3, 4, 4)
    before = term_starts(entries, (), 7)
    assert term_starts(entries[3:], before, 7) == before


def test_term_starts_with_a_gap_are_omitted():
    entries = log(1, 1, 1, 3, 4, 4)
    before = term_starts(entries, (), 3)
    assert [one.log_index for one in term_starts(entries[5:], before, 7)] == []
    assert [one.log_index for one in term_starts(entries[4:], (), 7)] == [6]


def test_the_oldest_terms_are_dropped():
    starts = term_starts(log(*range(1, 200)), (), 200)
    assert len(starts) == STARTS_KEPT
    assert starts[-1].log_index == 200


def test_clusters_with_equal_elections_differ_after_the_first_entry():
    one = term_starts(log(1, 1, 2, 2), (), 5)
    other = term_starts([*log(1, 1, 2), Entry(b"other", 5, 2)], (), 5)
    assert first_difference(one, one, 5) is None
    assert first_difference(one[2:], other[2:], 5) == 5
    assert first_difference(one[2:], other[2:], 4) == 5  # both know it by now
    assert first_difference((), other, 5) is None


terms = st.lists(st.integers(0, 2), min_size=1, max_size=12)


@pytest.mark.tier("slow")
@given(common=terms, mine=terms, theirs=terms, trimmed=st.integers(0, 30))
def test_diverged_logs_are_distinguished(common, mine, theirs, trimmed):
    """Two logs with a common beginning differ, even if they were trimmed."""

    def grown(steps, salt):
        entries = log(*_climb(0, common))
        term = entries[-1].term + 1 + steps[0]
        for step in steps:  # the first entry of a term is a no-op
            begins = term != entries[-1].term
            command = b"" if begins else salt
            entries.append(Entry(command, entries[-1].log_index + 1, term))
            term += step
        return entries

    one, other = grown(mine, b"mine"), grown(theirs, b"theirs")
    end = min(len(one), len(other))
    before = term_starts(one, (), len(one))
    kept = one[min(trimmed, len(one) - 1) :]
    found = first_difference(
        term_starts(kept, before, end), term_starts(other, (), len(other)), end
    )
    differ = [a.log_index for a, b in zip(one, other, strict=False) if a != b]
    assert (found is not None) == bool(differ)
    if differ:
        assert found <= differ[0] + 1


def _climb(term, steps):
    for step in steps:
        term += step
        yield max(term, 1)
