"""What the guards rely on in PySyncObj's replication, following and snapshots (raw SyncObj)."""

import pysyncobj.syncobj as library
import pytest
from pysyncobj import SyncObjConf

from kvraft.consensus.interface import Role
from kvraft.consensus.log import syncobj
from kvraft.consensus.log.journal import JournalError
from kvraft.consensus.log.pickles import NO_OP
from kvraft.consensus.log.syncobj import (
    _configuration,
)
from kvraft.consensus.settings import Timing
from kvraft_sim.schedules.guards import deliver_chunk
from tests.support.consensus.raw_syncobj import Raw, entries

# -- replication


def test_appends_go_to_connected_peers_only_and_move_next_index(raw):
    raw.lead()
    appends = raw.take("append_entries")
    first = appends[0][1]
    assert first == {
        "type": "append_entries",
        "term": 1,
        "commit_index": 1,
        "entries": [(NO_OP, 2, 1)],
        "prevLogIdx": 1,
        "prevLogTerm": 0,
    }
    assert raw.calls[:2] == ["request_votes", ("b", 1, [(NO_OP, 2, 1)])]
    raw.core.disconnected("c")
    raw.core.propose(b"x")
    raw.core.tick()
    sent = raw.take("append_entries")
    assert {peer for peer, _ in sent} == {"b"}
    assert sent[0][1]["prevLogIdx"] == 2, "it takes what it sent for sent"


def test_disconnecting_while_sending_ends_the_burst(raw):
    raw.lead()
    raw.take()
    for at in range(1000):
        raw.core.propose(b"%d" % at)
    raw.core.disconnected("b")
    raw.core.disconnected("c")
    raw.core.tick()
    assert raw.take() == []
    raw.core.connected("b")
    raw.core._transport.send = lambda to, m: (raw.send(to, m), raw.core.disconnected(to.id))
    raw.now += 1
    raw.core.tick()
    assert len(raw.take()) == 1


def test_reset_moves_next_index_and_leaves_match(raw):
    raw.lead()
    raw.core.propose(b"x")
    raw.core.tick()
    raw.take()
    raw.core.next_index("b", 4)
    raw.now += 1
    raw.core.tick()
    message = next(m for p, m in raw.take() if p == "b")
    assert (message["prevLogIdx"], message["entries"]) == (3, [])
    assert raw.core.commit == 1, "a position is no acknowledgement"


def test_peers_receive_everything_and_commit_nothing(monkeypatch):
    """So only `majority_stored` decides a commit."""
    raw = Raw(monkeypatch, peers="bcde").lead()
    raw.core.connected("d")
    raw.core.connected("e")
    raw.core.propose(b"x")
    for _ in range(3):
        raw.now += 1
        raw.core.tick()
    sent = [(p, m["entries"][-1][1]) for p, m in raw.take("append_entries") if m["entries"]]
    assert max(sent) == ("e", 3)
    assert {peer for peer, index in sent if index == 3} == set("bcde")
    for peer in "bcde":
        raw.deliver(peer, type="next_node_idx", next_node_idx=4, reset=False, success=True)
    raw.core.tick()
    assert raw.core.commit == 1
    raw.core.majority_stored(3)
    raw.core.tick()
    assert raw.core.commit == 3


def test_peers_are_sent_to_in_the_order_of_their_names(monkeypatch):
    """Not in that of hashes: runs of the simulator repeat, and are equal in every process."""
    raw = Raw(monkeypatch, peers="bcde")
    for peer in "edcb":
        raw.core.connected(peer)
    raw.lead()
    assert [peer for peer, _ in raw.take("append_entries")][:4] == list("bcde")


def test_a_majoritys_match_index_moves_no_next_index(raw):
    raw.lead()
    for at in range(3):
        raw.core.propose(b"%d" % at)
    raw.core.tick()
    raw.take()
    raw.core.majority_stored(3)
    raw.now += 1
    raw.core.tick()
    assert [m["prevLogIdx"] for _, m in raw.take()] == [5, 5]


def test_a_leader_counts_itself_before_its_entry_is_durable(raw):
    """Why matches are clamped to our own durable index."""
    raw.lead()
    assert raw.journal.durable_index == 1
    raw.core.majority_stored(2)
    raw.core.tick()
    assert raw.core.commit == 2


def test_only_entries_of_the_own_term_commit_by_counting(monkeypatch):
    raw = Raw(monkeypatch)
    raw.core.append("b", 1, (1, 0), entries((2, 1), (3, 1)), 0)
    raw.lead()
    raw.core.majority_stored(3)
    raw.core.tick()
    assert raw.core.commit == 1
    raw.core.majority_stored(4)
    raw.core.tick()
    assert raw.core.commit == 4


def test_an_unknown_position_is_sent_with_no_previous_entry(raw):
    raw.lead()
    raw.take()
    raw.core.next_index("b", 50)
    raw.now += 1
    raw.core.tick()
    assert next(m for p, m in raw.take() if p == "b")["prevLogIdx"] is None
    assert ("b", None, []) in raw.calls


