"""What `apply` allows, refuses and conceals for each caller."""

from itertools import product
from typing import get_args

import pytest

from kvraft.core.apply.authorization import PROPOSED_BY_NODES, RULES
from kvraft.core.format.access_commands import (
    ANONYMOUS,
    NODE,
    RECOVERY,
    AddToken,
    AddUser,
    ChangeRole,
    ChangeUser,
    DeleteUser,
    Grant,
    Mode,
    RevokeToken,
    SetAccess,
    SetRole,
    Verb,
    token_digest,
)
from kvraft.core.format.commands import (
    ABSENT,
    Acquire,
    Action,
    ActionKind,
    As,
    Attach,
    Command,
    CompareAndSet,
    Configure,
    Confirm,
    Delete,
    DeleteRange,
    DetachingUpdate,
    Fence,
    Get,
    GetRange,
    GuardPrefix,
    HashMarker,
    KeyRequestId,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    MemberDisk,
    Operation,
    Peer,
    Put,
    Reason,
    Release,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
    Txn,
    Update,
)
from kvraft.core.format.conditions import All, Clause, Not, Operator, Target
from kvraft.core.format.etcd_commands import (
    Compare,
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdOperation,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.format.results import (
    Ending,
    KeyValue,
    LockRequestState,
    PutResult,
    Refused,
    Replayed,
    Resolved,
)
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.snapshot import restored
from kvraft.replica.writes.traits import EntryCosts
from tests.support.core.access import ADA, ALICE, BOB, SHARED, by, on_prefix, with_users
from tests.support.core.states import MEMBERS, apply, digest, encoding, last_entry, loaded
from tests.support.nodes.samples import RIGHTS

DENIED, UNKNOWN = Reason.PERMISSION_DENIED, Reason.UNAUTHENTICATED
ADD = (Action(ActionKind.ADD, 1),)
KEY = KeyRequestId(b"id")
REVOKE_SHARED = ChangeRole("a", revoke=SHARED)


def reason(result):
    return result.reason if isinstance(result, Refused) else None


def exists(key):
    return Clause(key, Target.EXISTS, Operator.EQ, (True,))


def assert_denied(machine, caller, command, why=DENIED):
    """Check that a command is refused, reported, and changes nothing."""
    twin = loaded(encoding(machine))
    apply(twin)
    assert reason(apply(machine, command if caller is None else As(caller, command))) is why
    assert [(each.is_denial, each.is_dry_run) for each in last_entry(machine).audit] == [
        (True, False)
    ]
    assert digest(machine) == digest(twin)


# -- The table of rules


def test_every_command_and_operation_has_a_rule():
    kinds = {*get_args(Command), *get_args(Operation), *get_args(EtcdOperation)}
    assert set(RULES) == kinds - {As}


def test_a_command_without_a_rule_is_denied_even_to_an_admin(monkeypatch):
    machine, delete = with_users(), Delete(b"k")
    monkeypatch.delitem(RULES, Delete)
    for command in (delete, Request(delete, None, KEY), Txn(None, (delete,))):
        assert_denied(machine, ADA, command)


def test_the_fast_path_allows_only_what_the_rules_allow_plainly():
    machine = with_users()
    apply(machine, As(ALICE, SessionOpen()), As(NODE, SessionOpen()), As(BOB, LeaseGrant(5_000, 7)))
    check, taken = machine._control.authorizer, 0
    identities = [KEY, *(SessionRequestId(session, 1, 1) for session in (1, 2, 3))]
    keys = [b"a/1", b"a/public/1", b"w/1", b"x"]
    puts = [kind(key, b"", *it) for kind in (Put, EtcdPut) for key in keys for it in ((), (7,))]
    puts += [it for key in keys for it in (Update(key, ADD), CompareAndSet(key, b"", ABSENT))]
    extras = [(None, ()), (exists(b"x"), ()), (None, (Fence(b"x", 1),))]
    for caller, identity, put, (condition, fences), of_node in product(
        (ALICE, BOB, NODE, ANONYMOUS), identities, puts, extras, (False, True)
    ):
        command = As(caller, Request(put, condition, identity, fences), of_node)
        if check.plain_write(command):
            assert (check.denial(command), check.is_blind, check.claims) == (None, False, ())
            taken += 1
    assert taken == 32, "two keys of Alice, four kinds of write, and four ways to name a request"


FORBIDDEN = [
    Put(b"b/1", b""),
    Put(b"w/1", b"", return_previous=True),
    Put(b"w/1", b"", keep_lease=True),
    Delete(b"b/1"),
    Delete(b"w/1", return_previous=True),
    DeleteRange(b"a/", b"b0"),
    Update(b"w/1", ADD),
    DetachingUpdate(b"w/1", ADD),
    Get(b"w/1"),
    GetRange(b"w/", b"w0", 1),
    Txn(All((exists(b"a/1"), Not(exists(b"b/1")))), ()),
]
ETCD_FORBIDDEN = [
    EtcdPut(b"b/1", b""),
    EtcdPut(b"w/1", b"", prev_kv=True),
    EtcdDelete(b"b/1"),
    EtcdDelete(b"w/", b"w0", prev_kv=True),
    EtcdRange(b"w/1"),
    EtcdTxn((Compare(b"a/", Target.VERSION, Operator.EQ, 0, b"c"),), ()),
]


@pytest.mark.parametrize("operation", FORBIDDEN, ids=repr)
def test_operations_are_checked_at_every_depth_and_in_both_branches(operation):
    inner = [Txn(None, (operation,)), Txn(None, (), (operation,))]
    nested = [Txn(None, (Put(b"a/1", b""),), (each,)) for each in inner]
    for command in (*inner, *nested):
        assert_denied(with_users(), ALICE, command)
    assert reason(by(with_users(), ADA, inner[0])) is None


@pytest.mark.parametrize("operation", ETCD_FORBIDDEN, ids=repr)
def test_operations_of_etcd_are_checked_at_every_depth(operation):
    command = operation
    for depth in range(4):
        command = EtcdTxn((), (), (command,)) if depth % 2 else EtcdTxn((), (command,))
        assert_denied(with_users(), ALICE, command)
    assert reason(by(with_users(), ADA, command)) is None


@pytest.mark.parametrize(
    "command",
    [
        CompareAndSet(b"w/1", b"", ABSENT),
        Request(Put(b"a/1", b""), exists(b"b/1")),
        Request(Put(b"a/1", b""), Clause(b"a", Target.COUNT, Operator.EQ, (0,))),
        Request(Put(b"a/1", b""), Clause(b"b/l", Target.FENCE, Operator.EQ, (1,))),
        Request(Put(b"a/1", b""), fences=(Fence(b"b/l", 1),)),
    ],
    ids=repr,
)
def test_a_condition_on_something_unreadable_is_refused_and_not_false(command):
    assert_denied(with_users(), ALICE, command)
    assert reason(by(with_users(), ADA, command)) in {None, Reason.STALE_FENCE}


@pytest.mark.parametrize(
    "command",
    [
        DeleteRange(b"a/", None),
        DeleteRange(b"b/", b"b/"),
        Txn(None, (GetRange(b"a/1", None, 1),)),
        EtcdDelete(b"a/1", b"\0"),
        EtcdTxn((), (EtcdRange(b"a/1", b"\0"),)),
        EtcdTxn((), (EtcdRange(b"b/1", b"a/"),)),
    ],
    ids=repr,
)
def test_open_ended_empty_and_reversed_ranges_need_their_rights(command):
    assert_denied(with_users(), ALICE, command)


def test_a_user_works_within_its_grants():
    machine = with_users()
    results = by(
        machine,
        ALICE,
        Request(Update(b"a/1", ADD), Clause(b"a/", Target.COUNT, Operator.EQ, (0,))),
        Txn(exists(b"a/1"), (GetRange(b"a/", b"a0", 9), Delete(b"a/1", return_previous=True))),
        EtcdDelete(b"a/", b"a0", prev_kv=True),
        DeleteRange(b"w/", b"w0"),
    )
    assert [reason(each) for each in results] == [None] * 4
    assert last_entry(machine).audit == []
    assert [type(each) for each in last_entry(machine).commands] == [
        Request,
        Txn,
        EtcdDelete,
        DeleteRange,
    ]


@pytest.mark.parametrize(("sample", "right"), RIGHTS.items(), ids=[each.name for each in RIGHTS])
def test_a_command_needs_exactly_the_right_of_its_sample(sample, right):
    def with_verbs(verbs):
        """Return a state in which Alice has these verbs for all keys."""
        machine = with_users(version=NEWEST_VERSION)
        assert reason(by(machine, ADA, SetRole("a", tuple(map(Grant, verbs))))) is None
        return machine

    if right == "node":
        assert_denied(with_verbs(()), ADA, sample.command)
        return
    needed = {Verb[name.upper()] for name in right.split("+") if name != "user"}
    for verb in needed:
        assert_denied(with_verbs(set(Verb) - {verb, Verb.ADMIN}), ALICE, sample.command)
    assert reason(by(with_verbs(needed), ALICE, sample.command)) is not DENIED
    assert reason(by(with_verbs(()), RECOVERY, sample.command)) is not DENIED
    assert_denied(with_verbs(()), ANONYMOUS, sample.command, UNKNOWN)


# -- Callers


def test_only_the_commands_of_nodes_need_no_caller():
    assert {kind.__name__ for kind in PROPOSED_BY_NODES} == {
        *("Attach", "Bootstrap", "Configure", "HashMarker", "MemberDisk", "NameCluster", "Upgrade"),
        *("BootstrapRestored", "SetDefaults"),
    }
    machine = with_users()
    assert reason(apply(machine, HashMarker(1))) is None
    for command in (
        Put(b"k", b""),
        Request(Put(b"k", b""), None, KEY),
        SessionOpen(),
        Resolve(KEY),
    ):
        assert_denied(machine, None, command, UNKNOWN)
    assert_denied(machine, ANONYMOUS, HashMarker(1), UNKNOWN)
    assert_denied(machine, ADA, Attach((1,)))
    assert_denied(machine, ADA, MemberDisk(MEMBERS[0]))


def test_a_node_has_no_rights_to_data():
    machine = with_users()
    for command in (Put(b"k", b""), Resolve(KEY), Release(b"r"), LeaseGrant(5_000)):
        assert_denied(machine, NODE, command)
    by(machine, ALICE, Acquire(b"r", (b"a/l",), ttl_ms=5_000))
    assert apply(machine, machine.store.access.as_node(Release(b"r", None, True, True))).released


@pytest.mark.parametrize("mode", Mode)
def test_a_wrapped_member_list_never_takes_effect(mode):
    machine, wanted = with_users(mode), Configure(1, (Peer("n1"),))
    assert machine.store.denial(As(ADA, wanted)) is None
    assert machine.store.denial(As(ALICE, wanted)).requirement == Grant(Verb.OPERATE)
    assert reason(by(machine, ADA, wanted)) is Reason.INVALID
    assert len(machine.store.members) == 3


@pytest.mark.parametrize(
    ("revocation", "why"),
    [
        (REVOKE_SHARED, DENIED),
        (ChangeUser("alice", revoke_roles=("a",)), DENIED),
        (ChangeUser("alice", enabled=False), UNKNOWN),
        (ChangeUser("alice", remove_certificates=("alice.example",)), UNKNOWN),
        (DeleteUser("alice"), UNKNOWN),
    ],
)
def test_a_revocation_takes_effect_within_its_entry(revocation, why):
    machine, write = with_users(), As(ALICE, Put(b"s/1", b""))
    results = apply(machine, write, As(ADA, revocation), write)
    assert [reason(each) for each in results] == [None, None, why]
    assert last_entry(machine).rights_changed
    assert [(each.position, each.caller) for each in last_entry(machine).audit] == [
        (1, ADA),
        (2, ALICE),
    ]
    apply(machine)
    assert not last_entry(machine).rights_changed


def test_a_new_user_with_an_old_name_inherits_nothing():
    machine = with_users()
    lease = by(machine, ALICE, LeaseGrant(5_000)).lease_id
    by(machine, ADA, DeleteUser("alice"), AddUser("alice", ("a",), ("alice.example",)))
    assert_denied(machine, ALICE, Put(b"a/1", b""), UNKNOWN)
    assert_denied(
        machine, machine.store.access.by_certificate(["alice.example"]), LeaseRevoke(lease)
    )


def test_the_mode_and_rights_survive_a_snapshot_and_a_restore():
    for machine in (loaded(encoding(with_users())), restored(with_users())):
        assert_denied(machine, None, Put(b"a/1", b""), UNKNOWN)
        assert_denied(machine, BOB, Put(b"a/1", b""))
        assert reason(by(machine, ALICE, Put(b"a/1", b""))) is None


def test_rights_are_checked_while_the_table_of_outcomes_is_full():
    machine = with_users(outcome_records=1)
    by(machine, ALICE, Request(Put(b"a/1", b""), None, KEY))
    assert machine.store.outcomes_are_full
    assert_denied(machine, BOB, Request(Put(b"a/1", b""), None, KEY))


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.DRY_RUN])
def test_everything_is_allowed_before_the_switch_and_a_dry_run_reports_it(mode):
    machine, put = with_users(mode), Put(b"b/1", b"", return_previous=True)
    results = apply(machine, put, As(ALICE, put), As(BOB, put), As(ANONYMOUS, put))
    assert [each.entry.version for each in results] == [1, 2, 3, 4]
    assert [each.user for each in last_entry(machine).changes] == ["", "alice", "bob", ""]
    reported = [
        (it.position, it.refused.reason, it.requirement, it.is_dry_run)
        for it in last_entry(machine).audit
    ]
    lacking = Grant.of_key(Verb.WRITE, b"b/1")
    expected = [(0, UNKNOWN, None, True), (1, DENIED, lacking, True), (3, UNKNOWN, None, True)]
    assert reported == ([] if mode is Mode.OFF else expected)


