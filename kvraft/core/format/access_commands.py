"""The commands that change users, roles, credentials, the access mode and quotas.

Each is a `Mutation`, so it can have a request ID. It returns an `AccessResult` or `Refused`, and
creates no revision. A rejected command changes nothing. `access_validation` states the rules for
names and sizes.

While the mode is ON, a change is rejected with LOCKOUT if it would remove the last enabled user
that has both ADMIN and an unexpired credential. Exceeding a bound in `limits` is ACCESS_LIMIT.

The state holds no secret. A *digest* is the SHA-256 hash of the exact bytes that a client sends as
its bearer token (`token_digest`). A password is a token that the client can derive again.
"""

from dataclasses import field
from enum import IntEnum
from hashlib import sha256
from typing import Final, NamedTuple

from kvraft.core.format.declarations import (
    DECLARATIONS,
    Right,
    declare,
    fields,
)
from kvraft.core.format.layouts import (
    BYTES_8,
    BYTES_16,
    FLAG,
    INT64,
    TEXT_8,
    TEXT_16,
    U8,
    U16,
    Form,
    layout,
    many,
    maybe,
    one_of,
    value,
)
from kvraft.core.format.prefixes import prefix_end


class Mode(IntEnum):
    OFF = 1
    """Everything is allowed. A command that names a valid caller is still attributed to it."""
    DRY_RUN = 2
    """Like OFF, but each command that mode ON would refuse is reported in `EntryResult.audit`."""
    ON = 3


DRY_RUN_WOULD_OPEN = (
    "cannot start a dry run, because access control is on and a dry run allows every request; test "
    "rights with `kvraft access check` and `kvraft access refused`, or open the store with `kvraft "
    "access off` first"
)


class Verb(IntEnum):
    """The kind of operation that a `Grant` allows. Only ADMIN implies other verbs."""

    READ = 1
    """Read and watch keys, and use them in conditions."""
    WRITE = 2
    """Put and delete keys. The results show whether a key existed, but not its value or version."""
    LOCK = 3
    """Acquire, release and describe locks, and use their fencing tokens."""
    SEE = 4
    """See the names of locks and keys in listings, without values."""
    OPERATE = 5
    """Transfer leadership, change members, hash the state, and compact. It has no range."""
    ADMIN = 6
    """Everything, including users, backups, invariants, guards and quotas. It has no range."""
    BACKUP = 7
    """Take backups, which contain all data. It has no range, and needs cluster version 6."""


class Grant(NamedTuple):
    """Permission to use a verb, such as READ, on the keys or lock names with start <= name < end.

    `end=None` means no upper bound. This type also describes the permission that a request needs.
    Adjacent and overlapping grants combine to cover a larger range.
    """

    verb: Verb
    start: bytes = b""
    end: bytes | None = None

    @classmethod
    def of_key(cls, verb: Verb, key: bytes) -> Grant:
        return cls(verb, key, key + b"\0")

    @classmethod
    def of_prefix(cls, verb: Verb, prefix: bytes) -> Grant:
        return cls(verb, prefix, prefix_end(prefix))


class Caller(NamedTuple):
    """An authenticated user, and the ID of the credential that proved its identity.

    Credential IDs are never reused. A caller is therefore invalid for ever once its credential has
    been removed, even if a new user gets the same name.
    """

    user: str
    credential: int


ANONYMOUS: Final = Caller("", 0)
"""A client without a valid credential. Its commands are treated like commands without an `As`
wrapper, except that it may not send the commands that are reserved for nodes.
"""
RECOVERY: Final = Caller("(recovery)", -1)
"""The bearer of a node's recovery token, who has ADMIN. The node has checked the token."""
NODE: Final = Caller("(node)", -2)
"""The caller that a node uses to manage its own sessions, or to release the lock request of a
disconnected client.
"""

ROOT: Final = "root"
"""etcd's name for the administrator and for its role. The role always confers ADMIN, and users can
have it before it exists. Apart from that, it is added, changed and deleted like any other role.
"""
DIGEST_BYTES: Final = 32


def token_digest(token: bytes) -> bytes:
    """Return the hash under which a bearer token is stored. Tokens must be random and long."""
    return sha256(token).digest()


@value
class Password:
    salt: bytes = field(repr=False)
    """Up to 255 bytes that the core does not interpret. They may include the hash's parameters."""
    digest: bytes = field(repr=False)
    """The digest of the bearer token that is derived from the password and the salt."""


CALLER = layout(Caller, credential=INT64, user=TEXT_8)
GRANTS = many(U16, layout(Grant, "end", verb=one_of(Verb), start=BYTES_16, end=BYTES_16))
ROLE_NAMES = many(U8, TEXT_8)
_CERTIFICATES = many(U8, TEXT_16)
_PASSWORD = maybe(layout(Password, salt=BYTES_8, digest=BYTES_8))


