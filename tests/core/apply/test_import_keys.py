"""`ImportKeys`. Each command also runs on the reference model."""

from dataclasses import replace
from random import Random

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.access_commands import SetQuota
from kvraft.core.format.commands import Delete, GuardPrefix, KeyRequestId, Put, Reason, Request
from kvraft.core.format.encoding import version_of
from kvraft.core.format.etcd_commands import EtcdLeaseGrant
from kvraft.core.format.import_commands import ImportedKey, ImportKeys
from kvraft.core.format.limits import IMPORTED_KEYS, RAISED_REVISION_MAX, ApplyLimits, RequestLimits
from kvraft.core.format.results import EtcdResult
from tests.support.core.pair import Pair
from tests.support.core.states import last_entry

A = ImportedKey(b"a", b"1", 9, create_revision=3, mod_revision=8, version=50)
B = replace(A, key=b"b")


@pytest.fixture
def pair():
    made = Pair(ApplyLimits()).upgraded()
    made.apply([EtcdLeaseGrant(60_000, 9), *[Put(b"z", b"")] * 9])
    assert made.machine.store.revision == 10
    yield made
    made.check()
    made.reload(100)


def numbers(pair, key):
    entry = pair.machine.store.keys.entry(key)
    return entry.create_revision, entry.mod_revision, entry.version


def test_revisions_above_the_base_follow_the_stores_revision(pair):
    command = ImportKeys(
        5, (A, replace(B, create_revision=6), ImportedKey(b"z", b"", 0, 9, 9, 0, 10))
    )

    assert pair.apply([Request(command, None, KeyRequestId(b"id"))]) == [EtcdResult(14, 3, (1,))]

    assert [numbers(pair, key) for key in (b"a", b"b", b"z")] == [
        (3, 13, 50),
        (11, 13, 50),
        (2, 14, 10),
    ]
    history = pair.machine.store.history.after(10, 9)
    assert [(it.revision, len(it.events)) for it in history] == [(13, 2), (14, 1)]
    assert version_of(command) == 7


def test_a_backdated_key_reaches_running_watches_and_compacts_the_history(pair):
    pair.apply([ImportKeys(8, (A, replace(B, mod_revision=10)))])

    assert (numbers(pair, b"a"), numbers(pair, b"b")) == ((3, 8, 50), (3, 12, 50))
    assert [it.revision for it in last_entry(pair.machine).changes] == [11, 12]
    assert (pair.machine.store.history.compacted_revision, pair.machine.store.history.floor) == (
        12,
        12,
    )


def test_a_changed_key_stops_the_whole_command(pair):
    commands = [ImportKeys(0, (A, replace(A, key=b"z", seen_revision=9))), ImportKeys(0, ())]

    assert pair.apply(commands) == [EtcdResult(10, 0, (0,)), EtcdResult(10, 0, (1,))]


@pytest.mark.parametrize(
    ("setup", "base", "last", "reason"),
    [
        ([], 11, B, Reason.FUTURE),
        ([], 0, replace(B, mod_revision=RAISED_REVISION_MAX), Reason.INVALID),
        ([], 0, replace(B, lease_id=8), Reason.LEASE_NOT_FOUND),
        ([GuardPrefix(b"b", b"lock")], 0, B, Reason.FENCE_REQUIRED),
        ([SetQuota(b"b", 0)], 0, B, Reason.QUOTA_EXCEEDED),
    ],
)
def test_a_rejected_command_changes_nothing(pair, setup, base, last, reason):
    pair.apply(setup)

    (result,) = pair.apply([ImportKeys(base, (A, last))])

    assert (result.reason, len(pair.machine.store.keys)) == (reason, 1)


@pytest.mark.parametrize(
    ("base", "keys"),
    [
        (-1, [A]),
        (0, [A, A]),
        (0, [A, replace(B, mod_revision=7)]),
        (0, [replace(A, key=b"")]),
        (0, [replace(A, lease_id=-1)]),
        (0, [replace(A, create_revision=0)]),
        (0, [replace(A, create_revision=9)]),
        (0, [replace(A, version=-1)]),
        (0, [replace(A, version=RAISED_REVISION_MAX + 1)]),
        (8, [replace(A, version=0)]),
        (8, [replace(A, seen_revision=1)]),
        (0, [replace(each, value=bytes(1 << 20)) for each in (A, B)]),
        (0, [replace(A, key=b"%d" % number) for number in range(IMPORTED_KEYS + 1)]),
    ],
)
def test_an_invalid_command_is_refused(base, keys):
    refused = validate(ImportKeys(base, tuple(keys)), RequestLimits())

    assert refused.reason in (Reason.INVALID, Reason.TOO_LARGE)


@pytest.mark.tier("slow")
def test_random_imports_agree_with_the_model_and_survive_snapshots(pair):
    random, names = Random(1), [b"a", b"b", b"c", b"z"]
    for number in range(100):
        base, keys = random.randint(5, pair.machine.store.revision), []
        for name in random.sample(names, 2):
            modified, old = base + random.randint(0, 4), pair.machine.store.keys.entry(name)
            seen = old.mod_revision if old and modified > base else 0
            created, version = modified - random.randint(0, 3), random.randint(modified == base, 3)
            keys.append(
                ImportedKey(name, b"v", random.choice([0, 9]), created, modified, version, seen)
            )
        command = ImportKeys(base, tuple(sorted(keys, key=lambda it: it.mod_revision)))
        assert validate(command, RequestLimits()) is None
        pair.apply([Put(b"y", b""), command, Delete(random.choice(names))])
        pair.check(number)
        pair.reload(1_000)
