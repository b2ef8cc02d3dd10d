"""Copies roles and users through etcd's Auth service. Neither store reveals passwords."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from secrets import token_urlsafe
from typing import NamedTuple

from kvraft.cli.data.migration.access import Login
from kvraft.cli.data.migration.connection import Connection, CopyFailed, Rejected, concurrently
from kvraft.cli.data.migration.journal import Journal
from kvraft.core.format.access_commands import ROOT
from kvraft.core.format.etcd_commands import bounds
from kvraft.core.format.prefixes import prefix_end
from kvraft.etcd.permission_pb2 import Permission, UserAddOptions

_ALL = b"\0"
"""etcd's open bound: the lowest key as the start of a range, and no upper bound as its end."""
_EXISTS = ("etcdserver: role name already exists", "etcdserver: user name already exists")

Right = tuple[int, bytes, bytes | None]
"""An etcd permission: its type (read, write or both), first key, and exclusive range end."""


class Part(IntEnum):
    """The kinds of `Fact`, in the order in which they must be created."""

    ROLE = 1
    PERMISSION = 2
    USER = 3
    GRANT = 4


class Fact(NamedTuple):
    """One unit of account data: a role, a role's permission, a user, or a user's role.

    The migration journal records the facts that a migration has created.
    """

    part: int
    role: str = ""
    user: str = ""
    type: int = 0
    key: str = ""
    """The first key of a permission's range. Both `key` and `range_end` are in hexadecimal."""
    range_end: str = ""


@dataclass(slots=True)
class Accounts:
    """The result of copying roles and users."""

    roles: list[str] = field(default_factory=list)
    users: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    """Messages about the roles and users that could not be updated, with reasons and remedies."""


def role_facts(role: str, rights: Iterable[Right], prefix: bytes = b"") -> set[Fact]:
    """Return the facts for a role and its permissions, with each range clipped to `prefix`."""
    types: dict[tuple[bytes, bytes], int] = {}
    for kind, first, after in () if role == ROOT else rights:
        start = max(first, prefix, _ALL)
        end = min((it for it in (after, prefix_end(prefix)) if it is not None), default=None)
        if end is None or start < end:
            span = (start, b"" if end == start + b"\0" else end or _ALL)
            types[span] = kind if types.get(span, kind) == kind else Permission.READWRITE
    return {Fact(Part.ROLE, role)} | {
        Fact(Part.PERMISSION, role, "", kind, key.hex(), range_end.hex())
        for (key, range_end), kind in types.items()
    }


def user_facts(user: str, roles: Iterable[str]) -> set[Fact]:
    return {Fact(Part.USER, user=user), *(Fact(Part.GRANT, role, user) for role in roles)}


def read_accounts(store: Connection, prefix: bytes = b"") -> set[Fact]:
    """Return a store's roles and users. With `prefix`, only those that may access keys under it."""

    def role(name: str) -> set[Fact]:
        found = store.auth("RoleGet", role=name).perm
        rights = [(each.permType, *bounds(each.key, each.range_end)) for each in found]
        facts = role_facts(name, rights, prefix)
        return set() if prefix and len(facts) == 1 else facts

    def user(name: str) -> set[Fact]:
        granted = store.auth("UserGet", name=name).roles
        if prefix:
            granted = [each for each in granted if Fact(Part.ROLE, each) in roles]
        return set() if prefix and not granted else user_facts(name, granted)

    roles = set[Fact]().union(*concurrently(role, store.auth("RoleList").roles))
    return roles.union(*concurrently(user, store.auth("UserList").users))