@pytest.mark.parametrize("has_other_locks", [False, True])
def test_a_dry_run_names_the_lock_that_a_release_needs(has_other_locks):
    machine = with_users(Mode.DRY_RUN)
    others = (Grant.of_key(Verb.LOCK, b"other"),) * has_other_locks
    by(machine, ADA, SetRole("a", others))
    commands = [
        Acquire(b"k", (b"w/x",), ttl_ms=5_000),
        Confirm(b"k"),
        Release(b"k", end_lease=True),
    ]
    by(machine, ALICE, *commands, Release(b"k"))
    lacking = [each.requirement for each in last_entry(machine).audit]
    assert lacking == [Grant.of_key(Verb.LOCK, b"w/x")] * 3 + [None] * (not has_other_locks)


# -- Request IDs


def test_a_command_in_flight_at_the_switch_can_be_sent_again():
    machine = with_users(Mode.OFF)
    session = apply(machine, SessionOpen()).session_id
    first, second = (
        Request(Update(b"a/1", ADD), None, SessionRequestId(session, n, 1)) for n in (1, 2)
    )
    done, _, late = apply(machine, first, As(ADA, SetAccess(Mode.ON)), second)
    assert reason(late) is UNKNOWN
    replayed, repeated = by(machine, ALICE, first, second)
    assert (replayed.result, repeated.entry.value) == (done, b"2")


