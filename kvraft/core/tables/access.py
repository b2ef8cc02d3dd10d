"""Users, roles, credentials and the access control mode: the replicated state and its queries.

The queries are pure and ignore the mode. Their callers enforce the answer if the mode is ON, and
report it if the mode is DRY_RUN.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import field
from enum import IntEnum
from itertools import chain
from operator import attrgetter
from typing import Final, NamedTuple

from kvraft.core.checks.rights import (
    INVALID_CREDENTIAL,
    NO_CREDENTIAL,
    AccessDenial,
    Edges,
    Rights,
    compile_grants,
    lacks,
)
from kvraft.core.format.access_commands import (
    NODE,
    RECOVERY,
    ROOT,
    Caller,
    Grant,
    Mode,
    Verb,
)
from kvraft.core.format.commands import As, BareCommand, Command
from kvraft.core.format.layouts import value
from kvraft.core.format.results import Refused
from kvraft.core.tables.logins import Login, Logins
from kvraft.core.tables.token_deadlines import TokenDeadlines

BUILT_IN_ROLES: Final[Mapping[str, tuple[Grant, ...]]] = {
    "admin": (Grant(Verb.ADMIN),),
    "operator": (Grant(Verb.SEE), Grant(Verb.OPERATE)),
    "viewer": (Grant(Verb.READ), Grant(Verb.SEE)),
}
_ETCD_ROLES: Final = {name: f"etcd:{name}" for name in BUILT_IN_ROLES}
_ETCD_NAMES: Final = {role: name for name, role in _ETCD_ROLES.items()}


def role_of_etcd(name: str) -> str:
    """Return the name under which a role created through etcd's API is stored.

    The name of a built-in role gets the prefix "etcd:", so that both roles can exist.
    """
    return _ETCD_ROLES.get(name, name)


def role_for_etcd(role: str) -> str:
    """Return the name that etcd's API shows for a stored role."""
    return _ETCD_NAMES.get(role, role)


class CredentialKind(IntEnum):
    CERTIFICATE = 1
    """A name that matches any URI, DNS name or common name of a certificate."""
    TOKEN = 2
    PASSWORD = 3
    COMMON_NAME = 4
    """A name that matches only the common name of a certificate."""


class CommonName(NamedTuple):
    """The common name of a certificate, as distinct from any other name in it."""

    name: str


Proof = bytes | str | CommonName
"""What a client presents: a token's digest, or a name in a certificate."""


@value
class Credential:
    """One way to prove a user's identity. No response may contain `digest` or `salt`."""

    credential_id: int
    kind: CredentialKind
    name: str = ""
    """The name in a certificate, or the label of a token."""
    digest: bytes = field(default=b"", repr=False)
    salt: bytes = field(default=b"", repr=False)
    created_unix_ms: int = 0
    """The wall-clock time of the entry that added the credential, or 0 if unknown."""
    expires_unix_ms: int = 0

    @property
    def proof(self) -> Proof:
        """The token digest or certificate name that identifies this credential in the
        whole store.
        """
        if self.kind is CredentialKind.COMMON_NAME:
            return CommonName(self.name)
        return self.digest or self.name

    def is_expired(self, unix_ms: int) -> bool:
        return 0 < self.expires_unix_ms <= unix_ms


@value
class User:
    name: str
    user_id: int
    """The ID that marks the user's leases, sessions, locks and idempotency keys. Never reused."""
    enabled: bool = True
    roles: tuple[str, ...] = ()
    """The names of the user's roles, sorted."""
    credentials: tuple[Credential, ...] = ()
    """The credentials, oldest first."""

    @property
    def certificates(self) -> tuple[str, ...]:
        return tuple(each.name for each in self._of_kind(CredentialKind.CERTIFICATE))

    @property
    def common_names(self) -> tuple[str, ...]:
        return tuple(each.name for each in self._of_kind(CredentialKind.COMMON_NAME))

    @property
    def tokens(self) -> tuple[Credential, ...]:
        """The tokens, including expired ones. A token's ID is its `credential_id`."""
        return self._of_kind(CredentialKind.TOKEN)

    @property
    def password(self) -> Credential | None:
        return next(iter(self._of_kind(CredentialKind.PASSWORD)), None)

    def is_usable(self, unix_ms: int) -> bool:
        """Return whether the user is enabled, and has a credential that is valid at a time."""
        return self.enabled and not all(each.is_expired(unix_ms) for each in self.credentials)

    def _of_kind(self, kind: CredentialKind) -> tuple[Credential, ...]:
        return tuple(each for each in self.credentials if each.kind is kind)


