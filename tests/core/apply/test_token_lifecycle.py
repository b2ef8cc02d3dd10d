"""The creation and removal of tokens, logins, and the IDs after a restore."""

from base64 import b64decode
from contextlib import suppress
from struct import pack

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.access_commands import (
    RECOVERY,
    AddLogin,
    AddToken,
    AddUser,
    ChangeUser,
    CreateToken,
    DeleteUser,
    EndLogin,
    Mode,
    Password,
    RevokeToken,
    token_digest,
)
from kvraft.core.format.commands import As, Bootstrap, Entry, KeyRequestId, Reason
from kvraft.core.format.encoding import decode_entry
from kvraft.core.format.layouts import U32, CodecError, sized
from kvraft.core.format.limits import (
    CREDENTIALS_PER_USER,
    EXPIRED_TOKEN_MS,
    LOGINS_PER_USER,
    REMOVED_TOKENS_PER_ENTRY,
    RequestLimits,
)
from kvraft.core.format.results import AccessResult, TokenResult
from kvraft.core.frozen import Section, section
from kvraft.core.machine import StateMachine
from kvraft.core.snapshot import restored
from tests.support.core.access import ADA, ALICE, BOB, by, life_cycle_log, upgrade, with_users
from tests.support.core.states import (
    MEMBERS,
    apply,
    apply_entry,
    asked,
    encoding,
    last_entry,
    loaded,
    upgraded,
)

NOW, HOUR_MS = 1_800_000_000_000, 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS


@pytest.fixture
def machine():
    return with_users(version=6)


def secret(name):
    return token_digest(str(name).encode())


def after(machine, passed_ms, *commands, skew_ms=0, caller=RECOVERY):
    """Apply an entry at a cluster time, by a leader whose wall clock is ahead by `skew_ms`."""
    wrapped = tuple(As(caller, each) for each in commands)
    return apply_entry(machine, Entry(passed_ms, wrapped, NOW + passed_ms + skew_ms))


def labels(machine, user="bob"):
    return [token.name for token in machine.store.access.users[user].tokens]


def token(label, ttl_ms=0, user="bob"):
    return CreateToken(user, secret(label), str(label), ttl_ms)


# -- Tokens


def test_a_retried_creation_returns_the_same_token(machine):
    request = asked(token("a", HOUR_MS), KeyRequestId(b"once"))
    (first,) = after(machine, 0, request)
    machine = loaded(encoding(machine))
    (again,) = after(machine, 5_000, request)
    assert again.result == first == TokenResult(first.access_revision, 7, NOW + HOUR_MS)
    assert labels(machine) == ["a"]


def test_an_expired_token_is_removed_after_a_day_without_any_command(machine):
    after(machine, 0, token("short", HOUR_MS), token("long", YEAR_MS), token("permanent"))
    assert machine.store.next_deadline_ms() == HOUR_MS + EXPIRED_TOKEN_MS
    after(machine, machine.store.next_deadline_ms() - 1)
    assert labels(machine) == ["short", "long", "permanent"]
    after(machine, machine.store.next_deadline_ms())
    assert (labels(machine), last_entry(machine).rights_changed) == (["long", "permanent"], True)
    assert machine.store.access.by_proof(secret("short")) is None


def test_rotation_leaves_no_expired_tokens(machine):
    for day in range(2 * CREDENTIALS_PER_USER):
        after(machine, day * HOUR_MS, token(day, 2 * HOUR_MS))
    assert labels(machine) == [str(day - 1), str(day)]


def test_a_wall_clock_far_in_the_future_destroys_no_token(machine):
    after(machine, 0, token("valid", 90 * 24 * HOUR_MS))
    after(machine, 1, token("new"), skew_ms=10 * YEAR_MS)
    after(machine, 30 * 24 * HOUR_MS, skew_ms=10 * YEAR_MS)
    assert labels(machine) == ["valid", "new"]