def test_an_idempotency_key_is_applied_once_across_both_switches():
    machine = with_users(Mode.OFF)
    before, during = (Request(Update(b"s/1", ADD), None, KeyRequestId(k)) for k in (b"1", b"2"))
    apply(machine, before, As(ADA, SetAccess(Mode.ON)))
    by(machine, BOB, Request(Put(b"b/1", b""), None, during.identity))
    assert [type(it) is Replayed for it in by(machine, ALICE, before, during)] == [True, False]
    by(machine, ADA, SetAccess(Mode.OFF))
    assert isinstance(apply(machine, during), Replayed)
    assert reason(apply(machine, Request(Delete(b"x"), None, during.identity))) is Reason.KEY_REUSED
    assert machine.store.keys.entry(b"s/1").value == b"2"


def test_the_idempotency_keys_of_two_users_never_meet():
    machine, request = with_users(), Request(Update(b"s/1", ADD), None, KEY)
    assert by(machine, ADA, Resolve(KEY)) == Resolved(None)
    assert [by(machine, it, request).entry.value for it in (ALICE, BOB)] == [b"1", b"2"]
    machine = loaded(encoding(machine))
    assert [by(machine, it, request).result.entry.value for it in (ALICE, BOB)] == [b"1", b"2"]
    assert reason(by(machine, ADA, request)) is Reason.ABANDONED
    apply(machine, at=machine.store.limits.key_retention_ms)
    assert machine.store.amounts().outcome_bytes == 0
    assert by(machine, BOB, request).entry.value == b"3"


