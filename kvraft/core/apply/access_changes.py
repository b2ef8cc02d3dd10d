"""Applies the commands that change users, roles and the mode. `access_commands` has the rules."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import islice
from typing import assert_never

from kvraft.core.apply.context import ApplyContext
from kvraft.core.format.access_commands import (
    DRY_RUN_WOULD_OPEN,
    ROOT,
    AddEtcdUser,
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
    LoginCommand,
    Mode,
    Password,
    RevokeEtcdRole,
    RevokeToken,
    RightsCommand,
    SetAccess,
    SetLeaseQuota,
    SetRole,
)
from kvraft.core.format.commands import Reason
from kvraft.core.format.layouts import INT64_MAX
from kvraft.core.format.limits import (
    CREDENTIALS_PER_USER,
    GRANTS_PER_ROLE,
    REMOVED_TOKENS_PER_ENTRY,
    ROLE_BYTES,
    ROLES,
    ROLES_PER_USER,
    USERS,
)
from kvraft.core.format.results import AccessResult, Refused, TokenResult
from kvraft.core.format.versions import LIFE_CYCLES_SINCE, SAFE_DRY_RUNS_SINCE
from kvraft.core.tables.access import (
    BUILT_IN_ROLES,
    Access,
    CommonName,
    Credential,
    CredentialKind,
    User,
    administrators,
    role_of_etcd,
)
from kvraft.core.tables.logins import Login


class _RefusedError(Exception):
    def __init__(self, reason: Reason, message: str) -> None:
        self.refused = Refused(reason, message)


def deadline_of(token: Credential, context: ApplyContext) -> int:
    """Return the cluster time by which a token's whole lifetime has certainly elapsed."""
    return _after(context.cluster_time_ms, token.expires_unix_ms - token.created_unix_ms)


def _after(time_ms: int, duration_ms: int) -> int:
    return min(time_ms + max(duration_ms, 0), INT64_MAX)


def change_access(
    access: Access, command: RightsCommand, context: ApplyContext
) -> AccessResult | Refused:
    """Apply a command completely, or reject it."""
    draft = _Draft(access, context)
    try:
        draft.plan(command)
        draft.refuse_lockout()
    except _RefusedError as error:
        return error.refused
    draft.commit()
    if not isinstance(command, AddToken | CreateToken):
        return AccessResult(access.revision)
    token = access.users[command.user].credentials[-1]
    if token.expires_unix_ms and context.version >= LIFE_CYCLES_SINCE:
        access.token_deadlines.put(token.credential_id, deadline_of(token, context))
    if isinstance(command, AddToken):
        return AccessResult(access.revision, token.credential_id)
    return TokenResult(access.revision, token.credential_id, token.expires_unix_ms)


def set_lease_quota(access: Access, command: SetLeaseQuota) -> Refused | None:
    if (user := access.users.get(command.user)) is None:
        return _no_user(command.user)
    if command.max_leases is None:
        access.lease_quotas.pop(user.user_id, None)
    else:
        access.lease_quotas[user.user_id] = command.max_leases
    return None


def change_logins(
    access: Access, command: LoginCommand, caller: Caller, unix_ms: int
) -> Refused | None:
    """Add or end a login. `unix_ms` is the wall-clock time of the entry."""
    known, rights = access.login(command.digest), access.rights(caller)
    if isinstance(command, EndLogin):
        if known is not None and rights is not None and known.caller.user == rights.user:
            access.logins.remove(command.digest)
        return None
    user = None if rights is None else access.users.get(rights.user)
    if user is None or user.password is None or user.password.credential_id != caller.credential:
        message = "cannot log in, because the password has changed or the user is disabled"
        return Refused(Reason.UNAUTHENTICATED, message)
    login = Login(Caller(user.name, caller.credential), command.expires_unix_ms)
    if access.holder(command.digest) is None:
        access.logins.make_room(caller.credential, unix_ms)
        access.logins.add(command.digest, login)
    elif known != login:
        return Refused(Reason.CREDENTIAL_EXISTS, "the login's token is in use; log in again")
    return None


