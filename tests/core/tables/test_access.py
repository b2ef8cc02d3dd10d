"""Users, roles and credentials: their commands, queries, encodings and snapshots."""

from base64 import b64decode
from dataclasses import replace
from itertools import product
from random import Random

import pytest

from kvraft.core.access_snapshot import ACCESS_HEAD
from kvraft.core.checks.rights import Rights, compile_grants, described
from kvraft.core.checks.validation import validate
from kvraft.core.format.access_commands import (
    ANONYMOUS,
    RECOVERY,
    AddToken,
    AddUser,
    ChangeRole,
    ChangeUser,
    DeleteRole,
    DeleteUser,
    Grant,
    Mode,
    Password,
    RevokeToken,
    SetAccess,
    SetQuota,
    SetRole,
    Verb,
    token_digest,
)
from kvraft.core.format.commands import (
    As,
    DeleteRange,
    Entry,
    KeyRequestId,
    Put,
    Reason,
    Request,
    SessionOpen,
)
from kvraft.core.format.encoding import (
    decode_command,
    decode_entry,
    encode_command,
    encode_entry,
    version_of,
)
from kvraft.core.format.layouts import CodecError
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import AccessResult, decode_result, encode_result
from kvraft.core.frozen import Section, section
from kvraft.core.machine import StateMachine
from tests.support.core.access import ADA, ALICE, BOB, access_log, by, on_prefix, with_users
from tests.support.core.states import (
    alter,
    apply,
    apply_entry,
    digest,
    encoding,
    last_entry,
    loaded,
    upgraded,
)

READ, WRITE = Verb.READ, Verb.WRITE
DIGEST = token_digest(b"token")


def replayed_log():
    machine = StateMachine()
    for index, line in enumerate(access_log(), 1):
        machine.apply_whole(index, decode_entry(b64decode(line.split()[0])))
    return machine


# -- Grants


def test_merged_grants_cover_exactly_the_names_of_their_parts():
    random, names = Random(1), [b"\0", b"a", b"a\0", b"b", b"c", b"d", b"e"]
    ranges = [(a, b) for a, b in product(names, [*names, None]) if b is None or a < b]

    def within(start, end):
        return {name for name in names if start <= name and (end is None or name < end)}

    for _ in range(150):
        parts = random.sample(ranges, random.randrange(4))
        rights = Rights("u", 1, compile_grants(Grant(READ, *each) for each in parts))
        covered = set().union(*(within(*each) for each in parts))
        assert {name for name in names if rights.allows_key(READ, name)} == covered
        assert compile_grants(rights.grants()) == rights.edges
        for each in ranges:
            lacking, missing = within(*each) - covered, rights.missing(Grant(READ, *each))
            assert rights.allows(READ, *each) == (not lacking) == (missing is None)
            assert missing is None or min(lacking) in within(*missing[1:]) <= lacking
        assert not rights.allows_any(WRITE)


def test_grants_in_words():
    grants = [Grant(Verb.ADMIN), Grant(READ), Grant.of_key(READ, b"k"), *on_prefix(b"p/", WRITE)]
    assert [described(it) for it in (*grants, Grant(READ, b"a"), Grant(READ, b"a", b"c"))] == [
        "admin",
        "read on everything",
        "read on 'k'",
        "write on prefix 'p/'",
        "read from 'a' on",
        "read from 'a' up to 'c'",
    ]
    assert described(Grant(READ, b"", b"item/")) == "read on everything before 'item/'"


@pytest.mark.parametrize(
    ("role", "verbs"),
    [
        ("admin", set(Verb)),
        ("root", set(Verb)),
        ("operator", {Verb.SEE, Verb.OPERATE}),
        ("viewer", {READ, Verb.SEE}),
    ],
)
def test_built_in_roles(role, verbs):
    machine = with_users()
    by(machine, ADA, ChangeUser("bob", grant_roles=(role,), revoke_roles=("b",)))
    assert {verb for verb in Verb if machine.store.access.denial(BOB, Grant(verb)) is None} == verbs