def test_a_token_is_kept_while_the_wall_clock_accepts_it(machine):
    after(machine, 0, token("a", HOUR_MS))
    after(machine, machine.store.next_deadline_ms(), token("b"), skew_ms=-YEAR_MS)
    assert labels(machine) == ["a", "b"]
    after(machine, machine.store.next_deadline_ms())
    assert (labels(machine), machine.store.next_deadline_ms()) == (["b"], None)


@pytest.mark.parametrize("command", [token("new"), ChangeUser("bob", add_certificates=("new",))])
def test_expired_tokens_do_not_count_even_if_cluster_time_stood_still(machine, command):
    ttls = [HOUR_MS - number for number in range(CREDENTIALS_PER_USER - 1)]
    after(machine, 0, *(token(ttl_ms, ttl_ms) for ttl_ms in ttls))
    assert after(machine, 1, command)[0].reason is Reason.ACCESS_LIMIT
    assert isinstance(after(machine, 1, command, skew_ms=HOUR_MS)[0], AccessResult)
    assert [label for label in labels(machine) if label != "new"] == list(map(str, ttls[:-1]))


def test_tokens_of_version_5_count_until_the_upgrade_and_are_removed_after_it():
    machine = with_users()
    old = [AddToken("bob", secret(it), "", NOW + 1) for it in range(CREDENTIALS_PER_USER)]
    after(machine, 0, *old[1:])
    assert after(machine, YEAR_MS, old[0])[0].reason is Reason.ACCESS_LIMIT
    assert machine.store.next_deadline_ms() is None
    upgrade(machine)
    after(machine, machine.store.next_deadline_ms())
    assert labels(machine) == []


def test_an_entry_removes_a_bounded_number_of_tokens(machine):
    users = ["ada", "alice", "bob"]
    after(machine, 0, *(token((it, number), 1, it) for it in users for number in range(50)))
    after(machine, YEAR_MS)
    assert sum(len(labels(machine, it)) for it in users) == 150 - REMOVED_TOKENS_PER_ENTRY
    assert machine.store.next_deadline_ms() < machine.store.cluster_time_ms


def test_the_removal_of_a_token_does_not_permit_a_lockout(machine):
    after(machine, 0, token("expiring", HOUR_MS, "ada"))
    after(machine, YEAR_MS)
    (refused,) = after(machine, YEAR_MS, ChangeUser("ada", remove_certificates=("ada.example",)))
    assert (labels(machine, "ada"), refused.reason) == ([], Reason.LOCKOUT)


def test_the_largest_ttl_can_be_stored(machine):
    after(machine, 1, token("a", 2**63 - 1))
    assert labels(loaded(encoding(machine))) == ["a"]


# -- Logins


def with_password(machine, user):
    by(
        machine,
        ADA,
        ChangeUser(user, password=Password(b"salt", secret((user, machine.store.index)))),
    )
    return machine.store.access.by_credential(
        machine.store.access.users[user].password.credential_id
    )


def logins(machine, names):
    return [name for name in names if machine.store.access.login(secret(name))]


def test_a_logout_ends_one_login_of_the_callers_user(machine):
    alice = with_password(machine, "alice")
    revision = machine.store.access.revision
    by(machine, alice, AddLogin(secret(1), 99), AddLogin(secret(2)))
    by(machine, BOB, EndLogin(secret(1)))
    assert machine.store.access.login(secret(1)) == (alice, 99)
    assert (machine.store.access.revision, machine.store.access.by_proof(secret(1))) == (
        revision,
        None,
    )
    by(machine, alice, EndLogin(secret(1)))
    assert (logins(machine, [1, 2]), last_entry(machine).rights_changed) == ([2], True)
    assert machine.store.access.revision == revision
    assert machine.store.access.rights(alice) is not None


