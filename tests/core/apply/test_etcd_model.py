"""The commands of etcd's API against the model, with snapshots and reloads during their replies.

A longer run: `python -m tests.support.core_campaign --etcd` (see there).
"""

from collections import Counter

import pytest

from kvraft.core.format.commands import Reason
from kvraft.core.format.conditions import Operator, Target
from kvraft.core.format.etcd_commands import Compare, EtcdDelete, EtcdPut, EtcdRange, EtcdTxn
from kvraft.core.format.limits import ApplyLimits
from kvraft_sim.mutants import MUTANTS
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.schedules.etcd import etcd_commands_and_replies_match_the_model
from tests.support.core.etcd import EtcdPair
from tests.support.core_campaign import SMALL_PIECES, EtcdCampaign

pytestmark = pytest.mark.tier("slow")

COMMANDS = etcd_commands_and_replies_match_the_model.__name__


@pytest.fixture(autouse=True)
def _small_pieces(monkeypatch):
    for name, size in SMALL_PIECES.items():
        monkeypatch.setattr(name, size)


def test_long_runs_agree_with_the_model_and_produce_every_answer():
    answers = Counter()
    for seed in range(6):
        campaign = EtcdCampaign(seed)
        campaign.run(700)
        answers += campaign.pair.answers
    assert answers.keys() >= {
        "EtcdResult",
        "LeaseResult",
        "Replayed",
        Reason.COMPACTED,
        Reason.FENCE_REQUIRED,
        Reason.FUTURE,
        Reason.INVARIANT,
        Reason.KEY_NOT_FOUND,
        Reason.LEASE_EXISTS,
        Reason.LEASE_FULL,
        Reason.LEASE_NOT_FOUND,
        Reason.STALE_FENCE,
        Reason.TOO_LARGE,
        Reason.TOO_MANY_ENTRIES,
        Reason.TOO_MANY_LEASES,
        Reason.TTL_OUT_OF_RANGE,
    }


def test_the_largest_value_is_kept_compared_and_read_from_the_history():
    pair, value = EtcdPair(ApplyLimits()), bytes(3 << 19)
    is_large = Compare(b"a", Target.VALUE, Operator.EQ, value, b"b")
    keep = EtcdPut(b"a", b"", ignore_value=True, prev_kv=True)
    pair.apply([EtcdPut(b"a", value), EtcdTxn((is_large,), (keep, EtcdRange(b"a")))])
    pair.apply([EtcdDelete(b"a", prev_kv=True)])
    pair.reload(1 << 16)
    assert [result.changed for _, result, _ in pair.replies] == [1, 1, 1]
    while pair.replies or pair.reads:
        pair.apply([])
        pair.continue_replies(RandomStream(pair.model.index, "replies"))


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name, it in MUTANTS.items() if it.schedule == COMMANDS])
def test_random_commands_detect_each_mutant(name):
    def run():
        for seed in range(30):
            EtcdCampaign(seed).run(1_000)

    with MUTANTS[name].apply(), pytest.raises(AssertionError):
        run()