@declare(38, since=5, right=Right.ADMIN, audited=True)
class AddUser:
    """Create an enabled user. The errors are USER_EXISTS, ROLE_NOT_FOUND and CREDENTIAL_EXISTS."""

    name: str
    roles: tuple[str, ...] = ()
    certificates: tuple[str, ...] = ()
    """Names in client certificates that identify this user. A name belongs to only one user."""
    password: Password | None = None

    LAYOUT = fields(name=TEXT_8, roles=ROLE_NAMES, certificates=_CERTIFICATES, password=_PASSWORD)


@declare(48, since=6, right=Right.ADMIN, audited=True)
class AddEtcdUser:
    """Create an enabled user that certificates identify only by their common name, as in etcd.

    The errors are USER_EXISTS and CREDENTIAL_EXISTS.
    """

    name: str
    password: Password | None = None

    LAYOUT = fields(name=TEXT_8, password=_PASSWORD)


@declare(39, since=5, right=Right.ADMIN, audited=True)
class ChangeUser:
    """Change a user atomically.

    Removals are applied before additions. Adding a role or certificate name that the user already
    has is not an error.

    The errors are USER_NOT_FOUND, ROLE_NOT_GRANTED (for `revoke_roles`), CREDENTIAL_NOT_FOUND (for
    `remove_certificates`), ROLE_NOT_FOUND (for `grant_roles`) and CREDENTIAL_EXISTS.
    """

    name: str
    enabled: bool | None = None
    grant_roles: tuple[str, ...] = ()
    revoke_roles: tuple[str, ...] = ()
    add_certificates: tuple[str, ...] = ()
    remove_certificates: tuple[str, ...] = ()
    """Certificate names or common names."""
    password: Password | None = None
    """A new password, which invalidates the token of the old password."""
    remove_password: bool = False

    LAYOUT = fields(
        name=TEXT_8,
        enabled=maybe(FLAG),
        grant_roles=ROLE_NAMES,
        revoke_roles=ROLE_NAMES,
        add_certificates=_CERTIFICATES,
        remove_certificates=_CERTIFICATES,
        password=_PASSWORD,
        remove_password=FLAG,
    )


@declare(49, since=6, right=Right.ADMIN, audited=True)
class GrantEtcdRole:
    """Give a user the role that etcd's API calls `role`: see `access.role_of_etcd`.

    The name `operator` means the built-in role, unless a role of that name has been added through
    etcd's API. The errors are USER_NOT_FOUND and ROLE_NOT_FOUND.
    """

    user: str
    role: str

    LAYOUT = fields(user=TEXT_8, role=TEXT_8)


@declare(50, since=6, right=Right.ADMIN, audited=True)
class RevokeEtcdRole:
    """Take from a user the role that etcd's API calls `role`, and a built-in role of that name.

    The errors are USER_NOT_FOUND, and ROLE_NOT_GRANTED if the user has neither role.
    """

    user: str
    role: str

    LAYOUT = fields(user=TEXT_8, role=TEXT_8)


@declare(40, since=5, right=Right.ADMIN, audited=True)
class DeleteUser:
    """Delete a user with its credentials and its lease quota. Error: USER_NOT_FOUND.

    The user's leases and locks remain until they expire. From cluster version 6 on, the result is a
    `RemovalResult` if the user has leases.
    """

    name: str

    LAYOUT = fields(name=TEXT_8)


@declare(41, since=5, right=Right.ADMIN, audited=True)
class AddToken:
    """Add a token, whose ID is in the result. Errors: USER_NOT_FOUND and CREDENTIAL_EXISTS."""

    user: str
    digest: bytes = field(repr=False)
    label: str = ""
    expires_unix_ms: int = 0
    """The wall-clock time from which the token is invalid, or 0 for never.

    The expiry is not in cluster time, because every outage would then extend the token's life, and
    a restore would revive the token. The node that receives a request therefore checks the expiry
    with its own clock, and `apply` does not check it.

    From cluster version 6 on, a token is removed once it has expired by both the wall clock and
    cluster time: when its user gets another token, or else after `EXPIRED_TOKEN_MS`. If a user has
    the maximum number of credentials, a new credential replaces the token that expired first by the
    wall clock.
    """

    LAYOUT = fields(expires_unix_ms=INT64, user=TEXT_8, digest=BYTES_8, label=TEXT_8)


@declare(51, since=6, right=Right.ADMIN, audited=True)
class CreateToken:
    """Add a token with a TTL instead of an expiry time, so that a retry sends the same command.

    The result is a `TokenResult`.
    """

    user: str
    digest: bytes = field(repr=False)
    label: str = ""
    ttl_ms: int = 0
    """The token's lifetime from the wall-clock time of the entry, or 0 for no limit."""

    LAYOUT = fields(ttl_ms=INT64, user=TEXT_8, digest=BYTES_8, label=TEXT_8)


@declare(42, since=5, right=Right.ADMIN, audited=True)
class RevokeToken:
    """Remove a token. Error: CREDENTIAL_NOT_FOUND."""

    token_id: int

    LAYOUT = fields(token_id=INT64)


