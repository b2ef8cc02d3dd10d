"""Client credentials (tokens and certificates), and their checks against required permissions."""

from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from itertools import islice
from typing import Final, NamedTuple

from kvraft.core.checks.field_checks import shown
from kvraft.core.checks.rights import INVALID_CREDENTIAL, NO_CREDENTIAL, AccessDenial, Rights, lacks
from kvraft.core.format.access_commands import RECOVERY, Caller, Grant, Mode, token_digest
from kvraft.core.format.commands import As, BareCommand, Command, Reason
from kvraft.core.format.results import Refused
from kvraft.core.tables.access import Access, CommonName, Proof
from kvraft.core.tables.logins import Logins
from kvraft.core.view import StoreView

Check = Callable[[StoreView, Rights], AccessDenial | None]
"""An access check. Given the state and an authenticated caller's rights, it returns why the request
is denied, or None if it is allowed.
"""
Requirement = Grant | Check
"""The permission that a read, a watch or an operator's call needs, in addition to a valid
credential.
"""
UnixClock = Callable[[], int]
"""Returns the wall-clock time in milliseconds, or 0 if the node has no wall clock."""

GRANTS_AT_ONCE: Final = 10_000
"""Number of grants that a review of streams compiles (about 10 ms) before it defers the rest."""

UNKNOWN_TOKEN: Final = AccessDenial(
    Refused(
        Reason.UNAUTHENTICATED,
        "the token is not valid: it is mistyped, was revoked, or belongs to another cluster; check"
        " the token, or ask an administrator for a new one",
    )
)


ENDED_LOGIN: Final = AccessDenial(
    Refused(
        Reason.UNAUTHENTICATED,
        "the login is not valid: its lifetime is over, it was logged out, or its user or password"
        " has changed; log in again",
    )
)


def no_clock() -> int:
    return 0


class LoginKind(StrEnum):
    """The kinds of tokens that a login returns. The values are the tokens' prefixes."""

    DERIVED = "kvr_login_"
    """Derived from the password, and valid as long as the password. The login writes nothing."""
    TIMED = "kvr_timed_"
    """Stored with an expiry. A call or stream that starts before the expiry continues after it."""
    REVOCABLE = "kvr_session_"
    """Stored until its logout or its expiry, either of which also ends its streams."""


_LOGIN_KINDS: Final = {each.encode(): each for each in LoginKind}


class LoginUse:
    """A login token, together with the state that one call or stream keeps for it."""

    __slots__ = ("_admitted", "digest", "kind")

    def __init__(self, kind: LoginKind, digest: bytes) -> None:
        self.kind, self.digest = kind, digest
        self._admitted: Caller | None = None
        """The user behind a `TIMED` token, cached once the token was found valid. The call may
        outlast the token's expiry, after which the store forgets the login.
        """

    def caller(self, access: Access, unix_ms: UnixClock) -> Caller | None:
        """Return the user and credential that logged in, or None if the login has ended."""
        if self._admitted is not None:
            return self._admitted
        login = access.login(self.digest)
        if login is None or 0 < login.expires_unix_ms <= unix_ms():
            return None
        if self.kind is LoginKind.TIMED:
            self._admitted = login.caller
        return login.caller

    def holder(self, access: Access) -> Caller | None:
        """Like `caller`, but also for an expired login that the store still knows."""
        login = access.login(self.digest)
        return self._admitted if login is None else login.caller

    def again(self) -> LoginUse:
        """Return a copy of this token for a new call, without the cached result of validation."""
        return LoginUse(self.kind, self.digest)

    def ends_unix_ms(self, access: Access) -> int:
        """Return the Unix time in ms at which a stream with this token must end, or 0 for never."""
        login = access.login(self.digest) if self.kind is LoginKind.REVOCABLE else None
        return 0 if login is None else login.expires_unix_ms


