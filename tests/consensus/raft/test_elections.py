"""Who stands for election, and when not."""

import gc
import weakref

import pytest

from kvraft.consensus.messages import PreVoteAnswer, VoteRequest
from tests.support.consensus.engines import engine_of, tell, write


def test_a_node_that_has_granted_a_vote_does_not_campaign(cluster):
    """A late answer to its own question would depose the leader that it has just elected."""
    cluster.boot("A")
    write(cluster)
    cluster.network.cut("C", "B", noticed=False)
    cluster.crash("A")
    node, log = cluster["B"], cluster["B"].log
    elections = engine_of(cluster, "B")._elections
    cluster.until(lambda: elections._prevotes)
    term, asked = node.term, elections._round
    last_term, _ = log.entry(log.last_index)

    tell(cluster, "C", "B", VoteRequest(term + 1, log.last_index, last_term, forced=False))
    assert node.term == term + 1
    tell(cluster, "C", "B", PreVoteAnswer(term, asked, granted=True))

    assert node.term == term + 1


@pytest.mark.tier("slow")
def test_leader_state_is_dropped_on_stepping_down_and_created_again_on_election(cluster):
    cluster.boot("A")
    leadership = engine_of(cluster, "A")._leadership
    first = weakref.ref(leadership.current)

    cluster.lead("B")
    gc.collect()
    assert (leadership.current, first()) == (None, None)

    cluster.lead("A")
    assert leadership.current.may_propose
