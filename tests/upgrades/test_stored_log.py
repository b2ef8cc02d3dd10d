"""The logs and states of released versions give the same results with this code.

If one of these tests fails, an upgraded node would lose acknowledged writes, or diverge from its
peers. Never write the files of a released version again: keep the old behavior for that cluster
version, and add files for the new version.

Each line of a log has an entry, and the hash of the state after that entry. A state is in base64.

| files | content | source of the log |
|---|---|---|
| `stored_log`, `stored_state` | version 2; the log starts with its entry format | `random_log` |
| `*_4` | all commands of version 4 | release 0.3.0 |
| `*_5` | the commands of etcd's API | `random_log(700, 5)` |
| `*_5_access` | users and quotas | `access_log()` |
| `*_6` | logins, lease quotas, a raised revision, merged keepalives | `life_cycle_log()` |
| `*_floats` | sums and comparisons | `number_log.py 2 3 4 5 6` of release 0.5.0 |
| `*_7` | the same sums and comparisons | `number_log.py 7` of release 0.6.0 |
| `*_7_import` | imported keys | `import_log()` |
| `*_8` | operands near a float, at versions 7 and 8 | `number_log.py 7 8` |
| `*_9` | writes that release their locks | `release_log()` |
| `*_10` | restored counters, joint expiry, a long queue, an escaped name | `restore_log()` |
| `*_10_digests` | conditions on whole prefixes | `digest_log()` |
| `*_10_conditions` | results that change in 11 | `condition_log.py 10` of release 1.0.0 |
| `*_11_conditions` | the same requests, and exact operands | `condition_log.py 11` |
| `*_11_turns` | turns on a key | `turn_log()` |
"""

from base64 import b64decode
from itertools import islice
from typing import get_args

from kvraft.core.format.access_commands import AccessCommand, Mode, token_digest
from kvraft.core.format.commands import SetDefaults, unwrapped
from kvraft.core.format.declarations import DECLARATIONS
from kvraft.core.format.encoding import ENTRY_VERSION, decode_entry
from kvraft.core.format.etcd_commands import EtcdCommand
from kvraft.core.machine import StateMachine
from tests.harness.paths import DATA
from tests.support.core import condition_log
from tests.support.core.random_log import first_difference
from tests.support.core.states import apply, digest, encoding, loaded

LOG = DATA / "stored/stored_log.txt"
STATE = DATA / "stored/stored_state.txt"
LOG_4, STATE_4 = LOG.with_stem("stored_log_4"), STATE.with_stem("stored_state_4")
LOG_5, STATE_5 = LOG.with_stem("stored_log_5"), STATE.with_stem("stored_state_5")


def introduced_in(version):
    return {kind for kind, each in DECLARATIONS.items() if each.since == version}


def test_a_stored_log_comes_to_the_same_states():
    version, *lines = LOG.read_text().splitlines()
    assert int(version) == ENTRY_VERSION
    assert first_difference(lines) is None


def test_a_stored_state_can_be_read():
    machine = loaded(b64decode(STATE.read_text()))
    found = machine.store.keys.page(b"", None, limit=9, max_bytes=999).entries
    assert [(one.key, one.value) for one in found] == [(b"a", b"1"), (b"b", b""), (b"c", b"4")]
    assert (
        len(machine.store.sessions),
        machine.store.leases.granted_count,
        len(machine.store.locks),
    ) == (2, 3, 6)


def test_a_log_of_version_4_comes_to_the_same_states():
    assert first_difference(LOG_4.read_text().splitlines()) is None


def test_a_state_of_version_4_is_read_and_written_unchanged():
    stored = b64decode(STATE_4.read_text())
    machine = loaded(stored)
    learners = [peer.name for peer in machine.store.configuration.peers if peer.is_learner]
    assert (machine.store.version, machine.store.cluster_name, learners) == (4, "shop", ["n5"])
    assert digest(machine)[:16] == LOG_4.read_text().split()[-1]
    assert encoding(machine) == stored


def test_a_log_of_version_5_comes_to_the_same_states():
    lines = LOG_5.read_text().splitlines()
    entries = [decode_entry(b64decode(line.split()[0])) for line in lines]
    kinds = {type(getattr(each, "mutation", each)) for entry in entries for each in entry.commands}
    assert kinds >= set(get_args(EtcdCommand))
    assert first_difference(lines) is None


