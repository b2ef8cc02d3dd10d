"""A state machine with users, for the unit tests of access control."""

from base64 import b64encode

from kvraft.core.format.access_commands import (
    NODE,
    RECOVERY,
    AddEtcdUser,
    AddLogin,
    AddToken,
    AddUser,
    Caller,
    ChangeRole,
    ChangeUser,
    CreateToken,
    DeleteRole,
    DeleteUser,
    EndLogin,
    Grant,
    GrantEtcdRole,
    Mode,
    Password,
    RevokeEtcdRole,
    RevokeToken,
    SetAccess,
    SetLeaseQuota,
    SetQuota,
    SetRole,
    Verb,
    token_digest,
)
from kvraft.core.format.commands import (
    ABSENT,
    Acquire,
    As,
    Bootstrap,
    BootstrapRestored,
    CompareAndSet,
    Delete,
    Entry,
    Fence,
    KeyRequestId,
    LeaseGrant,
    LeaseKeepAlive,
    Put,
    RaiseRevision,
    Release,
    RenewLeases,
    Request,
    SessionOpen,
    SessionRequestId,
    Txn,
    Upgrade,
)
from kvraft.core.format.conditions import Clause, Operator, Target, prefix_digest
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.etcd_commands import EtcdLeaseGrant
from kvraft.core.format.import_commands import ImportedKey, ImportKeys
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import AccessResult
from kvraft.core.machine import StateMachine
from tests.support.core.locks import turn
from tests.support.core.states import MEMBERS, apply, apply_entry, digest, knowing, upgraded

ADA, ALICE, BOB = Caller("ada", 2), Caller("alice", 4), Caller("bob", 6)
"""The callers of `SETUP`. Ada is the administrator."""


def on_prefix(prefix, *verbs):
    return tuple(Grant.of_prefix(verb, prefix) for verb in verbs)


ALL = (Verb.READ, Verb.WRITE, Verb.LOCK)
SHARED = on_prefix(b"s/", *ALL)
SETUP = (
    SetRole("a", (*on_prefix(b"a/", *ALL), *SHARED, *on_prefix(b"w/", Verb.WRITE))),
    SetRole("b", (*on_prefix(b"b/", *ALL), *SHARED, *on_prefix(b"a/public/", Verb.READ))),
    AddUser("ada", ("admin",), ("ada.example",)),
    AddUser("alice", ("a",), ("alice.example",)),
    AddUser("bob", ("b",), ("bob.example",)),
)


def with_users(mode=Mode.ON, *, version=5, **limits):
    machine = upgraded(version, **limits)
    results = apply(machine, *SETUP, As(ADA, SetAccess(mode)))
    assert all(isinstance(result, AccessResult) for result in results), results
    return machine


def by(machine, caller, *commands, at=None):
    """Apply one entry with the commands of one caller."""
    return apply(machine, *(As(caller, command) for command in commands), at=at)


def upgrade(machine, version=6):
    apply(machine, *knowing(version), Upgrade(version))
    assert machine.store.version == version


def life_cycle_log():
    """Yield a log that has each command of cluster version 6, and fills each of its sections."""
    password = Password(b"salt", token_digest(b"derived"))
    eve, carl = Caller("eve", 10), Caller("carl", 12)
    first, second = token_digest(b"first"), token_digest(b"second")
    yield from _lines(
        (Bootstrap(7, MEMBERS, ApplyLimits()), *knowing(5), Upgrade(5)),
        (*SETUP, AddToken("bob", token_digest(b"old"), "", 1_800_000_009_000), *knowing(6)),
        (Upgrade(6),),
        (AddEtcdUser("eve", password), SetRole("etcd:viewer", (Grant(Verb.BACKUP),))),
        (GrantEtcdRole("eve", "viewer"), GrantEtcdRole("eve", "a"), RevokeEtcdRole("eve", "a")),
        (As(eve, AddLogin(first, 1 << 50)), As(eve, AddLogin(second)), As(eve, EndLogin(second))),
        (As(eve, AddLogin(first)), As(eve, AddLogin(second)), AddUser("carl", ("a",), ("carl",))),
        (Request(CreateToken("bob", token_digest(b"new"), "ci", 5_000), None, KeyRequestId(b"t")),),
        (SetLeaseQuota("alice", 2), SetLeaseQuota("bob", 1), As(ADA, SetAccess(Mode.ON))),
        (As(ALICE, EtcdLeaseGrant(60_000, 9)), As(BOB, Put(b"b/1", b"", 9))),
        (As(ALICE, LeaseKeepAlive(9)), As(carl, Put(b"a/1", b"", ttl_ms=60_000))),
        tuple(As(BOB, Put(key, b"", ttl_ms=60_000)) for key in (b"b/2", b"b/over the quota")),
        (As(ADA, Request(DeleteUser("carl"), None, KeyRequestId(b"d"))),),
        (As(BOB, RaiseRevision(1 << 41)), As(ADA, RaiseRevision(1 << 40))),
        (As(ADA, RaiseRevision(1)), As(ADA, Put(b"after the gap", b""))),
        (As(ALICE, RenewLeases((9, 10, 99))),),
    )