def remove_expired_tokens(access: Access, context: ApplyContext) -> None:
    """Remove a bounded number of tokens that expired long ago.

    This cannot lock out the last administrator, because the LOCKOUT check already ignores expired
    tokens.
    """
    deadlines, now_ms, has_removed = access.token_deadlines, context.cluster_time_ms, False
    for token_id in list(islice(deadlines.due(now_ms), REMOVED_TOKENS_PER_ENTRY)):
        try:
            holder, token = access.by_credential(token_id), access.credential(token_id)
            assert holder is not None, token_id
            assert token is not None, token_id
            if token.is_expired(context.unix_ms):
                access.put_user(_without(access.users[holder.user], {token_id}))
                has_removed = True
            else:  # a wall clock was wrong, or is wrong now, so check again after the same time
                deadlines.put(token_id, now_ms)
        except Exception as error:
            error.add_note(f"in the removal of token {token_id}")
            raise
    if has_removed:
        access.end_change()


def _without(user: User, credential_ids: set[int]) -> User:
    kept = (each for each in user.credentials if each.credential_id not in credential_ids)
    return replace(user, credentials=tuple(kept))


def ordered(grants: Iterable[Grant]) -> tuple[Grant, ...]:
    """Return distinct grants in the order in which a role stores them."""
    return tuple(sorted(set(grants), key=lambda it: (it.start, it.end is None, it.end, it.verb)))