def test_a_follower_behind_the_log_is_offered_a_snapshot(raw):
    assert raw.core.load(1, 0)  # as every start does: else it has nothing to offer, and logs that
    raw.lead()
    raw.take()
    raw.core.next_index("b", 1)
    raw.core._transport.send = lambda to, m: (raw.send(to, m), raw.core.disconnected(to.id))
    raw.now += 1
    raw.core.tick()
    kinds = [set(m) for p, m in raw.take() if p == "b"]
    assert kinds == [{"type", "term", "commit_index", "serialized"}]
    assert ("b", None, None) in raw.calls


def test_large_entries_are_never_split(raw):
    raw.lead()
    raw.take()
    raw.core.propose(b"z" * (5 << 20))
    raw.core.tick()
    assert all("transmission" not in message for _, message in raw.take())


# -- following


def test_a_plain_append_truncates_even_where_all_matches(raw):
    """The reason for `AppendReceiver`."""
    raw.core.append("b", 1, (1, 0), entries((2, 1), (3, 1), (4, 1)), 0)
    raw.core.append("b", 1, (1, 0), entries((2, 1)), 0)
    assert raw.journal.last_index == 2


def test_an_empty_append_at_the_own_end_changes_nothing(raw):
    raw.core.append("b", 1, (1, 0), entries((2, 1), (3, 1)), 0)
    before = raw.journal.sequence
    raw.core.append("b", 1, (3, 1), [], 2)
    assert raw.journal.sequence == before
    assert raw.core.commit == 2


def test_a_normalised_append_is_added_and_answered(raw):
    raw.core.append("b", 2, (1, 0), entries((2, 2)), 0)
    assert raw.core.term == 2
    answer = raw.take()[-1]
    assert answer == (
        "b",
        {"type": "next_node_idx", "next_node_idx": 3, "reset": False, "success": True},
    )
    assert raw.calls == [], "kvraft sends its own response, after the fsync"


def test_a_candidate_follows_an_append_of_its_term(raw):
    raw.core.connected("b")
    raw.core.campaign()
    raw.core.append("b", 1, (1, 0), [], 0)
    assert raw.core.role is Role.FOLLOWER


def test_commit_is_bounded_by_the_log(raw):
    raw.core.append("b", 1, (1, 0), entries((2, 1)), 99)
    assert raw.core.commit == 2


def test_a_snapshot_chunk_commits_entries_that_are_present(raw):
    """The reason why SyncObj never sees one."""
    raw.core.append("b", 1, (1, 0), entries((2, 1)), 0)
    deliver_chunk(raw.core, "b", 1, 2)
    assert raw.core.commit == 2


# -- snapshots


def test_load_moves_applied_and_commit_and_leaves_the_journal_alone(raw):
    raw.journal.reset(40, 3)
    before = raw.journal.sequence
    assert raw.core.load(40, 3)
    assert (raw.core.applied, raw.core.commit) == (40, 40)
    assert raw.journal.sequence == before
    raw.core.append("b", 3, (40, 3), entries((41, 3)), 41)
    raw.core.tick()
    assert raw.applied == [b"41"]


def test_load_keeps_a_suffix(raw):
    raw.core.append("b", 1, (1, 0), entries((2, 1), (3, 1), (4, 1)), 0)
    assert raw.core.load(3, 1)
    assert (raw.core.applied, raw.journal.last_index) == (3, 4)


def test_load_does_not_change_the_role_or_the_term(raw):
    raw.core.append("b", 6, (1, 0), [], 0)
    raw.journal.reset(9, 5)
    assert raw.core.load(9, 5)
    assert (raw.core.role, raw.core.term, raw.roles) == (Role.FOLLOWER, 6, [])


def test_a_failing_load_is_swallowed_so_the_result_is_checked(raw, monkeypatch):
    monkeypatch.setattr(syncobj, "snapshot_notice", lambda *_: b"not gzip")
    library.logger.disabled = True
    try:
        raw.journal.reset(9, 1)
        assert not raw.core.load(9, 1)
    finally:
        library.logger.disabled = False


def test_a_snapshot_cannot_discard_committed_entries(raw):
    """PySyncObj swallows errors during a load, but reports the commit index again afterwards."""
    raw.core.append("b", 1, (1, 0), entries((2, 1), (3, 1), (4, 1)), 4)
    raw.journal.reset(3, 1)
    with pytest.raises(JournalError, match="from 4 to 3"):
        raw.core.load(3, 1)


def test_it_never_compacts_by_itself(raw):
    raw.lead()
    for at in range(50):
        raw.core.propose(b"%d" % at)
    raw.core.tick()
    raw.core.majority_stored(raw.journal.last_index)
    for _ in range(20):
        raw.now += 1e6
        raw.core.tick()
    assert raw.journal.first_index == 1


def test_utility_messages_do_not_reach_it():
    conf = _configuration(Timing(), lambda *_: None)
    assert isinstance(conf, SyncObjConf)
    assert not conf.dynamicMembershipChange
    assert conf.fullDumpFile is None
    assert conf.journalFile is None
    assert conf.password is None