@pytest.mark.parametrize("is_old", [False, True])
def test_the_session_of_another_user_does_not_exist(is_old):
    machine = with_users(Mode.OFF)
    opening = SessionOpen() if is_old else As(ALICE, SessionOpen())
    session = apply(machine, opening, As(ADA, SetAccess(Mode.ON)))[0].session_id
    request = Request(Put(b"s/1", b""), None, SessionRequestId(session, 1, 1))
    by(machine, ALICE, request)
    for caller in (BOB, ADA):
        for command in (request, Resolve(request.identity), SessionClose(session)):
            assert_denied(machine, caller, command, Reason.SESSION_EXPIRED)
    foreign = by(machine, BOB, request)
    assert reason(by(machine, ALICE, SessionClose(session))) is None
    assert by(machine, BOB, request) == foreign
    assert digest(loaded(encoding(machine))) == digest(machine)


def test_a_session_of_a_node_serves_all_users_but_no_client():
    machine = with_users()
    session = apply(machine, machine.store.access.as_node(SessionOpen())).session_id
    for sequence, caller in enumerate((ALICE, BOB), 1):
        identity = SessionRequestId(session, sequence, 1)
        request = Request(EtcdPut(b"s/1", b""), None, identity)
        result = apply(machine, As(caller, request, in_node_session=True))
        assert last_entry(machine).changes[0].user == caller.user
        assert by(machine, NODE, Resolve(identity)).result == result
        assert_denied(machine, caller, Resolve(identity), Reason.SESSION_EXPIRED)


