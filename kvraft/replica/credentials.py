"""What a client has presented, what its request needs, and the check of one against the other."""

from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from itertools import islice
from typing import Final, Generic, NamedTuple, TypeVar

from kvraft.core.access import Access, CommonName, Proof
from kvraft.core.access_commands import RECOVERY, Caller, Grant, Mode, token_digest
from kvraft.core.commands import As, BareCommand, Command, Reason
from kvraft.core.field_checks import shown
from kvraft.core.logins import Logins
from kvraft.core.machine import StateMachine
from kvraft.core.results import Refused
from kvraft.core.rights import INVALID_CREDENTIAL, NO_CREDENTIAL, AccessDenial, Rights, lacks

Check = Callable[[StateMachine, Rights], AccessDenial | None]
"""Returns why a valid caller may not see a state, or None if it may."""
Requirement = Grant | Check
"""What a read, a watch or an operator's call needs, in addition to a valid credential."""
UnixClock = Callable[[], int]
"""Returns the wall-clock time in milliseconds, or 0 if the node has no wall clock."""
T = TypeVar("T")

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
    """The token of a login, as one call or stream uses it."""

    __slots__ = ("_admitted", "digest", "kind")

    def __init__(self, kind: LoginKind, digest: bytes) -> None:
        self.kind, self.digest = kind, digest
        self._admitted: Caller | None = None
        """The caller of a timed login that was found valid. The store forgets expired logins."""

    def caller(self, access: Access, unix_ms: UnixClock) -> Caller | None:
        """Return the user and the password behind a stored login, unless the login has ended."""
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

    def again(self) -> "LoginUse":
        """Return the same token for another call."""
        return LoginUse(self.kind, self.digest)

    def ends_unix_ms(self, access: Access) -> int:
        """Return the time at which a stream must end, or 0 for never."""
        login = access.login(self.digest) if self.kind is LoginKind.REVOCABLE else None
        return 0 if login is None else login.expires_unix_ms


class Credential(NamedTuple):
    """A client's token or certificate. It holds no secret, and is judged again for each request."""

    kind: str = "none"
    """One of "none", "token" and "certificate"."""
    proofs: tuple[Proof, ...] = ()
    """The digest of the token, or the names in the certificate in the order of precedence."""
    is_recovery: bool = False
    """Whether the token is this node's recovery token."""
    login: LoginUse | None = None
    """Set for the token of a stored login."""
    is_derived: bool = False
    """Whether the token is the one that is derived from a password."""

    @classmethod
    def of_token(cls, token: bytes) -> "Credential":
        digest = token_digest(token)
        kind = _LOGIN_KINDS.get(token[: token.rfind(b"_") + 1])
        if kind is None:
            return cls("token", (digest,))
        if kind is LoginKind.DERIVED:
            return cls("token", (digest,), is_derived=True)
        return cls("token", (digest,), login=LoginUse(kind, digest))

    @classmethod
    def of_certificate(cls, others: Iterable[str], common: Sequence[str] = ()) -> "Credential":
        """Return the credential of a verified client certificate.

        `others` are its URIs and DNS names, and `common` its common names. Of several common names,
        etcd uses the last, and a certificate name of any kind matches the first.
        """
        return cls("certificate", (*map(CommonName, common[-1:]), *others, *common[:1]))

    @property
    def revocable_login(self) -> bytes | None:
        """The digest of the token, if it belongs to a login that a logout can end."""
        login = self.login
        return login.digest if login is not None and login.kind is LoginKind.REVOCABLE else None

    def for_new_call(self, access: Access, unix_ms: UnixClock) -> "Credential":
        """Return this stored login for one call, which a timed login admits if it is valid now."""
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
        """Return a command in the name of this credential's user, if there is one."""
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
        self, machine: StateMachine, requirement: Requirement, unix_ms: UnixClock
    ) -> AccessDenial | None:
        """Return why the mode ON refuses a request with this credential, or None."""
        rights = self.rights(machine.access, unix_ms)
        if rights is None:
            return self.rejection(machine.access)
        if isinstance(requirement, Grant):
            return None if rights.allows(*requirement) else lacks(rights, requirement)
        return requirement(machine, rights)

    def rejection(self, access: Access) -> AccessDenial:
        """Return the denial for this credential, given that it is not valid."""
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
"""Replaces a derived token at a node whose logins have a lifetime. It identifies nobody."""


# -- Open streams