class _Draft:
    """The staged changes of one command. A deleted user or role is staged as None."""

    def __init__(self, access: Access, context: ApplyContext) -> None:
        self._access, self._context = access, context
        self._unix_ms = context.unix_ms
        self._users: dict[str, User | None] = {}
        self._roles: dict[str, tuple[Grant, ...] | None] = {}
        self._mode, self._next_id = access.mode, access.next_id

    def plan(self, command: RightsCommand) -> None:  # noqa: C901, PLR0912 - one case for each command
        match command:
            case AddUser():
                self._add_user(command)
            case AddEtcdUser():
                self._add_etcd_user(command)
            case GrantEtcdRole():
                self._grant_etcd_role(command)
            case RevokeEtcdRole():
                self._revoke_etcd_role(command)
            case ChangeUser():
                self._change_user(self._user(command.name), command)
            case DeleteUser():
                self._users[self._user(command.name).name] = None
            case AddToken():
                self._add_token(command)
            case CreateToken(user, digest, label, ttl_ms):
                expires_unix_ms = _after(self._unix_ms, ttl_ms) if ttl_ms else 0
                self._add_token(AddToken(user, digest, label, expires_unix_ms))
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
        return any(each.is_usable(self._unix_ms) for each in administrators(users, roles))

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
            raise _RefusedError(Reason.USER_NOT_FOUND, _no_user(name).message)
        return user

    def _new_id(self) -> int:
        self._next_id += 1
        return self._next_id - 1

    def _new_user(self, name: str) -> User:
        if name in self._access.users:
            raise _RefusedError(Reason.USER_EXISTS, f"user {name!a} already exists")
        _limit(len(self._access.users) + 1, USERS, "users in the store")
        return User(name, self._new_id())

    def _add_user(self, command: AddUser) -> None:
        change = ChangeUser(command.name, None, command.roles, (), command.certificates)
        self._change_user(self._new_user(command.name), replace(change, password=command.password))

    def _add_etcd_user(self, command: AddEtcdUser) -> None:
        user = self._new_user(command.name)
        name = Credential(self._new_id(), CredentialKind.COMMON_NAME, user.name)
        self._put_user(user, [name, *self._new_password(command.password)])

    def _new_password(self, password: Password | None) -> list[Credential]:
        if password is None:
            return []
        kind = CredentialKind.PASSWORD
        return [Credential(self._new_id(), kind, "", password.digest, password.salt)]

    def _grant_etcd_role(self, command: GrantEtcdRole) -> None:
        user, role = self._user(command.user), role_of_etcd(command.role)
        if command.role == "operator" and role not in self._access.roles:
            role = command.role
        self._change_user(user, ChangeUser(user.name, grant_roles=(role,)))

    def _revoke_etcd_role(self, command: RevokeEtcdRole) -> None:
        user, meant = self._user(command.user), (command.role, role_of_etcd(command.role))
        held = tuple(role for role in user.roles if role in meant)
        self._change_user(user, ChangeUser(user.name, revoke_roles=held or (command.role,)))

    def _change_user(self, user: User, command: ChangeUser) -> None:
        roles = self._changed_roles(user, command)
        removed = set(command.remove_certificates)
        for name in sorted(removed.difference(user.certificates, user.common_names)):
            message = f"user {user.name!a} does not have the certificate name {name!a}"
            raise _RefusedError(Reason.CREDENTIAL_NOT_FOUND, message)
        password = command.password
        old = user.password if password or command.remove_password else None
        kept = [each for each in user.credentials if _secret(each) not in removed and each != old]
        # A certificate name of any kind replaces the same common name, which it includes.
        widened = set(map(CommonName, command.add_certificates))
        kept = [each for each in kept if each.proof not in widened]
        known = {each.proof for each in kept}
        added = [
            Credential(self._new_id(), CredentialKind.CERTIFICATE, name)
            for name in dict.fromkeys(command.add_certificates)
            if name not in known
        ]
        added += self._new_password(password)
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
        kept = set(map(_secret, user.credentials))
        for new in added:
            holder = self._access.holder(_secret(new))
            is_taken = _secret(new) in kept or self._access.login(new.digest) is not None
            if holder is not None and (holder.user != user.name or is_taken):
                what = "the secret" if new.digest else f"the certificate name {new.name!a}"
                message = f"{what} already identifies user {holder.user!a}"
                raise _RefusedError(Reason.CREDENTIAL_EXISTS, message)
        if self._context.version >= LIFE_CYCLES_SINCE:
            user = self._without_expired(user, added)
        dated = (replace(each, created_unix_ms=self._unix_ms) for each in added)
        credentials = (*user.credentials, *dated)
        _limit(len(credentials), CREDENTIALS_PER_USER, "credentials for one user")
        self._users[user.name] = replace(user, credentials=credentials)

    def _without_expired(self, user: User, added: list[Credential]) -> User:
        """Return the user without the expired tokens that adding the new credentials removes.

        Adding a token removes the tokens that have expired by both the wall clock and cluster time.
        If the user would still have too many credentials, further expired tokens are removed,
        earliest first.
        """
        tokens = (each for each in user.credentials if each.is_expired(self._unix_ms))
        expired = [each.credential_id for each in sorted(tokens, key=lambda it: it.expires_unix_ms)]
        if any(each.kind is CredentialKind.TOKEN for each in added):
            deadlines, now_ms = self._access.token_deadlines, self._context.cluster_time_ms
            certain = {token_id for token_id in expired if deadlines.has_passed(token_id, now_ms)}
            user, expired = _without(user, certain), [it for it in expired if it not in certain]
        excess = len(user.credentials) + len(added) - CREDENTIALS_PER_USER
        return _without(user, set(expired[: max(excess, 0)]))

    def _add_token(self, command: AddToken) -> None:
        token = Credential(self._new_id(), CredentialKind.TOKEN, command.label, command.digest)
        expiring = replace(token, expires_unix_ms=command.expires_unix_ms)
        self._put_user(self._user(command.user), [expiring])

    def _revoke_token(self, token_id: int) -> None:
        holder = self._access.by_credential(token_id)
        user = None if holder is None else self._user(holder.user)
        if user is None or all(each.credential_id != token_id for each in user.tokens):
            raise _RefusedError(Reason.CREDENTIAL_NOT_FOUND, f"token {token_id} does not exist")
        self._users[user.name] = _without(user, {token_id})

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
        would_open = self._mode is Mode.ON and command.mode is Mode.DRY_RUN
        if would_open and self._context.version >= SAFE_DRY_RUNS_SINCE:
            raise _RefusedError(Reason.INVALID, DRY_RUN_WOULD_OPEN)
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
            rights = self._access.rights(self._context.caller)
            may = rights is not None and rights.is_admin
            why = "the caller is not an administrator, and would lock itself out"
        if not may:
            advice = "use the credential of an enabled user that has the role admin"
            raise _RefusedError(Reason.LOCKOUT, f"cannot switch access control on: {why}; {advice}")


def _secret(credential: Credential) -> bytes | str:
    return credential.digest or credential.name


def _no_user(name: str) -> Refused:
    return Refused(Reason.USER_NOT_FOUND, f"user {name!a} does not exist")


def _refuse_built_in(role: str) -> None:
    if role in BUILT_IN_ROLES:
        message = f"role {role!a} is built in, and cannot be changed; create another role"
        raise _RefusedError(Reason.INVALID, message)


def _limit(count: int, limit: int, what: str) -> None:
    if count > limit:
        message = f"there would be {count} {what}, but the limit is {limit}; remove unused ones"
        raise _RefusedError(Reason.ACCESS_LIMIT, message)