@pytest.mark.parametrize("mode", list(Mode))
def test_only_a_valid_password_adds_a_login(mode):
    machine = with_users(mode, version=6)
    old, _ = with_password(machine, "alice"), with_password(machine, "alice")
    disabled = with_password(machine, "bob")
    by(machine, ADA, ChangeUser("bob", enabled=False))
    login = AddLogin(secret(1))
    results = apply(machine, login, *(As(it, login) for it in (old, disabled, ALICE, RECOVERY)))
    assert {each.reason for each in results} == {Reason.UNAUTHENTICATED}


@pytest.mark.parametrize(
    "command",
    [
        DeleteUser("alice"),
        ChangeUser("alice", remove_password=True),
        ChangeUser("alice", password=Password(b"salt", secret("other"))),
    ],
)
def test_logins_end_with_their_password(machine, command):
    by(machine, with_password(machine, "alice"), AddLogin(secret("alice")))
    by(machine, with_password(machine, "bob"), AddLogin(secret("bob")))
    by(machine, ADA, ChangeUser("bob", grant_roles=("a",)), command)
    assert logins(machine, ["alice", "bob"]) == ["bob"]


def test_a_secret_identifies_one_caller(machine):
    alice, bob = with_password(machine, "alice"), with_password(machine, "bob")
    by(machine, ADA, token("token"))
    first, again = by(machine, alice, *[AddLogin(secret("login"))] * 2)
    assert first == again == AccessResult(machine.store.access.revision)
    refused = by(machine, bob, AddLogin(secret("login")), AddLogin(secret("token")))
    refused += by(machine, ADA, token("login"), token("login", user="alice"))
    assert {each.reason for each in refused} == {Reason.CREDENTIAL_EXISTS}


def test_endless_logins_end_only_the_oldest_of_the_same_user(machine):
    by(machine, with_password(machine, "bob"), AddLogin(secret("bob")))
    numbers = range(LOGINS_PER_USER + 10)
    results = by(machine, with_password(machine, "alice"), *map(AddLogin, map(secret, numbers)))
    assert set(results) == {AccessResult(machine.store.access.revision)}
    assert logins(machine, ["bob", *numbers]) == ["bob", *numbers[10:]]
    assert isinstance(by(machine, ADA, token("a", user="alice")), TokenResult)