@pytest.mark.parametrize(
    "mutation",
    [
        Put(b"s/1", b"2"),
        Put(b"s/1", b"2", return_previous=True),
        Update(b"s/1", ADD),
        CompareAndSet(b"s/1", b"", ABSENT),
        Delete(b"s/1", return_previous=True),
        Txn(Not(exists(b"s/1")), ()),
        Txn(None, (Txn(None, (GetRange(b"s/", b"s0", 9),)),)),
    ],
    ids=repr,
)
def test_a_stored_result_obeys_the_present_rights(mutation):
    machine, request = with_users(), Request(mutation, None, KEY)
    _, result = by(machine, ALICE, Put(b"s/1", b"1"), request)
    assert by(machine, ALICE, Resolve(KEY)).result == result
    by(machine, ADA, REVOKE_SHARED)
    assert [reason(each) for each in by(machine, ALICE, request, Resolve(KEY))] == [DENIED] * 2


def test_an_old_stored_error_shows_no_value():
    machine = with_users(Mode.OFF)
    apply(machine, Put(b"a/1", b"secret"), Request(Update(b"a/1", ADD), None, KEY))
    assert "secret" in by(machine, ADA, SetAccess(Mode.ON), Resolve(KEY))[1].result.message
    found = by(machine, BOB, Resolve(KEY)).result
    assert (found.reason, "secret" in found.message) == (Reason.WRONG_TYPE, False)


# -- Writing without reading