class Owner(NamedTuple):
    """The user of a lease or a lock request."""

    user_id: int
    name: str
    """A reserved name such as "(user 7)" stands for a removed user whose name is not known."""
    is_removed: bool = False


class AuditRecord(NamedTuple):
    """An audit record from the last applied entry, for a denied command or an `AccessCommand`.

    Every node produces the same records, also when it replays its log. A retry that gets a stored
    result produces no record. An `AccessCommand` that is denied, but runs because the mode is
    DRY_RUN, produces one record for the denial and one for the change.
    """

    position: int
    """The command's position in the entry."""
    caller: Caller
    command: BareCommand
    """The command without `As` and `Request`. Never log it whole: it may hold values."""
    refused: Refused | None = None
    """The error, or None for an `AccessCommand` that succeeded."""
    is_denial: bool = False
    """Whether access control refused the command, or would have refused it."""
    is_dry_run: bool = False
    """Whether the command ran despite the denial."""
    requirement: Grant | None = None
    """The permission that the caller lacks, as in `AccessDenial.requirement`."""


_OF_RECOVERY = Rights(
    RECOVERY.user, RECOVERY.credential, compile_grants(BUILT_IN_ROLES["admin"]), RECOVERY.credential
)
_RESERVED_NAMES = {caller.credential: caller.user for caller in (RECOVERY, NODE)}


def administrators(
    users: Mapping[str, User | None], roles: Mapping[str, tuple[Grant, ...] | None]
) -> Iterator[User]:
    """Return the users with the right ADMIN, including disabled ones, without compiling any rights.

    None stands for a user or a role that is being removed.
    """
    admin, known = Grant(Verb.ADMIN), {**BUILT_IN_ROLES, **roles}
    powerful = {ROOT} | {name for name, grants in known.items() if admin in (grants or ())}
    return (each for each in users.values() if each and not powerful.isdisjoint(each.roles))