def test_listings_show_what_a_user_may_use():
    rights = with_users().store.access.rights(BOB)
    names = [b"a/public/1", b"b/1", b"c"]
    assert [rights.sees_key(name) for name in names] == [True, True, False]
    assert [rights.sees_lock(name) for name in names] == [False, True, False]


# -- Credentials


def test_a_token_is_valid_until_it_expires_or_is_revoked():
    machine = with_users()
    token_id = by(machine, ADA, AddToken("bob", DIGEST, "ci", 5_000)).token_id
    access, caller = machine.store.access, machine.store.access.by_proof(token_digest(b"token"))
    assert (caller, access.by_proof(token_digest(b"other"))) == (("bob", token_id), None)
    assert access.denial(caller, None, 4_999) is None
    assert access.denial(caller, None, 5_000).refused.reason is Reason.UNAUTHENTICATED
    assert by(machine, caller, Put(b"b/1", b""), at=9_000).entry, "cluster time decides nothing"
    by(machine, ADA, RevokeToken(token_id))
    assert (
        access.by_proof(token_digest(b"token"))
        is access.rights(caller)
        is access.rights(ANONYMOUS)
        is None
    )
    assert access.by_certificate(["other", "bob.example", "ada.example"]) == BOB


def test_a_new_password_ends_the_old_one():
    machine = with_users()
    access, first = machine.store.access, Password(b"pepper", DIGEST)
    by(machine, ADA, ChangeUser("bob", password=first))
    old = access.by_proof(token_digest(b"token"))
    assert access.users["bob"].password.salt == b"pepper"
    assert "pepper" not in repr((first, access.users))
    by(machine, ADA, ChangeUser("bob", password=Password(b"2", token_digest(b"second"))))
    assert (access.rights(old), access.by_proof(token_digest(b"token"))) == (None, None)
    assert access.rights(access.by_proof(token_digest(b"second"))).user == "bob"
    by(machine, ADA, ChangeUser("bob", remove_password=True))
    assert (access.users["bob"].password, access.by_proof(token_digest(b"second"))) == (None, None)


# -- Commands


@pytest.mark.parametrize(
    ("command", "why"),
    [
        (AddUser("bob"), "USER_EXISTS"),
        (AddUser("new", ("c",)), "ROLE_NOT_FOUND"),
        (AddUser("new", (), ("new.example", "bob.example")), "CREDENTIAL_EXISTS"),
        (ChangeUser("new"), "USER_NOT_FOUND"),
        (ChangeUser("bob", False, revoke_roles=("a",)), "ROLE_NOT_GRANTED"),
        (ChangeUser("bob", remove_certificates=("ada.example",)), "CREDENTIAL_NOT_FOUND"),
        (DeleteUser("new"), "USER_NOT_FOUND"),
        (AddToken("bob", DIGEST), "CREDENTIAL_EXISTS"),
        (RevokeToken(99), "CREDENTIAL_NOT_FOUND"),
        (RevokeToken(BOB.credential), "CREDENTIAL_NOT_FOUND"),
        (SetRole("a", must_be_new=True), "ROLE_EXISTS"),
        (SetRole("viewer", must_be_new=True), "ROLE_EXISTS"),
        (SetRole("viewer"), "INVALID"),
        (ChangeRole("c"), "ROLE_NOT_FOUND"),
        (ChangeRole("a", revoke=on_prefix(b"a/b", READ)), "PERMISSION_NOT_GRANTED"),
        (DeleteRole("admin"), "INVALID"),
        (DeleteRole("root"), "ROLE_NOT_FOUND"),
        (ChangeRole("a", tuple(Grant(READ, b"%d" % n) for n in range(256))), "ACCESS_LIMIT"),
        (SetRole("c", tuple(Grant(READ, b"%2000d" % n) for n in range(40))), "ACCESS_LIMIT"),
        (ChangeUser("bob", add_certificates=tuple(map(str, range(64)))), "ACCESS_LIMIT"),
        (DeleteUser("ada"), "LOCKOUT"),
        (ChangeUser("ada", enabled=False), "LOCKOUT"),
        (ChangeUser("ada", revoke_roles=("admin",)), "LOCKOUT"),
        (ChangeUser("ada", remove_certificates=("ada.example",)), "LOCKOUT"),
    ],
    ids=lambda it: repr(it)[:60],
)
def test_a_rejected_change_changes_nothing(command, why):
    machine = with_users()
    by(machine, ADA, AddToken("bob", DIGEST))
    twin = loaded(encoding(machine))
    apply(twin)
    assert validate(As(ADA, command), RequestLimits()) is None
    refused = by(machine, ADA, command)
    assert (refused.reason, last_entry(machine).rights_changed) == (why, False)
    assert [(it.command, it.refused, it.is_denial) for it in last_entry(machine).audit] == [
        (command, refused, False)
    ]
    assert digest(machine) == digest(twin)