def test_a_writer_learns_no_version_of_an_unreadable_key():
    machine = with_users()
    by(machine, ADA, Put(b"w/1", b"old"))
    request = Request(Put(b"w/1", b"new"), None, KEY)
    blind = PutResult(KeyValue(b"w/1", b"new", 0, machine.store.revision + 1, 0, 0))
    first, replayed, resolved = by(machine, ALICE, request, request, Resolve(KEY))
    assert first == replayed.result == blind
    assert resolved.result.entry == blind.entry._replace(value=b"", value_omitted=True)
    txn = Txn(None, (Put(b"a/1", b""), Get(b"a/1"), Txn(None, (Put(b"w/1", b""),))))
    readable, _, nested = by(machine, ALICE, txn).results
    assert (readable.entry.version, nested.results[0].entry.version) == (1, 0)
    assert by(machine, ALICE, Delete(b"w/1")).deleted == 1


@pytest.mark.parametrize(
    ("rule", "command"),
    [
        (GuardPrefix(b"w/", per_key=True), DeleteRange(b"w/", b"w0")),
        (SetInvariant(b"w/secret", False, immutable=True), EtcdDelete(b"w/", b"w0")),
        (SetInvariant(b"w/", True, minimum=0), EtcdPut(b"w/secret", b"secret")),
    ],
)
def test_errors_name_no_unreadable_key_or_value(rule, command):
    machine = with_users()
    *_, for_admin = by(machine, ADA, Put(b"w/secret", b"secret"), rule, command)
    identity = SessionRequestId(by(machine, NODE, SessionOpen()).session_id, 1, 1)
    refused = apply(machine, As(ALICE, Request(command, None, identity), in_node_session=True))
    assert refused.reason is for_admin.reason
    assert ("secret" in for_admin.message, "secret" in refused.message) == (True, False)
    assert by(machine, NODE, Resolve(identity)).result == refused


def test_a_deadlock_names_no_lock_of_others():
    machine = with_users()

    def acquire(caller, name):
        key = caller.user.encode()
        return by(machine, caller, Acquire(key + name, (name,), ttl_ms=5_000, owner=key))

    for caller, name in (
        (ALICE, b"s/1"),
        (ADA, b"s/2"),
        (BOB, b"b/x"),
        (ADA, b"b/x"),
        (BOB, b"s/1"),
    ):
        acquire(caller, name)
    refused = acquire(ALICE, b"s/2")
    assert (refused.reason, "b/x" in refused.message) == (Reason.DEADLOCK, False)
    by(machine, ADA, ChangeUser("alice", grant_roles=("operator",)))
    assert "b/x" in acquire(ALICE, b"s/2").message


# -- Leases


def uses_of(lease):
    put = Put(b"s/1", b"", lease)
    return [
        put,
        Txn(None, (), (Txn(None, (put,)),)),
        EtcdTxn((), (EtcdPut(b"s/1", b"", lease),)),
        Update(b"s/2", ADD, lease),
        Acquire(b"r", (b"s/l",), lease_id=lease),
        LeaseKeepAlive(lease),
        LeaseRevoke(lease),
    ]


@pytest.mark.parametrize("caller", [ALICE, ADA])
def test_only_the_owner_or_an_admin_uses_a_lease(caller):
    machine = with_users()
    lease = by(machine, ALICE, LeaseGrant(5_000)).lease_id
    assert machine.store.leases.owner_of(lease) == machine.store.access.users["alice"].user_id
    for command in uses_of(lease):
        assert_denied(machine, BOB, command)
    assert [reason(each) for each in by(machine, caller, *uses_of(lease))] == [None] * 7
    assert (last_entry(machine).changes[-1].user, machine.store.leases.owner_of(lease)) == (
        caller.user,
        0,
    )
    assert reason(by(machine, BOB, LeaseKeepAlive(lease))) is Reason.LEASE_NOT_FOUND


def test_an_old_lease_goes_to_the_first_user_who_may_write_its_keys():
    machine = with_users(Mode.OFF)
    apply(machine, LeaseGrant(5_000, 7), Put(b"a/1", b"", 7), Put(b"s/1", b"", 7))
    by(machine, ADA, SetAccess(Mode.ON), LeaseKeepAlive(7))
    assert_denied(machine, BOB, LeaseKeepAlive(7))
    assert reason(by(machine, ALICE, Delete(b"a/1"), LeaseKeepAlive(7))[1]) is None
    assert_denied(machine, BOB, LeaseKeepAlive(7))


