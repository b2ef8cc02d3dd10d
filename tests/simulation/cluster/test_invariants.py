"""Each invariant reports a wrong history made by hand, and accepts a similar correct one."""

from dataclasses import dataclass, field

import pytest

from kvraft_sim.cluster.invariants import Invariants


@dataclass
class Log:
    entries: list
    durable_index: int = 0
    first_index: int = 1

    @property
    def last_index(self):
        return self.first_index + len(self.entries) - 1

    def entry(self, index):
        at = index - self.first_index
        return self.entries[at] if 0 <= at < len(self.entries) else None

    def between(self, first, last):
        return [self.entry(index) for index in range(first, last + 1)]


@dataclass
class Node:
    name: str
    log: Log
    leads: bool = False
    term: int = 1
    commit_index: int = 0
    applied: list = field(default_factory=list)
    disk_lost: bool = False
    voters: frozenset[str] = frozenset()

    @property
    def machine(self):
        return self.name


def entries(*terms):
    return [(term, b"%d/%d" % (term, index)) for index, term in enumerate(terms, 1)]


def nodes(*logs, durable=None):
    return {
        name: Node(name, Log(list(log), len(log) if durable is None else durable))
        for name, log in zip("ABC", logs, strict=False)
    }


def kinds(cluster, *steps):
    """Observe nodes after each step and return what was reported."""
    checks = Invariants()
    for node in cluster.values():
        checks.process_started(node.name)
    for name, change in steps:
        for attribute, value in change.items():
            setattr(cluster[name], attribute, value)
        checks.observe(cluster[name], cluster)
    checks.sweep(cluster)
    return list(checks.violations)


LOG = entries(0, 1, 1)


@pytest.mark.parametrize(("term", "is_wrong"), [(1, True), (2, False)])
def test_two_leaders_in_one_term(term, is_wrong):
    found = kinds(
        nodes(LOG, LOG, LOG), ("A", {"leads": True}), ("B", {"leads": True, "term": term})
    )
    assert (found == ["election-safety"]) is is_wrong


@pytest.mark.parametrize(("durable", "is_wrong"), [(2, True), (3, False)])
def test_a_committed_entry_must_be_durable_on_a_majority(durable, is_wrong):
    cluster = nodes(LOG, LOG, LOG[:2])
    cluster["B"].log.durable_index = durable
    found = kinds(cluster, ("A", {"commit_index": 3}))
    assert (found == ["quorum-retention"]) is is_wrong


def test_a_lost_disk_does_not_count_as_a_missing_copy():
    cluster = nodes(LOG, [], LOG[:2])
    cluster["B"].disk_lost = True
    assert kinds(cluster, ("A", {"commit_index": 3})) == []


@pytest.mark.parametrize(
    ("committed_in", "term", "is_wrong"),
    [(1, 2, True), (1, 1, False), (3, 4, True), (3, 2, False)],
)
def test_a_leader_must_have_the_entries_committed_in_older_terms(committed_in, term, is_wrong):
    """In the last case, delayed votes elect a leader of an old term."""
    cluster = nodes(LOG, LOG, LOG[:2])
    commit = {"term": committed_in, "commit_index": 3}
    found = kinds(cluster, ("A", commit), ("C", {"leads": True, "term": term}))
    assert (found == ["leader-completeness"]) is is_wrong


def test_two_entries_committed_at_one_index():
    other = [*LOG[:2], (2, b"another")]
    found = kinds(nodes(LOG, LOG, other), ("A", {"commit_index": 3}), ("C", {"commit_index": 3}))
    assert found == ["state-machine-safety"]


@pytest.mark.parametrize(("applied", "is_wrong"), [([1, 3], True), ([1, 2], False), ([1], False)])
def test_different_orders_of_application(applied, is_wrong):
    found = kinds(nodes(LOG, LOG, LOG), ("A", {"applied": [1, 2]}), ("B", {"applied": applied}))
    assert (found == ["state-divergence"]) is is_wrong


def test_logs_that_differ_below_an_equal_entry():
    other = [LOG[0], (1, b"another"), LOG[2]]
    assert kinds(nodes(LOG, other, LOG)) == ["log-matching"]


@pytest.mark.parametrize(("index", "is_wrong"), [(3, True), (4, False)])
def test_dropping_a_committed_entry(index, is_wrong):
    log = [*LOG, (1, b"not committed")]
    cluster = nodes(log, log, log)
    checks = Invariants()
    for node in cluster.values():
        checks.process_started(node.name)
    cluster["A"].commit_index = 3
    checks.observe(cluster["A"], cluster)
    checks.cut(cluster["B"], index)
    assert (list(checks.violations) == ["truncates-committed"]) is is_wrong


def test_an_empty_learner_does_not_change_the_voters_of_a_restored_cluster():
    voters = frozenset("ABC")
    cluster = {name: Node(name, Log(LOG[1:], 3, 2), voters=voters) for name in voters}
    cluster |= {name: Node(name, Log(LOG[:1], 1)) for name in "DEFG"}
    assert kinds(cluster, ("A", {"commit_index": 3}), ("D", {"commit_index": 1})) == []
