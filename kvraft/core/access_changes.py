"""Applies the commands that change users, roles and the mode. `access_commands` has the rules."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import assert_never

from kvraft.core.access import BUILT_IN_ROLES, Access, Credential, CredentialKind, User
from kvraft.core.access_commands import (
    ROOT,
    AddToken,
    AddUser,
    Caller,
    ChangeRole,
    ChangeUser,
    DeleteRole,
    DeleteUser,
    Grant,
    Mode,
    RevokeToken,
    RightsCommand,
    SetAccess,
    SetRole,
    Verb,
)
from kvraft.core.commands import Reason
from kvraft.core.limits import (
    CREDENTIALS_PER_USER,
    GRANTS_PER_ROLE,
    ROLE_BYTES,
    ROLES,
    ROLES_PER_USER,
    USERS,
)
from kvraft.core.results import AccessResult, Refused

_ADMIN = Grant(Verb.ADMIN)


class _RefusedError(Exception):
    def __init__(self, reason: Reason, message: str) -> None:
        self.refused = Refused(reason, message)


def change_access(
    access: Access, command: RightsCommand, caller: Caller, unix_ms: int
) -> AccessResult | Refused:
    """Apply a command completely, or reject it. `unix_ms` is the wall-clock time of its entry."""
    draft = _Draft(access, caller, unix_ms)
    try:
        draft.plan(command)
        draft.refuse_lockout()
    except _RefusedError as error:
        return error.refused
    draft.commit()
    return AccessResult(access.revision, access.next_id - 1 if isinstance(command, AddToken) else 0)


def ordered(grants: Iterable[Grant]) -> tuple[Grant, ...]:
    """Return distinct grants in the order in which a role stores them."""
    return tuple(sorted(set(grants), key=lambda it: (it.start, it.end is None, it.end, it.verb)))


class _Draft:
    """The changes of one command. None stands for a user or role that is deleted."""

    def __init__(self, access: Access, caller: Caller, unix_ms: int) -> None:
        self._access, self._caller, self._unix_ms = access, caller, unix_ms
        self._users: dict[str, User | None] = {}
        self._roles: dict[str, tuple[Grant, ...] | None] = {}
        self._mode, self._next_id = access.mode, access.next_id

    def plan(self, command: RightsCommand) -> None:
        match command:
            case AddUser():
                self._add_user(command)
            case ChangeUser():
                self._change_user(self._user(command.name), command)
            case DeleteUser():
                self._users[self._user(command.name).name] = None
            case AddToken():
                self._add_token(command)
            case RevokeToken():
                self._revoke_token(command.token_id)
            case SetRole():
                self._set_role(command)
            case ChangeRole():
                self._change_role(command)
            case DeleteRole():
                self._delete_role(command.name)
            case SetAccess():
                self._set_mode(command)
            case _:
                assert_never(command)

    def refuse_lockout(self) -> None:
        if self._mode is not Mode.ON:
            return
        access = self._access
        if self._has_admin({**access.users, **self._users}, {**access.roles, **self._roles}):
            return
        if access.mode is Mode.ON and not self._has_admin(access.users, access.roles):
            return  # the last token has expired, and the repair can take several commands
        raise _RefusedError(
            Reason.LOCKOUT,
            "the change would leave no enabled administrator with a credential while access"
            " control is on; first give another user the role admin and a credential",
        )

    def _has_admin(
        self, users: Mapping[str, User | None], roles: Mapping[str, tuple[Grant, ...] | None]
    ) -> bool:
        known = {**BUILT_IN_ROLES, **roles}
        powerful = {ROOT} | {name for name, grants in known.items() if _ADMIN in (grants or ())}
        admins = (each for each in users.values() if each and not powerful.isdisjoint(each.roles))
        return any(each.is_usable(self._unix_ms) for each in admins)

    def commit(self) -> None:
        access = self._access
        users = {name: new for name, new in self._users.items() if new != access.users.get(name)}
        roles = {name: new for name, new in self._roles.items() if new != access.roles.get(name)}
        if not users and not roles and self._mode is access.mode:
            return
        for name, user in users.items():
            if user is None:
                access.remove_user(name)
            else:
                access.put_user(user)
        for name, grants in roles.items():
            if grants is None:
                del access.roles[name]
            else:
                access.roles[name] = grants
        access.mode, access.next_id = self._mode, self._next_id
        access.end_change()

    # -- users

    def _user(self, name: str) -> User:
        user = self._access.users.get(name)
        if user is None:
            raise _RefusedError(Reason.USER_NOT_FOUND, f"user {name!a} does not exist")
        return user

    def _new_id(self) -> int:
        self._next_id += 1
        return self._next_id - 1

    def _add_user(self, command: AddUser) -> None:
        name = command.name
        if name in self._access.users:
            raise _RefusedError(Reason.USER_EXISTS, f"user {name!a} already exists")
        _limit(len(self._access.users) + 1, USERS, "users in the store")
        change = ChangeUser(name, None, command.roles, (), command.certificates)
        self._change_user(User(name, self._new_id()), replace(change, password=command.password))

    def _change_user(self, user: User, command: ChangeUser) -> None:
        roles = self._changed_roles(user, command)
        removed = set(command.remove_certificates)
        for name in sorted(removed.difference(user.certificates)):
            message = f"user {user.name!a} does not have the certificate name {name!a}"
            raise _RefusedError(Reason.CREDENTIAL_NOT_FOUND, message)
        password = command.password
        old = user.password if password or command.remove_password else None
        kept = [each for each in user.credentials if each.proof not in removed and each != old]
        known = {each.proof for each in kept}
        added = [
            Credential(self._new_id(), CredentialKind.CERTIFICATE, name)
            for name in dict.fromkeys(command.add_certificates)
            if name not in known
        ]
        if password is not None:
            kind = CredentialKind.PASSWORD
            added.append(Credential(self._new_id(), kind, "", password.digest, password.salt))
        enabled = user.enabled if command.enabled is None else command.enabled
        self._put_user(User(user.name, user.user_id, enabled, roles, tuple(kept)), added)

    def _changed_roles(self, user: User, command: ChangeUser) -> tuple[str, ...]:
        for role in command.revoke_roles:
            if role not in user.roles:
                message = f"user {user.name!a} does not have the role {role!a}"
                raise _RefusedError(Reason.ROLE_NOT_GRANTED, message)
        for role in command.grant_roles:
            if role != ROOT and role not in BUILT_IN_ROLES:
                self._role(role)
        roles = set(user.roles).difference(command.revoke_roles).union(command.grant_roles)
        _limit(len(roles), ROLES_PER_USER, "roles for one user")
        return tuple(sorted(roles))

    def _put_user(self, user: User, added: list[Credential]) -> None:
        """Stage a user together with new credentials."""
        kept = {each.proof for each in user.credentials}
        for new in added:
            holder = self._access.by_proof(new.proof)
            if holder is not None and (holder.user != user.name or new.proof in kept):
                what = "the secret" if new.digest else f"the certificate name {new.name!a}"
                message = f"{what} already identifies user {holder.user!a}"
                raise _RefusedError(Reason.CREDENTIAL_EXISTS, message)
        dated = (replace(each, created_unix_ms=self._unix_ms) for each in added)
        credentials = (*user.credentials, *dated)
        _limit(len(credentials), CREDENTIALS_PER_USER, "credentials for one user")
        self._users[user.name] = replace(user, credentials=credentials)

    def _add_token(self, command: AddToken) -> None:
        token = Credential(self._new_id(), CredentialKind.TOKEN, command.label, command.digest)
        expiring = replace(token, expires_unix_ms=command.expires_unix_ms)
        self._put_user(self._user(command.user), [expiring])

    def _revoke_token(self, token_id: int) -> None:
        holder = self._access.by_credential(token_id)
        user = None if holder is None else self._user(holder.user)
        if user is None or all(each.credential_id != token_id for each in user.tokens):
            raise _RefusedError(Reason.CREDENTIAL_NOT_FOUND, f"token {token_id} does not exist")
        kept = tuple(each for each in user.credentials if each.credential_id != token_id)
        self._users[user.name] = replace(user, credentials=kept)

    # -- roles

    def _role(self, name: str) -> tuple[Grant, ...]:
        _refuse_built_in(name)
        grants = self._access.roles.get(name)
        if grants is None:
            message = f"role {name!a} does not exist; check the name, or create the role first"
            raise _RefusedError(Reason.ROLE_NOT_FOUND, message)
        return grants

    def _set_role(self, command: SetRole) -> None:
        name, roles = command.name, self._access.roles
        if command.must_be_new and (name in roles or name in BUILT_IN_ROLES):
            raise _RefusedError(Reason.ROLE_EXISTS, f"role {name!a} already exists")
        _refuse_built_in(name)
        _limit(len(roles) + (name not in roles), ROLES, "roles in the store")
        self._put_role(name, command.grants)

    def _change_role(self, command: ChangeRole) -> None:
        grants = set(self._role(command.name))
        if not command.grant and grants.isdisjoint(command.revoke):
            message = f"role {command.name!a} has no grant with this verb and range"
            raise _RefusedError(Reason.PERMISSION_NOT_GRANTED, message)
        self._put_role(command.name, grants.difference(command.revoke).union(command.grant))

    def _put_role(self, name: str, grants: Iterable[Grant]) -> None:
        self._roles[name] = distinct = ordered(grants)
        _limit(len(distinct), GRANTS_PER_ROLE, "grants in one role")
        size = sum([len(grant.start) + len(grant.end or b"") for grant in distinct])
        _limit(size, ROLE_BYTES, "bytes of ranges in one role")

    def _delete_role(self, name: str) -> None:
        self._role(name)
        self._roles[name] = None
        for user in self._access.users.values():
            if name in user.roles:
                roles = tuple(role for role in user.roles if role != name)
                self._users[user.name] = replace(user, roles=roles)

    # -- the mode

    def _set_mode(self, command: SetAccess) -> None:
        self._mode = command.mode
        if command.mode is not Mode.ON:
            return
        if command.for_root:
            root = self._user(ROOT)
            if not self._access.rights_of(root).is_admin:
                raise _RefusedError(Reason.ROLE_NOT_GRANTED, "user 'root' lacks the role 'root'")
            may = root.is_usable(self._unix_ms)
            why = "user 'root' is disabled or has no credential"
        else:
            rights = self._access.rights(self._caller)
            may = rights is not None and rights.is_admin
            why = "the caller is not an administrator, and would lock itself out"
        if not may:
            advice = "use the credential of an enabled user that has the role admin"
            raise _RefusedError(Reason.LOCKOUT, f"cannot switch access control on: {why}; {advice}")


def _refuse_built_in(role: str) -> None:
    if role in BUILT_IN_ROLES:
        message = f"role {role!a} is built in, and cannot be changed; create another role"
        raise _RefusedError(Reason.INVALID, message)


def _limit(count: int, limit: int, what: str) -> None:
    if count > limit:
        message = f"there would be {count} {what}, but the limit is {limit}; remove unused ones"
        raise _RefusedError(Reason.ACCESS_LIMIT, message)