def test_a_lease_of_etcd_is_open_to_users_who_may_write_all_its_keys():
    machine = with_users()
    by(machine, ALICE, EtcdLeaseGrant(5_000, 7), EtcdPut(b"s/1", b"", 7))
    assert reason(by(machine, BOB, EtcdPut(b"s/2", b"", 7))) is None
    by(machine, ALICE, EtcdPut(b"a/1", b"", 7))
    for command in uses_of(7):
        assert_denied(machine, BOB, command)


def test_the_lease_of_a_ttl_needs_the_right_to_its_key():
    machine = with_users()
    lease = by(machine, ALICE, Put(b"a/1", b"", ttl_ms=5_000)).entry.lease_id
    assert_denied(machine, BOB, LeaseRevoke(lease))
    assert reason(by(machine, ALICE, LeaseKeepAlive(lease))) is None


def test_the_work_of_checking_leases_is_bounded(monkeypatch):
    monkeypatch.setattr("kvraft.core.apply.authorization.AUTHORIZED_LEASE_KEYS", 1)
    machine = with_users()
    for lease in (7, 8):
        puts = (EtcdPut(b"s/%d/%d" % (lease, n), b"", lease) for n in range(2))
        by(machine, ALICE, EtcdLeaseGrant(5_000, lease), *puts)
    first, same, other = (EtcdPut(b"b/%d" % n, b"", it) for n, it in enumerate((7, 7, 8)))
    assert_denied(machine, BOB, EtcdTxn((), (first, other)))
    assert reason(by(machine, BOB, EtcdTxn((), (first, same)))) is None


def test_the_leader_counts_the_check_of_a_large_lease_as_work():
    machine = with_users()
    by(machine, ALICE, EtcdLeaseGrant(5_000, 7), *(Put(b"s/%d" % n, b"", 7) for n in range(500)))
    put, renew = Put(b"s/1", b"", 7), LeaseKeepAlive(7)
    uses = [(ALICE, put), (ADA, renew), (BOB, put), (ALICE, renew), (BOB, Txn(None, (put,)))]
    assert [EntryCosts(machine.store, 9).of(As(*each)) for each in uses] == [1, 1, 2, 2, 2]


# -- Locks


def lock(caller, **options):
    return As(caller, Acquire(caller.user.encode(), (b"s/l",), ttl_ms=60_000, **options))


def test_a_lock_request_belongs_to_its_user():
    machine = with_users()
    assert_denied(machine, BOB, Acquire(b"r", (b"a/l", b"b/l"), ttl_ms=5_000))
    (fence,) = apply(machine, lock(ALICE)).fences
    for command in (
        lock(ALICE).command,
        Confirm(b"alice"),
        Release(b"alice"),
        Release(None, fence),
    ):
        assert_denied(machine, BOB, command)
    assert by(machine, ALICE, Release(None, fence, end_lease=True)).released
    assert apply(machine, lock(BOB), As(ADA, Release(b"bob")))[1].released
    by(machine, ADA, ChangeUser("bob", revoke_roles=("b",)))
    assert_denied(machine, BOB, Release(b"unknown"))


def test_releasing_a_lock_keeps_a_lease_that_the_user_may_not_revoke():
    machine = with_users()
    by(machine, ALICE, LeaseGrant(5_000, 7), Acquire(b"r", (b"a/l",), lease_id=7))
    by(machine, ADA, Put(b"b/1", b"", 7))
    assert_denied(machine, ALICE, Release(b"r", end_lease=True))
    assert by(machine, ALICE, Release(b"r")).released


def test_a_waiter_from_before_the_switch_is_granted():
    machine = with_users(Mode.OFF)
    apply(machine, lock(BOB), lock(ALICE).command, As(ADA, SetAccess(Mode.ON)))
    by(machine, BOB, Release(b"bob"))
    apply(machine, at=machine.store.limits.attach_ms)
    assert machine.store.acquisition(b"alice").standing is LockRequestState.GRANTED