class Credential(NamedTuple):
    """A client's token or certificate. It holds no secret, and is rechecked for each request."""

    kind: str = "none"
    """One of "none", "token" and "certificate"."""
    proofs: tuple[Proof, ...] = ()
    """The digest of the token, or the names in the certificate in the order of precedence."""
    is_recovery: bool = False
    """Whether the token is this node's recovery token."""
    login: LoginUse | None = None
    """The login token, if it is of a kind that the cluster stores; otherwise None."""
    is_derived: bool = False
    """Whether this is a login token that is derived from the password instead of stored."""

    @classmethod
    def of_token(cls, token: bytes) -> Credential:
        digest = token_digest(token)
        kind = _LOGIN_KINDS.get(token[: token.rfind(b"_") + 1])
        if kind is None:
            return cls("token", (digest,))
        if kind is LoginKind.DERIVED:
            return cls("token", (digest,), is_derived=True)
        return cls("token", (digest,), login=LoginUse(kind, digest))

    @classmethod
    def of_certificate(cls, others: Iterable[str], common: Sequence[str] = ()) -> Credential:
        """Return the credential of a verified client certificate.

        `others` are the certificate's URIs and DNS names, and `common` its common names. If there
        are several common names, the last is matched as a common name, as in etcd. The first is
        matched against the users' general certificate names, like a URI or a DNS name.
        """
        return cls("certificate", (*map(CommonName, common[-1:]), *others, *common[:1]))

    @property
    def revocable_login(self) -> bytes | None:
        """The digest of the token, if it belongs to a login that a logout can end."""
        login = self.login
        return login.digest if login is not None and login.kind is LoginKind.REVOCABLE else None

    def for_new_call(self, access: Access, unix_ms: UnixClock) -> Credential:
        """Return a copy of this login credential for one new call.

        A `TIMED` token is validated now. If it is valid, it stays valid for the whole call.
        """
        assert self.login is not None, "other credentials have no state"
        login = self.login.again()
        login.caller(access, unix_ms)
        return self._replace(login=login)

    def caller(self, access: Access) -> Caller | None:
        """Return the user that has this credential, even if it is disabled or has expired."""
        if self.is_recovery:
            return RECOVERY
        if self.login is not None:
            return self.login.holder(access)
        for proof in self.proofs:
            if (caller := access.by_proof(proof)) is not None:
                return caller
        return None

    def wrap(self, access: Access, command: BareCommand) -> Command:
        """Return the command wrapped with this credential's user, or unchanged if there is none."""
        caller = self.caller(access)
        return command if caller is None else As(caller, command)

    def rights(self, access: Access, unix_ms: UnixClock) -> Rights | None:
        """Return what this credential allows now, or None if it is not valid."""
        caller = self.caller(access) if self.login is None else self.login.caller(access, unix_ms)
        rights = None if caller is None else access.rights(caller)
        if rights is None or (rights.expires_unix_ms and rights.expires_unix_ms <= unix_ms()):
            return None
        return rights

    def ends_unix_ms(self, access: Access) -> int:
        """Return the time at which this credential's streams must end, or 0 for never."""
        if self.login is not None:
            return self.login.ends_unix_ms(access)
        rights = self.rights(access, no_clock)
        return 0 if rights is None else rights.expires_unix_ms

    def denial(
        self, store: StoreView, requirement: Requirement, unix_ms: UnixClock
    ) -> AccessDenial | None:
        """Return why a request with this credential is denied if access control is on, or None."""
        rights = self.rights(store.access, unix_ms)
        if rights is None:
            return self.rejection(store.access)
        if isinstance(requirement, Grant):
            return None if rights.allows(*requirement) else lacks(rights, requirement)
        return requirement(store, rights)

    def rejection(self, access: Access) -> AccessDenial:
        """Return the authentication error for this credential, which must be invalid."""
        if self.login is not None or (self.is_derived and self.caller(access) is None):
            return ENDED_LOGIN
        if self.caller(access) is not None:
            return INVALID_CREDENTIAL
        if self.kind != "certificate":
            return UNKNOWN_TOKEN if self.proofs else NO_CREDENTIAL
        texts = [name for name in self.proofs if isinstance(name, str)]
        names = ", ".join(shown(name.encode()) for name in texts[:4]) or "none"
        text = (
            f"the client certificate identifies no user (its names: {names}); ask an administrator"
            " to add one of its names to a user, or send a token"
        )
        return AccessDenial(Refused(Reason.UNAUTHENTICATED, text))


ABSENT: Final = Credential()
"""The credential of a client that has sent neither a token nor a certificate."""
OUTLIVED: Final = Credential("token", (b"",), is_derived=True)
"""An invalid credential that matches no user. A node whose logins have a limited lifetime uses it
in place of a password-derived token, which would never expire.
"""


# -- Open streams


class Permit(NamedTuple):
    """The credential of the client of a watch or a waiting lock request, and a denial callback."""

    credential: Credential = ABSENT
    report: Callable[[AccessDenial], None] | None = None
    """Called when the stream is denied access, even if dry-run mode only reports the denial."""


ANONYMOUS_PERMIT: Final = Permit()