@pytest.mark.parametrize(
    ("bound", "value", "command"),
    [
        ("USERS", 3, AddUser("new")),
        ("ROLES", 2, SetRole("new")),
        ("ROLES_PER_USER", 1, ChangeUser("bob", grant_roles=("a",))),
    ],
)
def test_the_state_is_bounded(monkeypatch, bound, value, command):
    monkeypatch.setattr(f"kvraft.core.apply.access_changes.{bound}", value)
    refused, replaced = by(with_users(), ADA, command, SetRole("a"))
    assert (refused.reason, type(replaced)) == (Reason.ACCESS_LIMIT, AccessResult)


def test_a_change_without_effect_is_no_change():
    machine = with_users()
    before = AccessResult(machine.store.access.revision)
    same = ChangeUser("bob", True, ("b",), add_certificates=("bob.example",))
    assert by(machine, ADA, same, SetAccess(Mode.ON)) == [before, before]
    assert not last_entry(machine).rights_changed


def test_a_permission_is_replaced_and_a_deleted_role_is_taken_from_its_users():
    machine = with_users()
    read, write = on_prefix(b"b/", READ, WRITE)
    by(machine, ADA, ChangeRole("b", grant=(read,), revoke=(write,)))
    assert [machine.store.access.denial(BOB, it) is None for it in (read, write)] == [True, False]
    by(machine, ADA, DeleteRole("b"), SetRole("b", (read,)))
    assert machine.store.access.users["bob"].roles == ()
    assert machine.store.access.denial(BOB, read).requirement == read


def test_the_last_admin_cannot_lose_its_custom_role():
    machine = with_users()
    by(machine, ADA, ChangeRole("a", (Grant(Verb.ADMIN),)), DeleteUser("ada"))
    assert {it.reason for it in by(machine, ALICE, SetRole("a"), DeleteRole("a"))} == {"LOCKOUT"}


def test_an_expired_token_does_not_count_as_the_last_credential():
    machine = with_users()
    by(machine, ADA, AddToken("ada", DIGEST, expires_unix_ms=2_000))

    def change(unix_ms, caller, command):
        return apply_entry(machine, Entry(None, (As(caller, command),), unix_ms))[0]

    removal = ChangeUser("ada", remove_certificates=("ada.example",))
    assert change(2_000, ADA, removal).reason is Reason.LOCKOUT
    assert isinstance(change(1_999, ADA, removal), AccessResult)
    # Once everybody is locked out, the repair can take several steps.
    assert isinstance(change(2_000, RECOVERY, AddUser("eve", ("admin",))), AccessResult)