class Access:
    """The replicated state of access control: users, roles, credentials and the mode.

    Installing a snapshot replaces this object, so get it from the state machine for each use.
    """

    __slots__ = (
        "_by_id",
        "_by_proof",
        "_edges",
        "_names",
        "_rights",
        "compiled_grants",
        "lease_quotas",
        "logins",
        "mode",
        "next_id",
        "removed_users",
        "revision",
        "roles",
        "token_deadlines",
        "users",
    )

    def __init__(self, mode: Mode = Mode.OFF, revision: int = 0, next_id: int = 1) -> None:
        self.mode = mode
        self.revision = revision
        """The number of changes to users, roles, credentials and the mode. Whenever it changes,
        open streams must be checked again. With 0, access control has never been used.
        """
        self.next_id = next_id
        """The next ID for a user or a credential."""
        self.users: dict[str, User] = {}
        """The users by name, in no particular order. Only the state machine may change them."""
        self.roles: dict[str, tuple[Grant, ...]] = {}
        """The grants of each role that is not built in, sorted by start, end and verb."""
        self.logins, self.token_deadlines = Logins(), TokenDeadlines()
        self.lease_quotas: dict[int, int] = {}
        """The maximum number of leases, by user ID."""
        self.removed_users: dict[int, str] = {}
        """The names of the removed users that may still have leases, by user ID."""
        self._names: dict[int, str] = {}
        self._by_id: dict[int, tuple[Caller, Credential]] = {}
        self._by_proof: dict[Proof, Caller] = {}
        self._rights: dict[int, Rights] = {}  # a cache, by credential ID
        self._edges: dict[tuple[str, ...], tuple[list[tuple[Grant, ...]], Edges]] = {}
        """A cache, by the names of roles: the roles' grants, and their compiled form."""
        self.compiled_grants = 0
        """The number of grants that this node has compiled. It is not part of the state."""

    # -- authentication
    # A caller can be cached for the life of a connection, because `rights` judges it again.

    def by_certificate(self, names: Iterable[str | CommonName]) -> Caller | None:
        """Return the caller for the first name in a verified certificate that belongs to a user."""
        return next(filter(None, map(self._by_proof.get, names)), None)

    def by_proof(self, proof: Proof) -> Caller | None:
        """Return the caller for a token's digest or one certificate name. Logins are not found."""
        return self._by_proof.get(proof)

    def by_credential(self, credential_id: int) -> Caller | None:
        found = self._by_id.get(credential_id)
        return None if found is None else found[0]

    def credential(self, credential_id: int) -> Credential | None:
        found = self._by_id.get(credential_id)
        return None if found is None else found[1]

    def login(self, digest: bytes) -> Login | None:
        """Return the login for a token's digest, or None. The login may have expired."""
        return self.logins.get(digest)

    def holder(self, secret: bytes | str) -> Caller | None:
        """Return the caller that a token digest or certificate name identifies, or None.

        Unlike `by_proof`, this method also finds the tokens of logins.
        """
        if isinstance(secret, str):
            return self.by_certificate((CommonName(secret), secret))
        login = self.login(secret)
        return self.by_proof(secret) if login is None else login.caller

    def owner(self, user_id: int) -> Owner:
        """Return the user with this ID, even if that user has been removed."""
        name = self._names.get(user_id) or _RESERVED_NAMES.get(user_id)
        if name is None:
            name = self.removed_users.get(user_id, f"(user {user_id})")
            return Owner(user_id, name, is_removed=True)
        return Owner(user_id, name)

    # -- authorization

    def rights(self, caller: Caller, now_unix_ms: int = 0) -> Rights | None:
        """Return the caller's present rights, or None if it is anonymous or no longer valid.

        Pass the node's wall-clock time to reject an expired token.
        """
        rights = self._rights.get(caller[1]) or self._compile(caller[1])
        if rights is None or 0 < rights.expires_unix_ms <= now_unix_ms:
            return None
        return rights

    def denial(
        self, caller: Caller, requirement: Grant | None, now_unix_ms: int = 0
    ) -> AccessDenial | None:
        """Return why the caller may not make a read, a watch or an operator's call, or None.

        `requirement` is the permission that the call needs. If it is None, any valid caller is
        allowed.
        """
        rights = self.rights(caller, now_unix_ms)
        if rights is None:
            return INVALID_CREDENTIAL if caller.credential else NO_CREDENTIAL
        return (
            None
            if requirement is None or rights.allows(*requirement)
            else lacks(rights, requirement)
        )

    def rights_of(self, user: User) -> Rights:
        """Return what a user's roles allow, even if the user is disabled."""
        grants, cached = [self.grants_of(role) for role in user.roles], self._edges.get(user.roles)
        if cached is None or cached[0] != grants:
            cached = self._edges[user.roles] = grants, compile_grants(chain.from_iterable(grants))
            self.compiled_grants += sum(map(len, grants))
        return Rights(user.name, user.user_id, cached[1])

    def grants_of(self, role: str) -> tuple[Grant, ...]:
        """Return what a role allows. An unknown role allows nothing."""
        return BUILT_IN_ROLES.get("admin" if role == ROOT else role) or self.roles.get(role, ())

    def as_node(self, command: BareCommand) -> Command:
        """Wrap a command that the node itself issues in `As(NODE, ...)`, if that is necessary.

        The command is a `SessionOpen`, `SessionClose`, `Resolve` or `Release`. Call this method
        again for each attempt. Commands are wrapped from the first change to access control on,
        such as adding the first user, so wrapping begins before the mode can be ON.
        """
        return As(NODE, command) if self.revision else command

    def _compile(self, credential_id: int) -> Rights | None:
        if credential_id == RECOVERY.credential:
            return _OF_RECOVERY
        found = self._by_id.get(credential_id)
        if found is None or not (user := self.users[found[0].user]).enabled:
            return None
        rights = self._rights[credential_id] = self.rights_of(user)
        rights.credential, rights.expires_unix_ms = credential_id, found[1].expires_unix_ms
        return rights

    # -- changes, which `access_changes` has checked

    def put_user(self, user: User) -> None:
        self._forget_credentials(user.name, user.credentials)
        self.users[user.name], self._names[user.user_id] = user, user.name
        for credential in user.credentials:
            if credential.credential_id in self._by_id:
                continue
            caller = Caller(user.name, credential.credential_id)
            self._by_id[credential.credential_id] = (caller, credential)
            self._by_proof[credential.proof] = caller

    def remove_user(self, name: str) -> None:
        self._forget_credentials(name, ())
        user_id = self.users.pop(name).user_id
        del self._names[user_id]
        self.lease_quotas.pop(user_id, None)

    def _forget_credentials(self, name: str, kept: Iterable[Credential]) -> None:
        """Remove a user's credentials other than `kept`, with their logins and deadlines."""
        old, kept_ids = self.users.get(name), {each.credential_id for each in kept}
        for credential in () if old is None else old.credentials:
            if (credential_id := credential.credential_id) not in kept_ids:
                del self._by_id[credential_id], self._by_proof[credential.proof]
                self.logins.remove_all_of(credential_id)
                self.token_deadlines.forget(credential_id)

    def end_change(self) -> None:
        """Increment the access revision, and clear the cached rights, which may now be stale."""
        self.revision += 1
        self._rights = {}
        for unused in self._edges.keys() - map(attrgetter("roles"), self.users.values()):
            del self._edges[unused]
