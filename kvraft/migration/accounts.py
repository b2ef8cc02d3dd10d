"""Copies roles and users through etcd's Auth service. Neither store reveals passwords."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from secrets import token_urlsafe
from typing import Any, NamedTuple

from kvraft.core.format.access_commands import ROOT
from kvraft.core.format.etcd_commands import bounds
from kvraft.core.format.prefixes import prefix_end
from kvraft.etcd.permission_pb2 import Permission, UserAddOptions
from kvraft.formats.printable import printable
from kvraft.migration.access import Login
from kvraft.migration.connection import Connection, CopyFailed, Rejected, concurrently
from kvraft.migration.journal import Journal
from kvraft_client.access import Grant

_ALL = b"\0"
"""etcd's open bound: the lowest key as the start of a range, and no upper bound as its end."""
_EXISTS = ("etcdserver: role name already exists", "etcdserver: user name already exists")
_VERBS: dict[int, str] = {Permission.READ: "read", Permission.WRITE: "write"}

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
    """READ or WRITE. A permission for both is two facts, which can have different origins."""
    key: str = ""
    """The first key of a permission's range. Both `key` and `range_end` are in hexadecimal."""
    range_end: str = ""

    def grant(self) -> Grant:
        """Return a permission in kvraft's form."""
        start, end = bounds(**_range(self))
        return Grant(_VERBS[self.type], b"" if (start, end) == (_ALL, None) else start, end)


@dataclass(slots=True)
class Accounts:
    """The result of copying roles and users."""

    roles: list[str] = field(default_factory=list)
    users: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    """Messages about the roles and users that could not be updated, with reasons and remedies."""
    extra: list[str] = field(default_factory=list)
    """The rights that the target has beyond the source's, and keeps."""
    added: int = 0
    removed: int = 0
    """The numbers of facts that are added to the target, and removed from it."""
    is_compared: bool = False


def role_facts(role: str, rights: Iterable[Right], prefix: bytes = b"") -> set[Fact]:
    """Return the facts for a role and its permissions, with each range clipped to `prefix`."""
    facts = {Fact(Part.ROLE, role)}
    for kind, first, after in () if role == ROOT else rights:
        start = max(first, prefix, _ALL)
        end = min((it for it in (after, prefix_end(prefix)) if it is not None), default=None)
        if end is None or start < end:
            range_end = b"" if end == start + b"\0" else end or _ALL
            facts |= _split([(Part.PERMISSION, role, "", kind, start.hex(), range_end.hex())])
    return facts


def _split(rows: Iterable[Any]) -> set[Fact]:
    """Return the facts for some rows of fields, in which a type may be READWRITE."""
    return {
        fact._replace(type=kind)
        for fact in map(Fact._make, rows)
        for kind in (_VERBS if fact.type == Permission.READWRITE else [fact.type])
    }


def _merged(facts: set[Fact]) -> set[Fact]:
    """Join the two facts of each READWRITE permission, which reverses `_split`."""
    return {
        it._replace(type=Permission.READWRITE) if _counterpart(it) in facts else it for it in facts
    }


def _counterpart(fact: Fact) -> Fact | None:
    """Return the permission to write for a permission to read, and the reverse."""
    if fact.part != Part.PERMISSION or fact.type not in _VERBS:
        return None
    return fact._replace(type=Permission.WRITE if fact.type == Permission.READ else Permission.READ)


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


