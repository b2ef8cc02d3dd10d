"""A change of access control compiles only the rights that it has changed."""

from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.tables.access import Access, User, administrators
from kvraft.replica.access.token_warnings import Expiries
from tests.support.counting import Lines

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
