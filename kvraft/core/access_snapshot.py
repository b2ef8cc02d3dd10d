"""The snapshot encoding of users, roles and quotas, and the checks that loading them makes."""

from struct import Struct

from kvraft.core.access import BUILT_IN_ROLES, Access, Credential, CredentialKind, User
from kvraft.core.access_changes import ordered
from kvraft.core.access_commands import DIGEST_BYTES, GRANTS, QUOTA, ROLE_NAMES, ROOT, Grant, Mode
from kvraft.core.keyspace import Keyspace
from kvraft.core.layouts import (
    BYTES_8,
    BYTES_16,
    FLAG,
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
from kvraft.core.prefixes import prefix_end
from kvraft.core.quotas import Quota

ACCESS_HEAD = Struct("<B2q2I")  # mode, revision, next ID, number of roles, number of users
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


class LoadedAccess:
    """Loads the roles and then the users, each in the order of their names."""

    def __init__(self, head: Reader) -> None:
        mode, revision, next_id, self.role_count, self.user_count = head.unpack(ACCESS_HEAD)
        head.finish()
        if mode not in set(Mode) or revision <= 0 or next_id <= 0:
            raise CodecError("corrupt snapshot: the access mode or its counters are out of range")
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
        proofs = {each.proof for each in user.credentials if _is_complete(each)}
        is_unique = len(ids) - 1 == len(proofs) == len(user.credentials)
        is_new = self._ids.isdisjoint(ids) and not any(map(access.by_proof, proofs))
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
    is_certificate = credential.kind is CredentialKind.CERTIFICATE
    return len(credential.digest) == (0 if is_certificate else DIGEST_BYTES)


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