def test_in_a_full_table_each_user_keeps_its_reserve(machine, monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.logins.LOGINS", 5)
    monkeypatch.setattr("kvraft.core.tables.logins.RESERVED_LOGINS", 2)
    for user, names in ("alice", "abcdef"), ("bob", "xyz"):
        by(machine, with_password(machine, user), *map(AddLogin, map(secret, names)))
    assert "".join(logins(machine, "abcdefxyz")) == "bcdefyz"


def test_a_login_removes_the_expired_logins_of_its_user(machine):
    alice = with_password(machine, "alice")
    for number in range(5):
        after(machine, number, AddLogin(secret(number), NOW + number + 2), caller=alice)
    assert logins(machine, range(5)) == [3, 4]


@pytest.mark.parametrize(
    "command", [AddLogin(b"short"), AddLogin(secret(1), -1), EndLogin(b""), token("a", -1)]
)
def test_bad_fields_are_invalid(command):
    assert validate(command, RequestLimits()).reason is Reason.INVALID


# -- Restores


def restore(backup, cluster_id):
    machine = loaded(encoding(restored(loaded(backup))))
    apply(machine, Bootstrap(cluster_id, MEMBERS, machine.store.limits))
    return machine


def new_ids(machine):
    by(machine, RECOVERY, AddUser("new"), AddToken("new", secret("new")))
    user = machine.store.access.users["new"]
    return {user.user_id, user.tokens[0].credential_id}


@pytest.mark.parametrize("version", [5, 6])
@pytest.mark.parametrize("has_users", [False, True])
def test_a_restore_reuses_no_id(version, has_users):
    old = with_users(version=version) if has_users else upgraded(version)
    machine = restore(encoding(old), 8)
    issued = new_ids(old)
    assert issued.isdisjoint(new_ids(machine))
    assert by(machine, RECOVERY, RevokeToken(max(issued))).reason is Reason.CREDENTIAL_NOT_FOUND


@pytest.mark.parametrize("version", [4, 5, 6])
def test_two_restores_of_one_backup_issue_different_ids_from_version_6_on(version):
    old = upgraded(version)
    clusters = [old, restore(encoding(old), 8), restore(encoding(old), 9)]
    for each in clusters:
        upgrade(each)
    assert len(set().union(*(new_ids(loaded(encoding(each))) for each in clusters))) == 6


def test_a_restore_ends_all_logins(machine):
    alice = with_password(machine, "alice")
    by(machine, alice, AddLogin(secret(1)))
    machine = restore(encoding(machine), 8)
    assert (logins(machine, [1]), machine.store.access.rights(alice).user) == ([], "alice")


# -- Snapshots


@pytest.fixture
def full():
    machine = StateMachine()
    for index, line in enumerate(life_cycle_log(), 1):
        machine.apply_whole(index, decode_entry(b64decode(line.split()[0])))
    return machine


def test_a_frozen_state_ignores_later_changes(full):
    before, frozen = encoding(full), full.freeze()
    by(full, ADA, *map(DeleteUser, ("eve", "bob", "alice")), at=YEAR_MS)
    assert b"".join(frozen.blocks()) == before == encoding(loaded(before, piece=3))
    frozen.release()


@pytest.mark.tier("slow")
def test_a_damaged_state_is_refused_or_loads_exactly(full):
    whole = encoding(full)
    for at in range(whole.index(section(Section.TOKEN_DEADLINES, U32.pack(2))), len(whole)):
        damaged = whole[:at] + bytes((whole[at] ^ (0x80, 1, 2)[at % 3],)) + whole[at + 1 :]
        with suppress(CodecError):
            assert encoding(loaded(damaged)) == damaged, at


def with_section(machine, kind, *items):
    end = section(Section.END, b"")
    body = b"".join(sized(U32, each) for each in items)
    return encoding(machine).removesuffix(end) + section(kind, U32.pack(len(items))) + body + end


@pytest.mark.parametrize(
    ("kind", "items", "words"),
    [
        (Section.TOKEN_DEADLINES, [pack("<2q", 99, 1)], "deadline of token 99"),
        (Section.TOKEN_DEADLINES, [pack("<2q", 2, 1)], "deadline of token 2"),
        (Section.LOGINS, [pack("<2q32s", 2, 0, b"")], "login of credential 2"),
        (Section.LOGINS, [pack("<2q32s", 7, 0, b"")] * 2, "login of credential 7"),
        (Section.LEASE_QUOTAS, [pack("<2q", 2, 1)], "lease quota of user 2"),
        (Section.LEASE_QUOTAS, [pack("<2q", 1, -1)], "lease quota of user 1"),
        (Section.LEASE_QUOTAS, [pack("<2q", 3, 1), pack("<2q", 1, 1)], "lease quota of user 1"),
        (Section.REMOVED_USERS, [pack("<qB1s", 1, 1, b"x")], "removed user 1"),
        (Section.REMOVED_USERS, [pack("<qB1s", 99, 1, b"x")], "removed user 99"),
        (Section.FOREIGN_KEYS, [b"absent"], "FOREIGN_KEYS is invalid"),
        (Section.LOGINS, [], "LOGINS is empty"),
    ],
)
def test_an_inconsistent_section_is_refused(machine, kind, items, words):
    with_password(machine, "alice")
    with pytest.raises(CodecError, match=words):
        loaded(with_section(machine, kind, *items))


def test_a_state_of_version_5_has_none_of_these_sections(machine):
    quota = pack("<2q", 1, 1)
    assert loaded(with_section(machine, Section.LEASE_QUOTAS, quota)).store.lease_quotas()
    with pytest.raises(CodecError, match="found section 22"):
        loaded(with_section(with_users(), Section.LEASE_QUOTAS, quota))