def test_a_state_of_version_5_is_read_and_written_unchanged():
    stored = b64decode(STATE_5.read_text())
    machine = loaded(stored)
    leases, _ = machine.store.list_leases(0, 99)
    assert (machine.store.version, machine.store.history.floor > 0) == (5, True)
    assert max(lease.ttl_ms for lease in leases) > machine.store.limits.ttl_max_ms, (
        "one is of etcd's API"
    )
    assert digest(machine)[:16] == LOG_5.read_text().split()[-1]
    assert encoding(machine) == stored


def test_a_log_and_a_state_with_users_stay_the_same():
    lines = LOG.with_stem("stored_log_5_access").read_text().splitlines()
    entries = [decode_entry(b64decode(line.split()[0])) for line in lines]
    kinds = {type(unwrapped(each)) for entry in entries for each in entry.commands}
    assert kinds >= introduced_in(5) & set(get_args(AccessCommand))
    assert first_difference(lines) is None
    stored = b64decode(STATE.with_stem("stored_state_5_access").read_text())
    machine = loaded(stored)
    assert (machine.store.access.mode, machine.store.access.by_proof(token_digest(b"1")).user) == (
        Mode.ON,
        "bob",
    )
    assert (digest(machine)[:16], encoding(machine)) == (lines[-1].split()[-1], stored)


def test_sums_and_comparisons_of_versions_2_to_6_stay_binary():
    assert first_difference(LOG.with_stem("stored_log_floats").read_text().splitlines()) is None


def test_sums_and_comparisons_of_version_7_stay_the_same():
    assert first_difference(LOG.with_stem("stored_log_7").read_text().splitlines()) is None


def test_numbers_equal_their_floats_only_after_the_upgrade_to_version_8():
    assert first_difference(LOG.with_stem("stored_log_8").read_text().splitlines()) is None


def test_imported_keys_of_version_7_stay_the_same():
    assert first_difference(LOG.with_stem("stored_log_7_import").read_text().splitlines()) is None


def test_writes_that_release_their_locks_stay_the_same():
    assert first_difference(LOG.with_stem("stored_log_9").read_text().splitlines()) is None


def test_conditions_on_whole_prefixes_stay_the_same():
    assert first_difference(LOG.with_stem("stored_log_10_digests").read_text().splitlines()) is None


def test_conditions_of_version_10_keep_the_results_that_version_11_corrects():
    lines = LOG.with_stem("stored_log_10_conditions").read_text().splitlines()
    assert first_difference(lines) is None
    entries = [decode_entry(b64decode(line.split()[0])).commands for line in lines]
    assert len(entries) == 2 + len(condition_log.CASES)
    for commands in entries[2:]:
        old, new = StateMachine(), StateMachine()
        for machine, version in ((old, 10), (new, 11)):
            for setup in islice(condition_log.batches(version), 2):
                apply(machine, *setup)
        assert apply(old, *commands)[1] != apply(new, *commands)[1], commands


def test_conditions_and_exact_sums_of_version_11_stay_the_same():
    lines = LOG.with_stem("stored_log_11_conditions").read_text().splitlines()
    assert first_difference(lines) is None


def test_turns_stay_the_same():
    assert first_difference(LOG.with_stem("stored_log_11_turns").read_text().splitlines()) is None


def test_restores_expiries_and_waits_of_version_10_stay_the_same():
    assert first_difference(LOG.with_stem("stored_log_10").read_text().splitlines()) is None


def test_a_log_and_a_state_of_version_6_stay_the_same():
    lines = LOG.with_stem("stored_log_6").read_text().splitlines()
    entries = [decode_entry(b64decode(line.split()[0])) for line in lines]
    commands = [unwrapped(each) for entry in entries for each in entry.commands]
    kinds = {type(getattr(each, "mutation", each)) for each in commands}
    assert kinds >= introduced_in(6) - {SetDefaults}
    assert first_difference(lines) is None
    stored = b64decode(STATE.with_stem("stored_state_6").read_text())
    machine = loaded(stored)
    assert machine.store.access.login(token_digest(b"second")).caller.user == "eve"
    assert machine.store.lease_quotas() == [("alice", 2, 1), ("bob", 1, 1)]
    assert machine.store.lease_user(machine.store.keys.entry(b"a/1").lease_id) == (11, "carl", True)
    assert (digest(machine)[:16], encoding(machine)) == (lines[-1].split()[-1], stored)
