"""A state machine with users, for the unit tests of access control."""

from base64 import b64encode

from core_states import MEMBERS, apply, digest, knowing, upgraded

from kvraft.core.access_commands import (
    NODE,
    RECOVERY,
    AddToken,
    AddUser,
    Caller,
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
from kvraft.core.commands import (
    Acquire,
    As,
    Bootstrap,
    Entry,
    KeyRequestId,
    LeaseGrant,
    Put,
    Request,
    SessionOpen,
    SessionRequestId,
    Upgrade,
    encode_entry,
)
from kvraft.core.limits import ApplyLimits
from kvraft.core.machine import StateMachine
from kvraft.core.results import AccessResult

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


def with_users(mode=Mode.ON, **limits):
    machine = upgraded(5, **limits)
    results = apply(machine, *SETUP, As(ADA, SetAccess(mode)))
    assert all(isinstance(result, AccessResult) for result in results), results
    return machine


def by(machine, caller, *commands, at=None):
    """Apply one entry with the commands of one caller."""
    return apply(machine, *(As(caller, command) for command in commands), at=at)


def access_log():
    """Yield a log that fills every part of the access state, in the form of `random_log`."""
    password = Password(b"salt", token_digest(b"derived"))
    keyed, session = KeyRequestId(b"id"), SessionRequestId(1, 1, 1)
    batches = [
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
    ]
    machine = StateMachine()
    for index, batch in enumerate(batches, 1):
        entry = Entry(1_000 * index, batch, 0 if index == 1 else 1_800_000_000_000 + index)
        machine.apply(index, entry)
        yield f"{b64encode(encode_entry(entry)).decode()} {digest(machine)[:16]}"
