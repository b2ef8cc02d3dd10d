"""A change of access control compiles only the rights that it has changed."""

from kvraft.core.format.access_commands import Grant, Mode, Verb
from kvraft.core.tables.access import Access, Credential, CredentialKind, User, administrators
from kvraft.replica.access import credentials
from kvraft.replica.access.token_warnings import Expiries
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.streams.topics import Kind, WatchSpec
from tests.support.counting import Lines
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


def test_the_watches_of_a_changed_role_are_checked_in_steps():
    """Each user has another set of roles, so no compiled rights are shared."""
    harness = WatchHubHarness(ReplicaLimits())
    access, watchers = harness.past.access, []
    access.roles |= {"large": 4 * GRANTS}
    for number in range(1, 41):
        name = f"user{number}"
        known = Credential(number, CredentialKind.CERTIFICATE, name)
        access.put_user(User(name, number, roles=("large", name), credentials=(known,)))
        permit = credentials.Permit(credentials.Credential.of_certificate([name]))
        spec = WatchSpec(Kind.PREFIX, b"0/")
        watchers.append(harness.hub.open(spec, None, None, lambda: None, permit))
        drain(watchers[-1])
    access.mode, access.roles["large"] = Mode.ON, 4 * GRANTS[1:]
    access.end_change()

    harness.hub.feed(harness.past.write(put(b"0/secret")))

    assert 20 < len(harness.hub) < 40
    assert watchers[-1].take() is None
    harness.settle()
    assert len(harness.hub) == 0
