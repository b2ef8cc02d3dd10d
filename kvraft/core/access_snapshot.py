"""The snapshot encoding of users, roles, logins and quotas, and the checks that loading makes."""

from struct import Struct

from kvraft.core.apply.access_changes import ordered
from kvraft.core.format.access_commands import (
    DIGEST_BYTES,
    GRANTS,
    QUOTA,
    ROLE_NAMES,
    ROOT,
    Grant,
    Mode,
)
from kvraft.core.format.layouts import (
    BYTES_8,
    BYTES_16,
    FLAG,
    I64,
    INT64,
    TEXT_8,
    TEXT_16,
    U8,
    CodecError,
    Reader,
    layout,
    many,
    maybe,
    one_of,
)
from kvraft.core.format.prefixes import prefix_end
from kvraft.core.format.versions import LIFE_CYCLES_SINCE
from kvraft.core.tables.access import BUILT_IN_ROLES, Access, Credential, CredentialKind, User
from kvraft.core.tables.keyspace import Keyspace
from kvraft.core.tables.logins import Login
from kvraft.core.tables.quotas import Quota

ACCESS_HEAD = Struct("<B2q2I")  # mode, revision, next ID, number of roles, number of users
_PAIR = Struct("<2q")  # a token's ID and deadline, or a user's ID and lease quota
_LOGIN = Struct(f"<2q{DIGEST_BYTES}s")  # the password's credential ID, the expiry, the digest
_CREDENTIAL = layout(
    Credential,
    kind=one_of(CredentialKind),
    credential_id=INT64,
    created_unix_ms=INT64,
    expires_unix_ms=INT64,
    name=TEXT_16,
    digest=BYTES_8,
    salt=BYTES_8,
)
USER = layout(
    User,
    user_id=INT64,
    enabled=FLAG,
    name=TEXT_8,
    roles=ROLE_NAMES,
    credentials=many(U8, _CREDENTIAL),
)
QUOTA_WITH_USE = layout(
    Quota, used_keys=INT64, used_bytes=INT64, limit=QUOTA, uncounted=maybe(BYTES_16)
)


def encode_role(name: str, grants: tuple[Grant, ...]) -> bytes:
    return TEXT_8.encode(name) + GRANTS.encode(grants)


def encode_pair(pair: tuple[int, int]) -> bytes:
    return _PAIR.pack(*pair)


def encode_login(digest: bytes, login: Login) -> bytes:
    return _LOGIN.pack(login.caller.credential, login.expires_unix_ms, digest)


def encode_removed_user(user: tuple[int, str]) -> bytes:
    return I64.pack(user[0]) + TEXT_8.encode(user[1])


class LoadedAccess:
    """Loads the roles and then the users, each in the order of their names."""

    def __init__(self, head: Reader, version: int) -> None:
        mode, revision, next_id, self.role_count, self.user_count = head.unpack(ACCESS_HEAD)
        head.finish()
        if mode not in set(Mode) or revision < 0 or next_id <= (0 if revision else 1):
            raise CodecError("corrupt snapshot: the access mode or its counters are out of range")
        # A restored cluster can have a counter of IDs without ever having used access control.
        is_unused = mode == Mode.OFF and not self.role_count and not self.user_count
        if not revision and not (is_unused and version >= LIFE_CYCLES_SINCE):
            raise CodecError("corrupt snapshot: the access state has no revision")
        self.access = Access(Mode(mode), revision, next_id)
        self._ids: set[int] = set()

    def load_role(self, reader: Reader) -> None:
        name, grants = TEXT_8.read(reader), GRANTS.read(reader)
        reader.finish()
        roles = self.access.roles
        is_next = name > next(reversed(roles), "")
        if not is_next or name in BUILT_IN_ROLES or grants != ordered(grants):
            raise CodecError(f"corrupt snapshot: role {name!a} is invalid or out of order")
        roles[name] = grants

    def load_user(self, reader: Reader) -> None:
        user, access = USER.read(reader), self.access
        reader.finish()
        ids = {user.user_id, *(each.credential_id for each in user.credentials)}
        proofs = {each.digest or each.name for each in user.credentials if _is_complete(each)}
        is_unique = len(ids) - 1 == len(proofs) == len(user.credentials)
        is_new = self._ids.isdisjoint(ids) and not any(map(access.holder, proofs))
        is_issued = min(ids) > 0 and max(ids) < access.next_id
        has_roles = all(
            it == ROOT or it in BUILT_IN_ROLES or it in access.roles for it in user.roles
        )
        is_next = user.name > next(reversed(access.users), "")
        if not (is_unique and is_new and is_issued and has_roles and is_next):
            raise CodecError(f"corrupt snapshot: user {user.name!a} is invalid or out of order")
        self._ids |= ids
        access.put_user(user)


def _is_complete(credential: Credential) -> bool:
    is_certificate = credential.kind in (CredentialKind.CERTIFICATE, CredentialKind.COMMON_NAME)
    return len(credential.digest) == (0 if is_certificate else DIGEST_BYTES)


# -- Items that refer to the loaded users


def load_token_deadline(access: Access, reader: Reader) -> None:
    token_id, deadline_ms = reader.unpack(_PAIR)
    token = access.credential(token_id)
    is_next = not access.token_deadlines.table.count(token_id, None)
    if token is None or not token.expires_unix_ms or deadline_ms < 0 or not is_next:
        raise CodecError(f"corrupt snapshot: the deadline of token {token_id} is invalid")
    access.token_deadlines.put(token_id, deadline_ms)


def load_login(access: Access, reader: Reader) -> None:
    password_id, expires_unix_ms, digest = reader.unpack(_LOGIN)
    caller, password = access.by_credential(password_id), access.credential(password_id)
    is_password = password is not None and password.kind is CredentialKind.PASSWORD
    if caller is None or not is_password or expires_unix_ms < 0 or access.holder(digest):
        raise CodecError(f"corrupt snapshot: a login of credential {password_id} is invalid")
    access.logins.add(digest, Login(caller, expires_unix_ms))


def load_lease_quota(access: Access, reader: Reader) -> None:
    user_id, limit = reader.unpack(_PAIR)
    is_next = user_id > next(reversed(access.lease_quotas), 0)
    if access.owner(user_id).is_removed or limit < 0 or not is_next:
        raise CodecError(f"corrupt snapshot: the lease quota of user {user_id} is invalid")
    access.lease_quotas[user_id] = limit


def load_removed_user(access: Access, reader: Reader) -> None:
    user_id, name = reader.number(I64), TEXT_8.read(reader)
    is_next = next(reversed(access.removed_users), 0) < user_id < access.next_id
    if not (name and is_next and access.owner(user_id).is_removed):
        raise CodecError(f"corrupt snapshot: the removed user {user_id} is invalid")
    access.removed_users[user_id] = name


def read_quota(reader: Reader, keyspace: Keyspace, previous: Quota | None) -> Quota:
    """Decode the quota that follows `previous`, after the keys have been loaded."""
    quota = QUOTA_WITH_USE.read(reader)
    reader.finish()
    prefix = quota.limit.prefix
    if (
        quota.limit.is_removal
        or (previous is not None and prefix <= previous.limit.prefix)
        or quota.used_keys != keyspace.count(prefix, prefix_end(prefix))
        or not 0 <= quota.used_bytes <= keyspace.size_bytes
        or not (quota.uncounted is None or quota.uncounted.startswith(prefix))
    ):
        raise CodecError(f"corrupt snapshot: the quota on {prefix!r} is invalid or out of order")
    return quota
