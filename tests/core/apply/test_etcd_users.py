"""Users and roles that are made through etcd's API, and the verb for backups."""

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.access_commands import (
    AddEtcdUser,
    AddUser,
    ChangeRole,
    ChangeUser,
    DeleteRole,
    Grant,
    GrantEtcdRole,
    RevokeEtcdRole,
    SetRole,
    Verb,
)
from kvraft.core.format.commands import As, Reason, Request
from kvraft.core.format.encoding import version_of
from kvraft.core.format.limits import RequestLimits
from kvraft.core.tables.access import CommonName, role_for_etcd, role_of_etcd
from tests.support.core.access import ADA, ALICE, by, on_prefix, with_users
from tests.support.core.states import encoding, loaded

APP = on_prefix(b"/app/", Verb.READ)


@pytest.fixture
def machine():
    return with_users(version=6)


def user_of(machine, common_name, *others):
    caller = machine.store.access.by_certificate([CommonName(common_name), *others, common_name])
    return caller and caller.user


def test_only_the_common_name_identifies_a_user_of_etcds_api(machine):
    by(machine, ADA, AddEtcdUser("reader"), AddEtcdUser("patroni"))
    for each in machine, loaded(encoding(machine)):
        assert user_of(each, "reader", "patroni", "ada.example") == "reader"
        assert user_of(each, "nobody", "patroni") is None
        assert user_of(each, "nobody", "ada.example") == user_of(each, "ada.example") == "ada"


def test_a_common_name_cannot_take_a_certificate_from_another_user(machine):
    by(machine, ADA, AddEtcdUser("reader"))
    for command in AddEtcdUser("bob.example"), AddUser("x", certificates=("reader",)):
        assert by(machine, ADA, command).reason is Reason.CREDENTIAL_EXISTS
    by(machine, ADA, ChangeUser("reader", remove_certificates=("reader",)))
    assert user_of(machine, "reader") is None


def test_a_certificate_name_replaces_the_users_equal_common_name(machine):
    by(machine, ADA, AddEtcdUser("reader"), ChangeUser("reader", add_certificates=("reader",)))
    user = machine.store.access.users["reader"]
    assert (user.certificates, user.common_names) == (("reader",), ())
    assert user_of(machine, "reader") == user_of(machine, "nobody", "reader") == "reader"


@pytest.mark.parametrize("name", ["viewer", "operator", "admin"])
def test_a_role_with_the_name_of_a_built_in_role_is_ordinary(machine, name):
    role = role_of_etcd(name)
    by(machine, ADA, AddEtcdUser("app"), SetRole(role, APP, True), GrantEtcdRole("app", name))
    access = machine.store.access
    assert access.rights_of(access.users["app"]).grants() == list(APP)
    assert [role_for_etcd(each) for each in access.users["app"].roles] == [name]
    by(machine, ADA, DeleteRole(role))
    assert (access.users["app"].roles, access.users["ada"].roles) == ((), ("admin",))


def test_without_such_a_role_only_operator_means_the_built_in_role(machine):
    for name in "viewer", "admin":
        assert by(machine, ADA, GrantEtcdRole("bob", name)).reason is Reason.ROLE_NOT_FOUND
    by(machine, ADA, GrantEtcdRole("bob", "operator"), GrantEtcdRole("bob", "root"))
    assert machine.store.access.users["bob"].roles == ("b", "operator", "root")


def test_an_earlier_grant_stays_until_it_is_revoked(machine):
    by(machine, ADA, ChangeUser("bob", grant_roles=("viewer",)), SetRole("etcd:viewer", APP))
    by(machine, ADA, GrantEtcdRole("bob", "viewer"))
    assert machine.store.access.users["bob"].roles == ("b", "etcd:viewer", "viewer")
    _, again = by(machine, ADA, *[RevokeEtcdRole("bob", "viewer")] * 2)
    assert (machine.store.access.users["bob"].roles, again.reason) == (
        ("b",),
        Reason.ROLE_NOT_GRANTED,
    )
    assert by(machine, ADA, RevokeEtcdRole("ada", "admin")).reason is Reason.LOCKOUT


def test_the_verb_for_backups_allows_nothing_else(machine):
    by(machine, ADA, SetRole("a", (Grant(Verb.BACKUP),)))
    assert [verb for verb in Verb if machine.store.access.rights(ALICE).allows_any(verb)] == [
        Verb.BACKUP
    ]
    assert machine.store.access.rights(ADA).allows(Verb.BACKUP)
    ranged = SetRole("a", on_prefix(b"a/", Verb.BACKUP))
    assert validate(ranged, RequestLimits()).reason is Reason.INVALID


def test_an_older_node_never_receives_the_verb_for_backups():
    backup = (Grant(Verb.BACKUP),)
    for command in SetRole("r", backup), ChangeRole("r", backup), ChangeRole("r", revoke=backup):
        assert version_of(As(ADA, Request(command))) == 6
    assert version_of(SetRole("r", APP)) == 5
