"""How the leader admits the commands of etcd's API and the larger values of cluster version 5."""

import pytest

from kvraft.consensus.interface import Role
from kvraft.core.format.commands import KeyRequestId, Outcome, Put, Reason, Request, Txn, Upgrade
from kvraft.core.format.conditions import Operator, Target
from kvraft.core.format.etcd_commands import (
    Compact,
    Compare,
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.replica.stats.contention import Contention
from kvraft.replica.writes.catch_up import is_slowed
from kvraft.replica.writes.traits import EntryCosts, takes_space
from tests.support.core.states import apply, knowing, upgraded

MIB = 1 << 20
PUT, READ = EtcdPut(b"k", b"v"), EtcdRange(b"k")
IS_ABSENT = Compare(b"k", Target.VERSION, Operator.EQ, 0)
CREATE = EtcdTxn((IS_ABSENT,), (PUT,), (READ,))


def outcome_of(rig, command):
    outcomes = rig.submit(command)
    rig.tick()
    rig.consensus.commit()
    return outcomes[0]


@pytest.mark.parametrize(
    ("command", "limit"),
    [
        (Put(b"k", bytes(MIB + 1)), MIB),
        (Txn(None, (Put(b"a", bytes(MIB)), Put(b"b", bytes(MIB // 2)))), 3 * MIB // 2),
    ],
    ids=["value", "request"],
)
def test_the_size_limits_rise_with_cluster_version_5(rig, command, limit):
    refused = outcome_of(rig, command).result
    assert (refused.reason, refused.limit) == (Reason.TOO_LARGE, limit)
    assert "the limit is higher from cluster version 5, but n" in refused.message
    apply(rig.replica.machine, *knowing(5), Upgrade(5))
    rig.consensus.applied_index = rig.replica.store.index
    assert outcome_of(rig, command).revision == 2


def test_a_size_is_not_refused_while_the_upgrade_is_imminent(rig, monkeypatch):
    monkeypatch.setattr("kvraft.replica.routing.waits_for", lambda *_: [])
    (denied,) = rig.submit(Put(b"k", bytes(MIB + 1)))
    assert (denied.reason, denied.outcome) == (Reason.NO_QUORUM, Outcome.NOT_APPLIED)


def test_a_leader_that_is_still_applying_its_log_does_not_judge_a_size(make_rig):
    rig = make_rig()
    rig.bootstrap()
    rig.consensus.role = Role.LEADER
    (denied,) = rig.submit(Put(b"k", bytes(MIB + 1)))
    assert (denied.reason, denied.outcome) == (Reason.NO_QUORUM, Outcome.NOT_APPLIED)


@pytest.mark.parametrize(
    "command", [PUT, EtcdDelete(b"k"), CREATE, EtcdLeaseGrant(5_000), Compact(1)]
)
def test_the_commands_wait_for_cluster_version_5(rig, command):
    assert rig.submit(command)[0].reason is Reason.UPGRADE_PENDING


def test_a_full_store_accepts_only_commands_without_a_put_or_a_grant():
    nested = EtcdTxn((), (READ,), (CREATE,))
    assert all(map(takes_space, (PUT, nested, Request(nested), EtcdLeaseGrant(5_000))))
    deleting = EtcdTxn((IS_ABSENT,), (EtcdDelete(b"k"),), (READ,))
    assert not any(map(takes_space, (EtcdDelete(b"k"), deleting, Compact(1))))


def test_the_write_throttle_does_not_delay_a_grant():
    assert is_slowed(PUT)
    assert not is_slowed(EtcdLeaseGrant(5_000))


@pytest.mark.parametrize(
    ("command", "cost"),
    [
        (PUT, 1),
        (CREATE, 1),
        (EtcdDelete(b"k"), 1),
        (EtcdDelete(b"k", b"l"), 256),
        (EtcdTxn((IS_ABSENT,) * 8, (PUT,), (EtcdDelete(b"k"),) * 5), 2 + 5),
        (EtcdTxn((Compare(b"a", Target.VERSION, Operator.GT, 0, b"b"),), ()), 256 + 1),
    ],
)
def test_the_cost_of_a_command(command, cost):
    assert EntryCosts(upgraded(5), 256).of(command) == cost


def test_failed_comparisons_count_as_contention():
    machine, contention = upgraded(5), Contention(lambda: 0)
    retried = Request(CREATE, identity=KeyRequestId(b"id"))
    commands = (CREATE, retried, retried, EtcdDelete(b"k"), CREATE, EtcdTxn((), (PUT,)))
    contention.observe(commands, apply(machine, *commands), ())
    assert (contention.decided, contention.conflicts) == (3, 1)
    assert [(key, row.attempts, row.weight) for key, row in contention.keys] == [(b"k", 2, 1)]
