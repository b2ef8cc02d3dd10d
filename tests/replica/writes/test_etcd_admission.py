"""How the leader admits the commands of etcd's API."""

import pytest

from kvraft.core.format.commands import KeyRequestId, Request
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
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.replica.stats.contention import Contention
from kvraft.replica.writes.catch_up import is_slowed
from kvraft.replica.writes.traits import EntryCosts, takes_space
from tests.support.core.states import apply, upgraded

MIB = 1 << 20
PUT, READ = EtcdPut(b"k", b"v"), EtcdRange(b"k")
IS_ABSENT = Compare(b"k", Target.VERSION, Operator.EQ, 0)
CREATE = EtcdTxn((IS_ABSENT,), (PUT,), (READ,))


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
    assert EntryCosts(upgraded(NEWEST_VERSION), 256).of(command) == cost


def test_failed_comparisons_count_as_contention():
    machine, contention = upgraded(NEWEST_VERSION), Contention(lambda: 0)
    retried = Request(CREATE, identity=KeyRequestId(b"id"))
    commands = (CREATE, retried, retried, EtcdDelete(b"k"), CREATE, EtcdTxn((), (PUT,)))
    contention.observe(commands, apply(machine, *commands), ())
    assert (contention.decided, contention.conflicts) == (3, 1)
    assert [(key, row.attempts, row.weight) for key, row in contention.keys] == [(b"k", 2, 1)]