def copy_accounts(
    wanted: set[Fact], target: Connection, journal: Journal, login: Login | None = None
) -> Accounts:
    """Create the `wanted` roles, users and permissions that the target lacks.

    Those that an earlier migration created and that are no longer wanted are removed. A role or
    user that no migration created is left unchanged, because equal names in two stores need not
    mean the same people. Such a role is granted to a user only if it has exactly the wanted
    permissions. If the user of `login` is created, that user gets the password of `login`.
    """
    present = read_accounts(target)
    own = {Fact(*each) for each in journal.accounts}
    others = {Fact(*each) for each in journal.other_accounts}
    result, foreign = Accounts(), present - own - others
    taken = set(_taken(wanted, present, foreign, result.problems, target.name))
    missing = {each for each in wanted - present if taken.isdisjoint(_needs(each))}
    journal.write_accounts([list(each) for each in sorted(own | missing)])
    obsolete = (own - wanted - others) & present
    for fact in sorted(obsolete, reverse=True):
        try:
            _remove(target, fact)
        except Rejected as error:
            result.problems.append(f"{_described(fact)} was not removed, because {error}")
    failed: set[Fact] = set()
    for fact in sorted(missing):
        try:
            if failed.isdisjoint(_needs(fact)):
                _add(target, fact, login)
            else:
                failed.add(fact)
        except Rejected as error:
            if error.text not in _EXISTS:  # otherwise an earlier attempt was applied
                failed.add(fact)
                result.problems.append(f"{_described(fact)} was not copied, because {error}")
    if missing or obsolete:
        present = read_accounts(target)
    if lacking := missing - failed - present:
        raise CopyFailed(f"the verification did not find {_described(min(lacking))}")
    journal.write_accounts([list(each) for each in sorted((own | missing) & present)])
    copied = sorted((wanted & present) - taken)
    result.roles = [each.role for each in copied if each.part == Part.ROLE]
    result.users = [each.user for each in copied if each.part == Part.USER]
    return result


def _taken(
    wanted: set[Fact], present: set[Fact], foreign: set[Fact], problems: list[str], store: str
) -> Iterator[Fact]:
    """Yield the wanted roles and users that already exist in the target with other rights.

    Only those that no migration created are considered. Each adds a message to `problems`.
    """
    differing = {each.role for each in wanted ^ present if each.part == Part.PERMISSION}
    lacking = {each.user for each in wanted - present if each.part == Part.GRANT}
    for fact in sorted(wanted & foreign):
        if fact.part == Part.ROLE and fact.role in differing:
            problems.append(
                f"{store} already has a role {fact.role} with other permissions, so the role was "
                "neither changed nor granted: delete it and run the command again, or grant it"
            )
            yield fact
        elif fact.part == Part.USER and fact.user in lacking:
            roles = [it.role for it in wanted - present if it.user == fact.user]
            problems.append(
                f"{store} already has a user {fact.user}, who was not changed: if this is the same "
                f"user, grant it {', '.join(sorted(roles))}"
            )
            yield fact


def _needs(fact: Fact) -> tuple[Fact, Fact]:
    """Return the role and the user to which a fact belongs."""
    return Fact(Part.ROLE, fact.role), Fact(Part.USER, user=fact.user)


def _add(store: Connection, fact: Fact, login: Login | None) -> None:
    match fact.part:
        case Part.ROLE:
            store.auth("RoleAdd", name=fact.role)
        case Part.PERMISSION:
            permission = {"permType": fact.type, **_range(fact)}
            store.auth("RoleGrantPermission", name=fact.role, perm=permission)
        case Part.USER if login is not None and login.user == fact.user:
            store.auth("UserAdd", name=fact.user, password=login.password)
        case Part.USER if store.name == "etcd":
            # In etcd, a user who is added without a password can never get one.
            store.auth("UserAdd", name=fact.user, password=token_urlsafe())
        case Part.USER:
            store.auth("UserAdd", name=fact.user, options=UserAddOptions(no_password=True))
        case Part.GRANT:
            store.auth("UserGrantRole", user=fact.user, role=fact.role)


def _remove(store: Connection, fact: Fact) -> None:
    match fact.part:
        case Part.ROLE:
            store.auth("RoleDelete", role=fact.role)
        case Part.PERMISSION:
            store.auth("RoleRevokePermission", role=fact.role, **_range(fact))
        case Part.USER:
            store.auth("UserDelete", name=fact.user)
        case Part.GRANT:
            store.auth("UserRevokeRole", name=fact.user, role=fact.role)


def _range(fact: Fact) -> dict[str, bytes]:
    return {"key": bytes.fromhex(fact.key), "range_end": bytes.fromhex(fact.range_end)}


def _described(fact: Fact) -> str:
    return {
        Part.ROLE: f"the role {fact.role}",
        Part.PERMISSION: f"a permission of the role {fact.role}",
        Part.USER: f"the user {fact.user}",
        Part.GRANT: f"the role {fact.role} of the user {fact.user}",
    }[Part(fact.part)]