class Permits[T]:
    """Checks open streams again whenever rights change, a token expires or a login ends."""

    def __init__(self, unix_ms: UnixClock, end: Callable[[T, Refused], None]) -> None:
        """`end` is the callback that closes a stream whose client is no longer authorized."""
        self._unix_ms, self._end = unix_ms, end
        self._streams: dict[T, tuple[Permit, Requirement]] = {}
        self._reported: set[T] = set()
        """The streams whose denial has already been reported since dry-run mode was switched on."""
        self._checked = -1
        """The revision of the access control state at which all streams were last checked."""
        self._of_logins: dict[bytes, set[T]] = {}
        """The open streams of each revocable login, by token digest. Any user can log out, so a
        logout must recheck only that login's streams.
        """
        self._checked_logins: tuple[Logins | None, int] = (None, 0)
        """The login table and its removal count at the last check for ended logins."""
        self.expires_unix_ms = 0
        """The earliest expiry of a checked stream's token, or 0."""
        self.unchecked: dict[T, None] = {}
        """The streams whose check `review` has deferred. They must send nothing until checked."""

    def add(self, stream: T, permit: Permit, requirement: Requirement, store: StoreView) -> None:
        """Track a stream whose initial access check is done.

        In dry-run mode, that check has already reported any denial, so it is not reported again.
        """
        self._streams[stream] = (permit, requirement)
        if digest := permit.credential.revocable_login:
            self._of_logins.setdefault(digest, set()).add(stream)
        if store.access.mode is Mode.DRY_RUN:
            if permit.credential.denial(store, requirement, self._unix_ms) is not None:
                self._reported.add(stream)
                return
        elif store.access.mode is Mode.OFF:
            return
        self._check(stream, store)

    def discard(self, stream: T) -> None:
        known = self._streams.pop(stream, None)
        if known is not None and (digest := known[0].credential.revocable_login):
            self._of_logins[digest].discard(stream)
            if not self._of_logins[digest]:
                del self._of_logins[digest]
        self._reported.discard(stream)
        self.unchecked.pop(stream, None)

    def review(self, store: StoreView, most: int) -> bool:
        """End the streams whose clients are no longer authorized. Cheap if nothing has changed.

        After a change of rights, checks at most `most` streams, or fewer if their rights are costly
        to compile, and puts the rest into `unchecked`.
        Returns True if this call has deferred any checks.
        """
        access, expires = store.access, self.expires_unix_ms
        if access.revision == self._checked and not (expires and expires <= self._unix_ms()):
            if self._of_logins:
                self._review_logins(store)
            return False
        self._checked, self.expires_unix_ms = access.revision, 0
        if access.mode is not Mode.DRY_RUN:
            self._reported.clear()
        self.unchecked = {} if access.mode is Mode.OFF else dict.fromkeys(self._streams)
        enough = access.compiled_grants + GRANTS_AT_ONCE
        for stream in list(islice(self.unchecked, most)):
            self.check_now(stream, store)
            if access.compiled_grants >= enough:
                break
        return bool(self.unchecked)

    def check_now(self, stream: T, store: StoreView) -> None:
        """Check a stream's authorization now, if `review` has deferred that check."""
        if stream in self.unchecked:
            del self.unchecked[stream]
            if stream not in self._reported:
                self._check(stream, store)

    def _review_logins(self, store: StoreView) -> None:
        access = store.access
        present = (access.logins, access.logins.removals)
        if present == self._checked_logins or access.mode is Mode.OFF:
            return
        self._checked_logins = present
        for digest in [each for each in self._of_logins if access.login(each) is None]:
            for stream in self._of_logins.get(digest, set()) - self._reported:
                if stream in self._streams:  # ending one stream can end others
                    self._check(stream, store)

    def _check(self, stream: T, store: StoreView) -> None:
        (credential, report), requirement = self._streams[stream]
        denial = credential.denial(store, requirement, self._unix_ms)
        if denial is None:
            if expires := credential.ends_unix_ms(store.access):
                self.expires_unix_ms = min(self.expires_unix_ms or expires, expires)
            return
        if report is not None:
            report(denial)
        if store.access.mode is Mode.ON:
            self.discard(stream)
            self._end(stream, denial.refused)
        else:
            self._reported.add(stream)


def all_of(grants: Iterable[Grant]) -> Check:
    """Return an access check that passes only if the caller has all of the given permissions."""
    needed = tuple(grants)

    def check(_store: StoreView, rights: Rights) -> AccessDenial | None:
        return next((lacks(rights, each) for each in needed if not rights.allows(*each)), None)

    return check