class AccountPlan:
    """The changes that give the target the `wanted` roles, users and permissions.

    Those that an earlier migration created and that are no longer wanted are removed. A role or
    user that no migration created is left unchanged, because equal names in two stores need not
    mean the same people. Such a role is granted to a user only if it has exactly the wanted
    permissions.
    """

    def __init__(
        self,
        wanted: set[Fact],
        target: Connection,
        journal: Journal,
        unclipped: Iterable[Fact] = (),
    ) -> None:
        """Read the target. `unclipped` has the source's facts, if a prefix limits `wanted`."""
        self._wanted, self._target, self._journal = wanted, target, journal
        self._present = present = read_accounts(target)
        self._own, others = _split(journal.accounts), _split(journal.other_accounts)
        self._of_source = wanted.union(unclipped)
        self._of_source |= {it for it in others if _is_within(it, self._of_source)}
        self._problems: list[str] = []
        foreign = present - self._own - others
        self._taken = set(_taken(wanted, present, foreign, self._problems, target.name))
        self.missing = {each for each in wanted - present if self._taken.isdisjoint(_needs(each))}
        self._obsolete = (self._own - wanted - others) & present
        self._kept = {it for it in present if self._obsolete.isdisjoint((it, *_needs(it)))}
        self.expected = self._kept | self.missing
        """The target's facts after the changes."""

    def preview(self) -> Accounts:
        return self._compared(self.expected)

    def apply(self, login: Login | None = None) -> Accounts:
        """Make and verify the changes. If the user of `login` is created, it gets that password."""
        self._record(self._own | self.missing)
        self._remove_obsolete()
        for fact in sorted(_merged(self.expected) - _merged(self._kept)):
            try:
                _add(self._target, fact, login)
            except Rejected as error:
                if error.text not in _EXISTS:  # otherwise an earlier attempt was applied
                    raise CopyFailed(
                        f"{described(fact)} was not copied, because {error}"
                    ) from error
        present = read_accounts(self._target) if self.missing or self._obsolete else self._present
        if lacking := self.missing - present:
            raise CopyFailed(f"the verification did not find {described(min(lacking))}")
        self._record((self._own | self.missing) & present)
        self._problems += [
            f"{self._target.name} lacks {described(each)}: add it"
            for each in sorted((self._wanted & self.expected) - present)
        ]
        return self._compared(present)

    def _remove_obsolete(self) -> None:
        for fact in sorted(_merged(self._obsolete), reverse=True):
            try:
                if (rest := _counterpart(fact)) and rest in self._kept:
                    _add(self._target, rest, None)  # replaces the READWRITE permission
                else:
                    _remove(self._target, fact)
            except Rejected as error:
                self._problems.append(f"{described(fact)} was not removed, because {error}")

    def _record(self, facts: set[Fact]) -> None:
        self._journal.write_accounts([list(each) for each in sorted(_merged(facts))])

    def _compared(self, present: set[Fact]) -> Accounts:
        copied = sorted((self._wanted & present) - self._taken)
        extra = sorted(present - self._of_source - {Fact(Part.ROLE, ROOT)})
        return Accounts(
            roles=[each.role for each in copied if each.part == Part.ROLE],
            users=[each.user for each in copied if each.part == Part.USER],
            problems=list(self._problems),
            extra=list(map(described, extra)),
            added=len(self.missing),
            removed=len(self._obsolete),
            is_compared=True,
        )


def _is_within(fact: Fact, facts: set[Fact]) -> bool:
    """Return whether a fact is a permission on a part of a range that `facts` permit."""
    if fact.part != Part.PERMISSION:
        return False
    own, alike = fact.grant(), (it.grant() for it in facts if it[:4] == fact[:4])
    return any(
        it.start <= own.start and (it.end is None or (own.end is not None and own.end <= it.end))
        for it in alike
    )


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
                f"{store} already has a role {printable(fact.role)} with other permissions, so the "
                "role was neither changed nor granted: delete it and run the command again, or "
                "grant it"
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


def described(fact: Fact) -> str:
    role, user = printable(fact.role), printable(fact.user)
    if fact.part == Part.PERMISSION:
        grants = " and ".join(str(each.grant()) for each in sorted(_split([fact])))
        return f"the permission `{grants}` of the role {role}"
    return {
        Part.ROLE: f"the role {role}",
        Part.USER: f"the user {user}",
        Part.GRANT: f"the role {role} of the user {user}",
    }[Part(fact.part)]
