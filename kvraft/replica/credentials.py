"""What a client has presented, what its request needs, and the check of one against the other."""

from collections.abc import Callable, Iterable
from typing import Final, Generic, NamedTuple, TypeVar

from kvraft.core.access import Access
from kvraft.core.access_commands import RECOVERY, Caller, Grant, Mode, token_digest
from kvraft.core.commands import As, BareCommand, Command, Reason
from kvraft.core.field_checks import shown
from kvraft.core.machine import StateMachine
from kvraft.core.results import Refused
from kvraft.core.rights import INVALID_CREDENTIAL, NO_CREDENTIAL, Denial, Rights, lacks

Check = Callable[[StateMachine, Rights], Denial | None]
"""Returns why a valid caller may not see a state, or None if it may."""
Need = Grant | Check
"""What a read, a watch or an operator's call needs, in addition to a valid credential."""
UnixClock = Callable[[], int]
"""Returns the wall-clock time in milliseconds, or 0 if the node has no wall clock."""
T = TypeVar("T")

UNKNOWN_TOKEN: Final = Denial(
    Refused(
        Reason.UNAUTHENTICATED,
        "the token is not valid: it is mistyped, was revoked, or belongs to another cluster; check"
        " the token, or ask an administrator for a new one",
    )
)


def no_clock() -> int:
    return 0


class Credential(NamedTuple):
    """A client's token or certificate. It holds no secret, and is judged again for each request."""

    kind: str = "none"
    """One of "none", "token" and "certificate"."""
    proofs: tuple[bytes | str, ...] = ()
    """The digest of the token, or the names in the certificate in the order of precedence."""
    is_recovery: bool = False
    """Whether the token is this node's recovery token."""

    @classmethod
    def of_token(cls, token: bytes) -> "Credential":
        return cls("token", (token_digest(token),))

    @classmethod
    def of_certificate(cls, names: Iterable[str]) -> "Credential":
        """Return the credential of a verified client certificate."""
        return cls("certificate", tuple(names))

    def caller(self, access: Access) -> Caller | None:
        """Return the user that has this credential. The user may be disabled."""
        if self.is_recovery:
            return RECOVERY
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
        caller = self.caller(access)
        rights = None if caller is None else access.rights(caller)
        if rights is None or (rights.expires_unix_ms and rights.expires_unix_ms <= unix_ms()):
            return None
        return rights

    def denial(self, machine: StateMachine, need: Need, unix_ms: UnixClock) -> Denial | None:
        """Return why the mode ON refuses a request with this credential, or None."""
        rights = self.rights(machine.access, unix_ms)
        if rights is None:
            return self.rejection(machine.access)
        if isinstance(need, Grant):
            return None if rights.allows(*need) else lacks(rights, need)
        return need(machine, rights)

    def rejection(self, access: Access) -> Denial:
        """Return the denial for this credential, given that it is not valid."""
        if self.caller(access) is not None:
            return INVALID_CREDENTIAL
        if self.kind != "certificate":
            return UNKNOWN_TOKEN if self.proofs else NO_CREDENTIAL
        names = ", ".join(shown(str(name).encode()) for name in self.proofs[:4]) or "none"
        text = (
            f"the client certificate identifies no user (its names: {names}); ask an administrator"
            " to add one of its names to a user, or send a token"
        )
        return Denial(Refused(Reason.UNAUTHENTICATED, text))


ABSENT: Final = Credential()
"""The credential of a client that has sent neither a token nor a certificate."""


# -- Open streams


class Permit(NamedTuple):
    """The client of a watch or a waiting lock request."""

    credential: Credential = ABSENT
    report: Callable[[Denial], None] | None = None
    """Called when the stream is refused, or would be refused but for a dry run."""


ANONYMOUS_PERMIT: Final = Permit()


class Permits(Generic[T]):
    """Checks open streams again whenever rights change or a token expires."""

    def __init__(self, unix_ms: UnixClock, end: Callable[[T, Refused], None]) -> None:
        """`end` must close a stream that has lost its right."""
        self._unix_ms, self._end = unix_ms, end
        self._streams: dict[T, tuple[Permit, Need]] = {}
        self._reported: set[T] = set()
        """The streams that the present dry run has reported."""
        self._checked = -1
        """The access revision at which all streams were last checked."""
        self.expires_unix_ms = 0
        """The earliest expiry of a stream's token, or 0."""

    def add(self, stream: T, permit: Permit, need: Need, machine: StateMachine) -> None:
        """Track a stream that has passed its first check, which a dry run has reported already."""
        self._streams[stream] = (permit, need)
        if machine.access.mode is Mode.DRY_RUN:
            if permit.credential.denial(machine, need, self._unix_ms) is not None:
                self._reported.add(stream)
                return
        elif machine.access.mode is Mode.OFF:
            return
        self._check(stream, machine)

    def discard(self, stream: T) -> None:
        self._streams.pop(stream, None)
        self._reported.discard(stream)

    def review(self, machine: StateMachine) -> None:
        """End the streams that have lost their right. Costs nothing if nothing has changed."""
        access, expires = machine.access, self.expires_unix_ms
        if access.revision == self._checked and not (expires and expires <= self._unix_ms()):
            return
        self._checked, self.expires_unix_ms = access.revision, 0
        if access.mode is not Mode.DRY_RUN:
            self._reported.clear()
        if access.mode is not Mode.OFF:
            for stream in [each for each in self._streams if each not in self._reported]:
                self._check(stream, machine)

    def _check(self, stream: T, machine: StateMachine) -> None:
        (credential, report), need = self._streams[stream]
        denial = credential.denial(machine, need, self._unix_ms)
        if denial is None:
            rights = credential.rights(machine.access, no_clock)
            if rights is not None and (expires := rights.expires_unix_ms):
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
    """Return the need of a request that needs several grants."""
    needed = tuple(grants)

    def check(_machine: StateMachine, rights: Rights) -> Denial | None:
        return next((lacks(rights, each) for each in needed if not rights.allows(*each)), None)

    return check