def import_log():
    """Yield a log with imported and backdated keys, in the form of `random_log`."""
    keys = ImportedKey(b"a/1", b"1", 9, 2, 5, 3), ImportedKey(b"a/2", b"2", 0, 7, 7, 0)
    first = ImportKeys(0, keys)
    yield from _lines(
        (Bootstrap(7, MEMBERS, ApplyLimits()), *knowing(7), Upgrade(7)),
        (*SETUP, EtcdLeaseGrant(60_000, 9), As(ADA, SetAccess(Mode.ON))),
        (As(ALICE, first), As(ADA, Request(first, None, KeyRequestId(b"i"))), As(ADA, first)),
        (As(ADA, ImportKeys(8, (ImportedKey(b"a/1", b"new", 0, 3, 12, 4, 6),))),),
        (As(ADA, ImportKeys(8, (ImportedKey(b"a/3", b"3", 9, 4, 4, 1),))),),
    )


def release_log():
    """Yield a log with writes that release their locks, in the form of `random_log`."""

    def releasing(caller, mutation, token, key, *, end_lease=True):
        fence = Fence(b"s/l", token)
        release = Release(fence=fence, end_lease=end_lease)
        return As(caller, Request(mutation, None, KeyRequestId(key), (fence,), release=release))

    create, write = CompareAndSet(b"s/1", b"1", ABSENT), Txn(None, (Put(b"s/2", b"2"),))
    waiters = (b"first", ALICE), (b"second", BOB), (b"third", ALICE)
    yield from _lines(
        (Bootstrap(7, MEMBERS, ApplyLimits()), *knowing(9), Upgrade(9)),
        (*SETUP, As(ADA, SetAccess(Mode.ON))),
        tuple(As(user, Acquire(key, (b"s/l",), ttl_ms=60_000)) for key, user in waiters),
        (releasing(BOB, create, 1, b"not the owner"), releasing(ALICE, create, 1, b"created")),
        (releasing(ALICE, create, 1, b"created"), releasing(ALICE, write, 1, b"stale")),
        (releasing(BOB, create, 2, b"conflict"),),
        (releasing(BOB, write, 2, b"written", end_lease=False),),
    )


def turn_log():
    """Yield a log in which turns end by a write, by a release, by a timeout, and by lapsing."""
    create, end = CompareAndSet(b"s/k", b"1", ABSENT), Release(b"1", of_turn=True)
    turns = [As(ALICE, turn(key, "s/k")) for key in "1235"]
    yield from _lines(
        (Bootstrap(7, MEMBERS, ApplyLimits()), *knowing(11), Upgrade(11)),
        (*SETUP, As(ADA, SetAccess(Mode.ON))),
        (
            *(*turns, As(BOB, turn("4", "s/k", 0)), As(BOB, turn("6", "a/k"))),
            As(ALICE, Request(create, None, KeyRequestId(b"i"), release=end)),
            As(ALICE, Release(b"2", of_turn=True)),
        ),
        (As(BOB, turn("7", "s/k")),),
        (),
    )


def unchanged(prefix, *mod_revisions):
    """Return the clause that a prefix has exactly the keys with these revisions."""
    return Clause(prefix, Target.PREFIX_DIGEST, Operator.EQ, (prefix_digest(mod_revisions),))


