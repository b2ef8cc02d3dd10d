"""A change of access control compiles only the rights that it has changed."""

from dataclasses import replace
from math import inf
from unittest.mock import Mock

from kvraft.core.format.access_commands import Grant, Mode, Verb
from kvraft.core.format.commands import Reason
from kvraft.core.machine import EntryResult
from kvraft.core.tables.access import Access, Credential, CredentialKind, User, administrators
from kvraft.replica.access import credentials
from kvraft.replica.access.token_warnings import Expiries
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.streams.topics import Kind, WatchSpec
from tests.support.counting import Lines
from tests.support.nodes.lock_hub_harness import LockHubHarness, acquire
from tests.support.nodes.watch_hub_harness import WatchHubHarness, drain, put

GRANTS = tuple(Grant.of_prefix(Verb.READ, b"%d/" % number) for number in range(250))


def with_users():
    access = Access()
    access.roles |= {"large": GRANTS, "boss": (*GRANTS, Grant(Verb.ADMIN))}
    for number, role in enumerate(["large", "boss", "root", "admin", "operator"], 1):
        access.put_user(User(name=role, user_id=number, roles=(role,)))
    return access


def test_finding_the_administrators_compiles_no_rights():
    access = with_users()
    with Lines() as lines:
        Expiries(access)
    assert lines.count < len(GRANTS)
    expected = [user for user in access.users.values() if access.rights_of(user).is_admin]
    assert list(administrators(access.users, access.roles)) == expected
    assert [user.name for user in expected] == ["boss", "root", "admin"]


def test_compiled_rights_last_until_one_of_their_roles_changes():
    access = with_users()
    user = access.users["large"]
    compiled = access.rights_of(user).edges
    access.end_change()
    assert access.rights_of(user).edges is compiled
    access.roles["large"] = GRANTS[1:]
    access.end_change()
    assert not access.rights_of(user).allows_key(Verb.READ, b"0/")


def permits_of_a_large_role(access):
    """Each user has another set of roles, so no compiled rights are shared."""
    access.roles |= {"large": (*4 * GRANTS, Grant.of_prefix(Verb.LOCK, b""))}
    for number in range(1, 41):
        name = f"user{number}"
        known = Credential(number, CredentialKind.CERTIFICATE, name)
        access.put_user(User(name, number, roles=("large", name), credentials=(known,)))
        yield credentials.Permit(credentials.Credential.of_certificate([name]))


def revoke_from_the_large_role(access):
    access.mode, access.roles["large"] = Mode.ON, 4 * GRANTS[1:]
    access.end_change()


def test_the_watches_of_a_changed_role_are_checked_in_steps():
    harness, watchers = WatchHubHarness(ReplicaLimits()), []
    for permit in permits_of_a_large_role(harness.past.access):
        spec = WatchSpec(Kind.PREFIX, b"0/")
        watchers.append(harness.hub.open(spec, None, None, lambda: None, permit))
        drain(watchers[-1])
    revoke_from_the_large_role(harness.past.access)

    harness.hub.feed(harness.past.write(put(b"0/secret")))

    assert 20 < len(harness.hub) < 40
    assert watchers[-1].take() is None
    harness.settle()
    assert len(harness.hub) == 0


def test_the_lock_streams_of_a_changed_role_are_checked_in_steps():
    harness, waiters = LockHubHarness(ReplicaLimits()), []
    access = harness.machine.store.access
    harness.apply(acquire(b"holder"))
    for number, permit in enumerate(permits_of_a_large_role(access)):
        command = acquire(b"%d" % number)
        waiters.append(harness.hub.acquire(command, inf, lambda: None, permit, harness.submit))
    harness.log()
    revoke_from_the_large_role(access)
    nothing = EntryResult((), [], [], [], [], [])

    harness.hub.feed(replace(nothing, rights_changed=True))

    assert 20 < sum(each.ended is None for each in waiters) < 40
    harness.hub.feed(replace(nothing, lock_changes=[Mock(key=waiters[-1].key)]))
    assert waiters[-1].ended.reason is Reason.PERMISSION_DENIED
    harness.loop.iterate()
    assert {each.ended.reason for each in waiters} == {Reason.PERMISSION_DENIED}