class Permit(NamedTuple):
    """The client of a watch or a waiting lock request."""

    credential: Credential = ABSENT
    report: Callable[[AccessDenial], None] | None = None
    """Called when the stream is refused, or would be refused but for a dry run."""


ANONYMOUS_PERMIT: Final = Permit()


class Permits(Generic[T]):
    """Checks open streams again whenever rights change, a token expires or a login ends."""

    def __init__(self, unix_ms: UnixClock, end: Callable[[T, Refused], None]) -> None:
        """`end` must close a stream that has lost its right."""
        self._unix_ms, self._end = unix_ms, end
        self._streams: dict[T, tuple[Permit, Requirement]] = {}
        self._reported: set[T] = set()
        """The streams that the present dry run has reported."""
        self._checked = -1
        """The access revision at which all streams were last checked."""
        self._of_logins: dict[bytes, set[T]] = {}
        """The streams of each revocable login. Any user can log out, so that checks only these."""
        self._checked_logins: tuple[Logins | None, int] = (None, 0)
        """The table of logins, and its number of removals, when these streams were last checked."""
        self.expires_unix_ms = 0
        """The earliest expiry of a checked stream's token, or 0."""
        self.unchecked: dict[T, None] = {}
        """The streams that a `review` has left for later. They must send nothing until then."""

    def add(
        self, stream: T, permit: Permit, requirement: Requirement, machine: StateMachine
    ) -> None:
        """Track a stream that has passed its first check, which a dry run has reported already."""
        self._streams[stream] = (permit, requirement)
        if digest := permit.credential.revocable_login:
            self._of_logins.setdefault(digest, set()).add(stream)
        if machine.access.mode is Mode.DRY_RUN:
            if permit.credential.denial(machine, requirement, self._unix_ms) is not None:
                self._reported.add(stream)
                return
        elif machine.access.mode is Mode.OFF:
            return
        self._check(stream, machine)

    def discard(self, stream: T) -> None:
        known = self._streams.pop(stream, None)
        if known is not None and (digest := known[0].credential.revocable_login):
            self._of_logins[digest].discard(stream)
            if not self._of_logins[digest]:
                del self._of_logins[digest]
        self._reported.discard(stream)
        self.unchecked.pop(stream, None)

    def review(self, machine: StateMachine, most: int | None = None) -> bool:
        """End the streams that have lost their right. Costs nothing if nothing has changed.

        Checks at most `most` streams. Returns True if it has made others `unchecked`.
        """
        access, expires = machine.access, self.expires_unix_ms
        if access.revision == self._checked and not (expires and expires <= self._unix_ms()):
            if self._of_logins:
                self._review_logins(machine)
            return False
        self._checked, self.expires_unix_ms = access.revision, 0
        if access.mode is not Mode.DRY_RUN:
            self._reported.clear()
        self.unchecked = {} if access.mode is Mode.OFF else dict.fromkeys(self._streams)
        for stream in list(islice(self.unchecked, most)):
            self.check_now(stream, machine)
        return bool(self.unchecked)

    def check_now(self, stream: T, machine: StateMachine) -> None:
        """Check a stream if it is `unchecked`."""
        if stream in self.unchecked:
            del self.unchecked[stream]
            if stream not in self._reported:
                self._check(stream, machine)

    def _review_logins(self, machine: StateMachine) -> None:
        access = machine.access
        present = (access.logins, access.logins.removals)
        if present == self._checked_logins or access.mode is Mode.OFF:
            return
        self._checked_logins = present
        for digest in [each for each in self._of_logins if access.login(each) is None]:
            for stream in self._of_logins.get(digest, set()) - self._reported:
                if stream in self._streams:  # ending one stream can end others
                    self._check(stream, machine)

    def _check(self, stream: T, machine: StateMachine) -> None:
        (credential, report), requirement = self._streams[stream]
        denial = credential.denial(machine, requirement, self._unix_ms)
        if denial is None:
            if expires := credential.ends_unix_ms(machine.access):
                self.expires_unix_ms = min(self.expires_unix_ms or expires, expires)
            return
        if report is not None:
            report(denial)
        if machine.access.mode is Mode.ON:
            self.discard(stream)
            self._end(stream, denial.refused)
        else:
            self._reported.add(stream)


def all_of(grants: Iterable[Grant]) -> Check:
    """Return the requirement of a request that needs several grants."""
    needed = tuple(grants)

    def check(_machine: StateMachine, rights: Rights) -> AccessDenial | None:
        return next((lacks(rights, each) for each in needed if not rights.allows(*each)), None)

    return check
