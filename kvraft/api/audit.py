"""The events of the audit log: access changes, refusals, logins and backups.

The node that has received a request records it, and `apply` records nothing. Each event therefore
appears on one node, and a node that replays its log repeats no line.
"""

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, Protocol, get_args

from kvraft.api.context import RequestContext
from kvraft.api.errors import CallError
from kvraft.api.refusals import Refusal
from kvraft.core.access_commands import (
    AccessCommand,
    AddToken,
    AddUser,
    ChangeRole,
    ChangeUser,
    DeleteRole,
    DeleteUser,
    Grant,
    RevokeToken,
    SetAccess,
    SetQuota,
    SetRole,
)
from kvraft.core.commands import Outcome, Reason
from kvraft.core.limits import GRANTS_PER_ROLE
from kvraft.core.results import AccessResult, Refused, Replayed
from kvraft.core.rights import UNRANGED, Rights, described
from kvraft.replica.outcomes import Answer, Denied, Done

Fields = Mapping[str, str | int | Sequence[str]]
Value = str | bytes | int | Sequence[str] | None
OK: Final = "OK"
AUDITED: Final = frozenset(get_args(AccessCommand))
"""The types of the commands that are recorded as changes."""
TEXT_CHARACTERS: Final = 256
"""A longer name, key or reason is cut short, and ends with three dots."""


class Event(StrEnum):
    CHANGE = "change"
    """A request to change users, roles, credentials, quotas or the access mode."""
    REFUSAL = "refusal"
    """A request without a valid credential or without a right that it needs."""
    LOGIN = "login"
    BACKUP = "backup"


class AuditSink(Protocol):
    """The destination of the audit log."""

    @property
    def dropped(self) -> int:
        """The number of lines that were lost since the node started."""

    def put(self, fields: Fields, *, is_frequent: bool) -> None:
        """Accept a line without waiting. Frequent lines are the first to be dropped."""


class Audit:
    """Records the events of one node. Without a sink, it records nothing."""

    def __init__(self, sink: AuditSink | None = None) -> None:
        self._sink = sink

    @property
    def dropped(self) -> int:
        return 0 if self._sink is None else self._sink.dropped

    def record(self, event: Event, outcome: str, /, **given: Value) -> None:
        """Record an event, without the fields that are None. Never pass a value or a secret."""
        self._put(event, outcome, given, is_frequent=event in (Event.REFUSAL, Event.LOGIN))

    def _put(
        self, event: Event, outcome: str, given: Mapping[str, Value], *, is_frequent: bool
    ) -> None:
        if self._sink is None:
            return
        fields: dict[str, str | int | Sequence[str]] = {"event": event.value, "outcome": outcome}
        for name, value in given.items():
            if isinstance(value, str | bytes):
                fields[name] = _text(value)
            elif isinstance(value, int):
                fields[name] = value
            elif value is not None:
                fields[name] = [_text(each) for each in value[:GRANTS_PER_ROLE]]
        self._sink.put(fields, is_frequent=is_frequent)

    def on_refusal(self, refusal: Refusal) -> None:
        missing = refusal.missing
        self.record(
            Event.REFUSAL,
            refusal.reason.value,
            user=refusal.user,
            address=refusal.address,
            method=refusal.method,
            verb=missing and missing.verb.name.lower(),
            key=None if missing is None or missing.verb in UNRANGED else missing.start,
            reason=refusal.message,
            dry_run=refusal.is_dry_run or None,
        )

    def recording(
        self, context: RequestContext, rights: Callable[[], Rights | None], command: Any, done: Done
    ) -> Done:
        """Return a callback that records the outcome of an `AccessCommand`, and calls `done`.

        `rights` returns the caller's present rights. A lagging node learns them only later, and the
        command itself can end them.
        """
        before = rights()

        def record(outcome: str, **more: Value) -> None:
            caller = before or rights()
            given: dict[str, Value] = {
                "user": "" if caller is None else caller.user,
                "address": context.caller,
                "method": context.method,
                "change": type(command).__name__,
            }
            # Anybody can send a change that fails, and must not fill a disk that way.
            is_frequent = outcome != OK and not (caller is not None and caller.is_admin)
            fields = given | _details(command) | more
            self._put(Event.CHANGE, outcome, fields, is_frequent=is_frequent)

        def on_outcome(outcome: Answer | Denied) -> None:
            if isinstance(outcome, Answer):
                stored = outcome.result if isinstance(outcome.result, Replayed) else None
                result = outcome.result if stored is None else stored.result
                fields: dict[str, Value] = {"replayed": None if stored is None else True}
                if isinstance(result, AccessResult) and result.token_id:
                    fields["token_id"] = result.token_id
                record(result.reason.value if isinstance(result, Refused) else OK, **fields)
            elif outcome.outcome is Outcome.UNKNOWN:
                record(Outcome.UNKNOWN.value)
            elif outcome.reason not in (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED):
                record(outcome.reason.value)  # the other two are recorded as refusals
            done(outcome)

        return on_outcome


def outcome_of(error: BaseException) -> str:
    """Return the outcome of a call that has failed, or whose client has gone away."""
    return error.reason.value if isinstance(error, CallError) else "CANCELLED"


def _details(command: AccessCommand) -> dict[str, Value]:  # noqa: PLR0911 - one for each command
    """Return what a command changes, without any digest or salt."""
    match command:
        case AddUser(name, roles, certificates, password):
            return _details(ChangeUser(name, None, roles, (), certificates, (), password))
        case ChangeUser():
            removed = "removed" if command.remove_password else None
            return {
                "name": command.name,
                "enabled": command.enabled,
                "add_roles": command.grant_roles or None,
                "remove_roles": command.revoke_roles or None,
                "add_certificates": command.add_certificates or None,
                "remove_certificates": command.remove_certificates or None,
                "password": "set" if command.password else removed,
            }
        case DeleteUser(name) | DeleteRole(name):
            return {"name": name}
        case AddToken(user, _, label, expires):
            return {"name": user, "label": label or None, "expires_unix_ms": expires or None}
        case RevokeToken(token_id):
            return {"token_id": token_id}
        case SetRole(name, grants):
            return {"name": name, "grants": _in_words(grants)}
        case ChangeRole(name, grant, revoke):
            added, gone = _in_words(grant) or None, _in_words(revoke) or None
            return {"name": name, "add_grants": added, "remove_grants": gone}
        case SetAccess(mode):
            return {"mode": mode.name.lower().replace("_", "-")}
        case SetQuota(prefix, max_keys, max_bytes):
            return {"key": prefix, "max_keys": max_keys, "max_bytes": max_bytes}


def _in_words(grants: Sequence[Grant]) -> list[str]:
    return [described(grant) for grant in grants]


def _text(given: str | bytes) -> str:
    start = given[:TEXT_CHARACTERS]
    text = start.decode(errors="backslashreplace") if isinstance(start, bytes) else start
    return text if len(given) <= TEXT_CHARACTERS else f"{text}..."