def test_a_lock_from_before_the_switch_keeps_working():
    machine = with_users(Mode.OFF)
    held, _ = apply(machine, lock(ALICE).command, As(ADA, SetAccess(Mode.ON)))
    assert by(machine, ALICE, Confirm(b"alice")) == held
    assert_denied(machine, BOB, LeaseRevoke(held.lease_id))
    assert by(machine, ALICE, Release(b"alice", end_lease=True)).released


def test_a_lock_from_before_the_switch_is_not_released_or_named_without_its_right():
    machine = with_users(Mode.OFF)
    apply(machine, Acquire(b"k", (b"hidden",), ttl_ms=5_000), As(ADA, SetAccess(Mode.ON)))
    refused = by(machine, ALICE, Release(b"k"))
    assert (reason(refused), "hidden" in repr(refused)) == (DENIED, False)
    assert machine.store.acquisition(b"k").standing is LockRequestState.GRANTED


@pytest.mark.parametrize("is_confirmed", [True, False])
@pytest.mark.parametrize("revocation", [REVOKE_SHARED, DeleteUser("alice")])
def test_a_revoked_holder_keeps_its_lock_until_its_lease_ends(revocation, is_confirmed):
    machine = with_users()
    held = apply(machine, lock(ALICE))
    by(machine, ALICE, *[Confirm(b"alice")] * is_confirmed)
    by(machine, ADA, revocation)
    for command in (LeaseKeepAlive(held.lease_id), Release(b"alice"), LeaseRevoke(held.lease_id)):
        assert reason(by(machine, ALICE, command, at=1_000)) in {DENIED, UNKNOWN}
    assert apply(machine, lock(BOB), at=59_999).standing is LockRequestState.QUEUED
    apply(machine, at=60_000)
    assert machine.store.acquisition(b"alice").ending is Ending.LEASE_EXPIRED
    assert machine.store.acquisition(b"bob").standing is LockRequestState.GRANTED


def test_an_unconfirmed_grant_of_a_user_with_the_right_still_ends():
    machine = with_users()
    apply(machine, lock(ALICE))
    apply(machine, at=machine.store.limits.attach_ms)
    assert machine.store.acquisition(b"alice").ending is Ending.UNATTENDED


def test_a_revoked_waiter_is_never_granted():
    machine = with_users()
    apply(machine, lock(ADA), lock(ALICE), lock(BOB))
    by(machine, ADA, REVOKE_SHARED, Release(b"ada"))
    for each in (loaded(encoding(machine)), machine):
        by(each, ADA, ChangeRole("a", on_prefix(b"s/", Verb.LOCK)))
        assert [it.key for it in last_entry(each).lock_changes if it.tokens] == [b"bob"]


@pytest.mark.parametrize("user", ["ada", "alice"])
def test_a_waiter_that_asks_again_with_a_new_credential_keeps_its_turn(user):
    machine = with_users()
    by(machine, ADA, *(AddToken(user, token_digest(it)) for it in (b"old", b"new")))
    old, new = (machine.store.access.by_proof(token_digest(each)) for each in (b"old", b"new"))
    apply(machine, lock(BOB), lock(old), As(ADA, RevokeToken(old.credential)), lock(new))
    by(machine, BOB, Release(b"bob"))
    assert machine.store.acquisition(user.encode()).standing is LockRequestState.GRANTED


def test_a_revoked_waiter_gets_no_more_keepalives():
    machine = with_users()
    _, alice, bob = apply(machine, lock(ADA), lock(ALICE), lock(BOB))
    by(machine, ADA, Confirm(b"ada"), REVOKE_SHARED)
    apply(machine, Attach((alice.place, bob.place)), at=9_000)
    apply(machine, at=10_000)
    assert machine.store.acquisition(b"alice").ending is Ending.UNATTENDED
    assert machine.store.acquisition(b"bob").standing is LockRequestState.QUEUED