def digest_log():
    """Yield a log with conditions on whole prefixes, in the form of `random_log`."""

    def commit(key, condition, *operations, caller=ALICE):
        return (As(caller, Request(Txn(condition, operations), None, KeyRequestId(key))),)

    first, second, third, fourth = (Put(b"a/%d" % number, b"") for number in range(4))
    yield from _lines(
        (Bootstrap(7, MEMBERS, ApplyLimits(touched_entries=3)), *knowing(10), Upgrade(10)),
        (
            RaiseRevision(99),
            first,
            *SETUP,
            As(ADA, SetAccess(Mode.ON)),
            As(ADA, RaiseRevision(199)),
        ),
        commit(b"denied", unchanged(b"a/", 100), Put(b"s/1", b""), caller=BOB),
        commit(b"written", unchanged(b"a/", 100), second),
        commit(b"conflict", unchanged(b"a/", 100), third),
        commit(b"nested", None, Delete(first.key), Txn(unchanged(b"a/", 200), (third, fourth))),
        commit(b"at the limit", unchanged(b"a/", 200, 201, 201), first),
        commit(b"beyond the limit", unchanged(b"a/", 202, 200, 201, 201), first),
    )


def restore_log():
    """Yield a log with a restore's counters, and the expiries, waits and errors of version 10."""

    def hold(*keys):
        return Txn(None, tuple(Put(key, b"", ttl_ms=1_000) for key in keys))

    def wait(owner, lock):
        return Acquire(owner + lock, (lock,), ttl_ms=60_000, owner=owner)

    limits, name = ApplyLimits(expiries_per_entry=2, deadlock_steps=5), "j\xf3zef\U0001fae8"
    credential = (1 << 32) + (7 << 20) + 2  # the cluster ID selects the range of IDs
    yield from _lines(
        (BootstrapRestored(7, MEMBERS, limits, 1_800_000_000_000),),
        (hold(b"a", b"b", b"c"), hold(b"d", b"e", b"f")),
        tuple(wait(b"%d" % number, b"stock") for number in range(8)),
        (wait(b"me", b"own"), wait(b"other", b"own"), wait(b"me", b"stock")),
        (AddUser(name, ("admin",), ("example",)), SetLeaseQuota(name, 0)),
        (As(Caller(name, credential), Request(LeaseGrant(5_000), None, KeyRequestId(b"k"))),),
    )


def access_log():
    """Yield a log that fills every part of the access state, in the form of `random_log`."""
    password = Password(b"salt", token_digest(b"derived"))
    keyed, session = KeyRequestId(b"id"), SessionRequestId(1, 1, 1)
    yield from _lines(
        (Bootstrap(7, MEMBERS, ApplyLimits()), *knowing(5), Upgrade(5)),
        (Request(Put(b"a/old", b"0"), None, KeyRequestId(b"old")), LeaseGrant(60_000, 9)),
        (*SETUP, AddUser("eve", ("viewer", "root"), password=password), SetRole("c")),
        (AddToken("bob", token_digest(b"1"), "ci", 99), AddToken("bob", token_digest(b"2"))),
        (RevokeToken(10), DeleteRole("c"), AddUser("x"), DeleteUser("x"), SetQuota(b"a/", 3, 99)),
        (SetAccess(Mode.DRY_RUN), As(BOB, Put(b"a/1", b"1")), As(ADA, SetAccess(Mode.ON))),
        (As(ALICE, SessionOpen()), As(NODE, SessionOpen()), Put(b"a/2", b"refused")),
        (As(ALICE, Request(Put(b"w/1", b"1"), None, session)), As(ALICE, Put(b"a/2", b"", 9))),
        tuple(As(each, Request(Put(b"s/1", b"1"), None, keyed)) for each in (ALICE, BOB)),
        tuple(As(it, Acquire(it.user.encode(), (b"s/l",), ttl_ms=60_000)) for it in (BOB, ALICE)),
        (As(ALICE, Put(b"a/3", b"over the quota")), As(ADA, ChangeRole("b", revoke=SHARED))),
        (As(RECOVERY, ChangeUser("eve", enabled=False)), As(BOB, Put(b"s/1", b"refused"))),
    )


def _lines(*batches):
    machine = StateMachine()
    for index, batch in enumerate(batches, 1):
        entry = Entry(1_000 * index, batch, 0 if index == 1 else 1_800_000_000_000 + index)
        apply_entry(machine, entry, index)
        yield f"{b64encode(encode_entry(entry)).decode()} {digest(machine)[:16]}"