@declare(43, since=5, right=Right.ADMIN, audited=True)
class SetRole:
    """Create a role, or replace all its grants. Changing a built-in role is INVALID."""

    name: str
    grants: tuple[Grant, ...] = ()
    must_be_new: bool = False
    """Whether the command fails with ROLE_EXISTS if the role exists or is built in."""

    LAYOUT = fields(must_be_new=FLAG, name=TEXT_8, grants=GRANTS)


@declare(44, since=5, right=Right.ADMIN, audited=True)
class ChangeRole:
    """Remove the grants that equal one in `revoke`, and then add those in `grant`.

    The errors are ROLE_NOT_FOUND, INVALID for a built-in role, and PERMISSION_NOT_GRANTED if
    `grant` is empty and the role has none of `revoke`. etcd's "grant READ" replaces the permission
    on its range, so it grants READ and revokes WRITE. etcd's "revoke" revokes both.
    """

    name: str
    grant: tuple[Grant, ...] = ()
    revoke: tuple[Grant, ...] = ()

    LAYOUT = fields(name=TEXT_8, grant=GRANTS, revoke=GRANTS)


@declare(45, since=5, right=Right.ADMIN, audited=True)
class DeleteRole:
    """Delete a role, and take it from all users. Errors: ROLE_NOT_FOUND, or INVALID if built in."""

    name: str

    LAYOUT = fields(name=TEXT_8)


@declare(46, since=5, right=Right.ADMIN, audited=True)
class SetAccess:
    """Set the access control mode, which takes effect with the next command of the same entry.

    Switching to ON is rejected with LOCKOUT unless the caller is valid and has ADMIN.
    """

    mode: Mode
    for_root: bool = False
    """Whether the lockout check applies to the user `root` instead of the caller.

    etcd checks `root` too, because its clients enable authentication without logging in. The errors
    are then USER_NOT_FOUND, ROLE_NOT_GRANTED if `root` lacks ADMIN, and LOCKOUT if `root` is
    disabled or has no credential.
    """

    LAYOUT = fields(mode=one_of(Mode), for_root=FLAG)


@declare(47, since=5, right=Right.ADMIN, audited=True)
class SetQuota:
    """Limit the keys under a prefix. Without any limit, the command removes the quota.

    A mutation is rejected with QUOTA_EXCEEDED if its net effect raises the number of keys, or their
    size, and the result is above the limit. Every quota whose prefix matches applies, in every mode
    and to every user. A quota may be set below the present use.
    """

    prefix: bytes
    max_keys: int | None = None
    max_bytes: int | None = None
    """The limit for the total size of the keys and their values."""

    LAYOUT = fields("max_keys max_bytes", max_keys=INT64, max_bytes=INT64, prefix=BYTES_16)

    @property
    def is_removal(self) -> bool:
        return self.max_keys is None and self.max_bytes is None


QUOTA: Form[SetQuota] = DECLARATIONS[SetQuota].form


@declare(52, since=6, right=Right.ADMIN, audited=True)
class SetLeaseQuota:
    """Limit a user's leases, including those of locks and of writes with a TTL.

    A command of that user is rejected with QUOTA_EXCEEDED if its net effect raises their number,
    and the result is above the limit. A quota may be set below the present use. The error of this
    command is USER_NOT_FOUND.
    """

    user: str
    max_leases: int | None = None
    """None removes the quota."""

    LAYOUT = fields("max_leases", max_leases=INT64, user=TEXT_8)


@declare(53, since=6, right=Right.ANY_USER, audited=False)
class AddLogin:
    """Add a login: a token that can be used instead of the caller's password.

    The login ends at the latest when the password is changed or removed. The command removes the
    user's oldest logins if they have expired or the user has too many. Repeating the command
    changes nothing.

    The errors are CREDENTIAL_EXISTS, and UNAUTHENTICATED unless the caller's credential is a valid
    password. The second check applies in every access control mode.
    """

    digest: bytes = field(repr=False)
    expires_unix_ms: int = 0
    """The wall-clock time from which nodes reject the login, or 0 for never."""

    LAYOUT = fields(expires_unix_ms=INT64, digest=BYTES_8)


@declare(54, since=6, right=Right.ANY_USER, audited=False)
class EndLogin:
    """Remove a login if it belongs to the caller's user. Otherwise nothing changes."""

    digest: bytes = field(repr=False)

    LAYOUT = fields(digest=BYTES_8)


RightsCommand = (
    AddUser
    | AddEtcdUser
    | ChangeUser
    | GrantEtcdRole
    | RevokeEtcdRole
    | DeleteUser
    | AddToken
    | CreateToken
    | RevokeToken
    | SetRole
    | ChangeRole
    | DeleteRole
    | SetAccess
)
AccessCommand = RightsCommand | SetQuota | SetLeaseQuota
LoginCommand = AddLogin | EndLogin
