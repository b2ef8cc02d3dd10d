"""Users, roles, owners and quotas against the model, with snapshots, reloads and restores.

A longer run: `python -m tests.support.core_campaign --access` (see there).
"""

from collections import Counter

import pytest

from kvraft.core.format.commands import Reason
from kvraft_sim.mutants import MUTANTS
from tests.support.core_campaign import SMALL_PIECES, AccessCampaign

pytestmark = pytest.mark.tier("slow")

COMMANDS = "commands_get_the_rights_of_their_caller"
LOCKS = "a_revoked_holder_keeps_its_lock_until_its_lease_ends"
IN_THE_CORE = [
    name
    for name, mutant in MUTANTS.items()
    if mutant.schedule in (COMMANDS, LOCKS) and mutant.finding != "wrong-caller"
]


@pytest.fixture(autouse=True)
def _small_pieces(monkeypatch):
    for name, size in SMALL_PIECES.items():
        monkeypatch.setattr(name, size)


def answers_of(seeds, operations):
    answers = Counter()
    for seed in seeds:
        campaign = AccessCampaign(seed)
        campaign.run(operations)
        answers += campaign.pair.closed
    return answers.keys()


def test_a_short_run_agrees_with_the_model():
    denials = {Reason.PERMISSION_DENIED, Reason.UNAUTHENTICATED}
    assert answers_of([0], 1_000) >= {"AccessResult", "PutResult", *denials}


@pytest.mark.tier("release")
def test_long_runs_agree_with_the_model_and_produce_every_answer():
    assert answers_of(range(1, 9), 2_000) >= {
        "AcquireResult",
        "EtcdResult",
        "RemovalResult",
        "Replayed",
        "Resolved",
        "TokenResult",
        Reason.ACCESS_LIMIT,
        Reason.CREDENTIAL_EXISTS,
        Reason.CREDENTIAL_NOT_FOUND,
        Reason.LOCKOUT,
        Reason.PERMISSION_NOT_GRANTED,
        Reason.QUOTA_EXCEEDED,
        Reason.ROLE_EXISTS,
        Reason.ROLE_NOT_FOUND,
        Reason.ROLE_NOT_GRANTED,
        Reason.SESSION_EXPIRED,
        Reason.USER_EXISTS,
        Reason.USER_NOT_FOUND,
    }


@pytest.mark.long
@pytest.mark.parametrize("name", IN_THE_CORE)
def test_random_commands_detect_each_mutant(name):
    with MUTANTS[name].apply(), pytest.raises(AssertionError):
        answers_of(range(30), 2_000)