def test_switching_on_is_refused_if_the_caller_would_lock_itself_out():
    machine, on = with_users(Mode.DRY_RUN), SetAccess(Mode.ON)
    assert {it.reason for it in apply(machine, on, As(BOB, on))} == {Reason.LOCKOUT}
    assert by(upgraded(5), RECOVERY, on).reason is Reason.LOCKOUT
    by(machine, RECOVERY, on)
    assert machine.store.access.mode is Mode.ON


@pytest.mark.parametrize(
    ("version", "mode"), [(5, Mode.DRY_RUN), (10, Mode.DRY_RUN), (11, Mode.ON)]
)
def test_a_dry_run_opens_a_closed_store_only_in_older_versions(version, mode):
    machine, dry_run = with_users(version=version), SetAccess(Mode.DRY_RUN)

    result = by(machine, ADA, dry_run)

    assert (machine.store.access.mode, isinstance(result, AccessResult)) == (mode, mode != Mode.ON)
    by(machine, ADA, SetAccess(Mode.OFF), dry_run)
    assert machine.store.access.mode is Mode.DRY_RUN


def test_etcd_switches_on_anonymously_for_root():
    machine, on = upgraded(5), SetAccess(Mode.ON, for_root=True)
    assert machine.store.access.as_node(SessionOpen()) == SessionOpen()
    steps = [
        AddUser("root"),
        ChangeUser("root", grant_roles=("root",)),
        ChangeUser("root", password=Password(b"salt", DIGEST)),
    ]
    reasons = [apply(machine, on, step)[0].reason for step in steps]
    assert reasons == ["USER_NOT_FOUND", "ROLE_NOT_GRANTED", "LOCKOUT"]
    apply(machine, SetRole("root", must_be_new=True), on)
    assert (machine.store.access.mode, machine.store.revision) == (Mode.ON, 1)


@pytest.mark.parametrize(
    "command",
    [
        *(AddUser(name) for name in ("", "a\nb", "\x1b[2J", "a\u2028b", "\udcff", "é" * 65)),
        AddUser(RECOVERY.user),
        AddUser("u", ("a\r",)),
        AddUser("u", tuple(map(str, range(33)))),
        AddUser("u", (), ("",)),
        AddUser("u", password=Password(b"", DIGEST)),
        ChangeUser("u", password=Password(b"salt", b"short")),
        ChangeUser("u", remove_certificates=("x" * 513,)),
        DeleteUser(""),
        AddToken("u", DIGEST, "a\nb"),
        AddToken("u", DIGEST, "", 1 << 63),
        RevokeToken(0),
        SetRole("r", (Grant(READ, b"b", b"a"),)),
        SetRole("r", (Grant(READ, b"a", b"a"),)),
        SetRole("r", (Grant(Verb.ADMIN, b"a"),)),
        ChangeRole("r", revoke=(Grant(READ),) * 257),
        SetQuota(b"p", -1),
        SetQuota(b"p", 1, 1 << 63),
        SetQuota(b"p" * 2_049, 1),
    ],
    ids=lambda it: ascii(it)[:60],
)
def test_control_characters_and_other_bad_fields_are_invalid(command):
    refused = validate(As(ADA, Request(command, None, KeyRequestId(b"id"))), RequestLimits())
    assert refused.reason in {Reason.INVALID, Reason.TOO_LARGE}
    assert refused.message.isprintable()


# -- Encodings


def test_commands_and_entries_are_decoded_as_encoded():
    for line in access_log():
        data = b64decode(line.split()[0])
        entry = decode_entry(data)
        assert encode_entry(entry) == data
        assert not any(validate(command, RequestLimits()) for command in entry.commands)
    command = As(ADA, Put(b"k", b""), in_node_session=True)
    assert decode_command(encode_command(command)) == command
    assert version_of(command) == version_of(SetQuota(b"")) == 5
    assert decode_result(encode_result(AccessResult(1, 2))) == AccessResult(1, 2)


def test_a_command_has_one_caller_and_an_entry_one_encoding():
    with pytest.raises(CodecError, match="two callers"):
        decode_command(encode_command(As(BOB, As(ADA, SessionOpen()))))
    whole = encode_command(As(BOB, SessionOpen()))
    for size in range(len(whole) - 7):
        with pytest.raises(CodecError, match="cut off"):
            decode_command(whole[:3] + size.to_bytes(4, "little") + whole[7 : 7 + size])
    with pytest.raises(CodecError, match="no time"):
        decode_entry(encode_entry(Entry(1, (), 1))[:-8] + bytes(8))


def test_a_frozen_state_ignores_later_changes_of_rights():
    machine = replayed_log()
    before, frozen = encoding(machine), machine.freeze()
    by(machine, ADA, DeleteUser("bob"), DeleteRole("a"), SetQuota(b"a/"), SetAccess(Mode.OFF))
    apply(machine, at=10**7)
    assert b"".join(frozen.blocks()) == before == encoding(loaded(before, piece=3))
    frozen.release()


@pytest.mark.tier("slow")
def test_a_damaged_access_state_is_refused_or_loads_exactly():
    whole = encoding(replayed_log())
    refused = 0
    for at in range(whole.rindex(b"a/public/") - 150, len(whole), 5):
        damaged = whole[:at] + bytes((whole[at] ^ (0x80, 1, 2)[at % 3],)) + whole[at + 1 :]
        try:
            machine = loaded(damaged)
        except CodecError:
            refused += 1
        else:
            assert encoding(machine) == damaged, at
    assert refused > 40


def test_sections_that_announce_what_they_lack_are_refused():
    whole, end = encoding(StateMachine()), section(Section.END, b"")
    with pytest.raises(CodecError, match="QUOTAS is empty"):
        loaded(whole.replace(end, section(Section.QUOTAS, bytes(4)) + end))
    plain, extended = (section(Section.KEY_OUTCOMES, bytes(8), version) for version in (1, 2))
    with pytest.raises(CodecError, match="announces users"):
        loaded(whole.replace(plain, extended))
    with pytest.raises(CodecError, match="access mode"):
        loaded(whole.replace(end, section(Section.ACCESS, ACCESS_HEAD.pack(4, 1, 1, 0, 0)) + end))


# -- Users and wall-clock times of events


def test_events_carry_their_user_and_time_through_a_snapshot():
    machine = with_users()
    puts = (As(ALICE, Put(b"s/1", b"")), As(BOB, Put(b"s/2", b"")))
    machine.apply_whole(20, Entry(1, (*puts, As(BOB, Put(b"b/1", b"", ttl_ms=1_000))), 7_000))
    machine.apply_whole(21, Entry(2_000, (As(ADA, DeleteRange(b"s/", None)),), 6_000))
    expected = [("alice", 7_000), ("bob", 7_000), ("bob", 7_000), ("", 6_000), ("ada", 6_000)]
    for each in (machine, loaded(encoding(machine))):
        assert [(it.user, it.unix_ms) for it in each.store.history.after(1, 9)] == expected
    alter(machine, limits=replace(machine.store.limits, history_bytes=1))
    apply(machine)
    assert digest(loaded(encoding(machine))) == digest(machine)


def test_older_versions_record_no_time():
    plain, dated = upgraded(4), upgraded(4)
    without = plain.apply(9, Entry(1, (Put(b"k", b""),)))
    with_time = dated.apply(9, Entry(1, (Put(b"k", b""),), 7_000))
    assert (digest(dated), with_time.changes) == (digest(plain), without.changes)


def test_a_snapshot_with_access_control_on_needs_an_access_revision():
    end, head = section(Section.END, b""), ACCESS_HEAD.pack(Mode.ON, 0, 2, 0, 0)
    with pytest.raises(CodecError, match="no revision"):
        loaded(encoding(upgraded(6)).replace(end, section(Section.ACCESS, head) + end))
