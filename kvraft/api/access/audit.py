"""The events of the audit log: administration, range deletes, refusals, logins and backups.

The node that has received a request records it, and `apply` records nothing. Each event therefore
appears on one node, and a node that replays its log repeats no line.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import StrEnum
from typing import Final, Protocol

from kvraft.api.access.range_deletes import executed, requested
from kvraft.api.access.refusals import DeniedRequest
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.core.checks.rights import UNRANGED, Rights, described
from kvraft.core.format.access_commands import (
    AddEtcdUser,
    AddToken,
    AddUser,
    ChangeRole,
    ChangeUser,
    CreateToken,
    DeleteRole,
    DeleteUser,
    Grant,
    GrantEtcdRole,
    RevokeEtcdRole,
    RevokeToken,
    SetAccess,
    SetLeaseQuota,
    SetQuota,
    SetRole,
)
from kvraft.core.format.commands import (
    Command,
    DeleteRange,
    GuardPrefix,
    LeaseRevoke,
    Outcome,
    RaiseRevision,
    Reason,
    Release,
    Request,
    SetInvariant,
    SetLimits,
)
from kvraft.core.format.declarations import DECLARATIONS
from kvraft.core.format.etcd_commands import Compact
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.limits import GRANTS_PER_ROLE
from kvraft.core.format.results import (
    AccessResult,
    CasResult,
    Refused,
    Replayed,
    TokenResult,
    TxnResult,
    Unmet,
    has_succeeded,
)
from kvraft.replica.outcomes import Answer, Done, RequestFailure

Fields = Mapping[str, str | int | Sequence[str]]
Value = str | bytes | int | Sequence[str] | None
OK: Final = "OK"
Revocation = LeaseRevoke | Release
"""The commands that are recorded only if they end another user's lease or lock."""
Conditional = CasResult | TxnResult | Unmet
"""The results of a write that carries a `Release`, which depends on the write's success."""
AUDITED: Final = frozenset(kind for kind, each in DECLARATIONS.items() if each.audited)
"""The types of the commands that are recorded as changes."""
_NAMED_AS: Final[Mapping[type, type]] = {
    AddEtcdUser: AddUser,
    GrantEtcdRole: ChangeUser,
    RevokeEtcdRole: ChangeUser,
    CreateToken: AddToken,
}
"""Maps a command type to the type under whose name the audit log records it. A change thus has one
name, whichever command a cluster version uses for it.
"""
GetRights = Callable[[], Rights | None]
"""Returns the caller's current rights. They can change during a request: a lagging node may not
know them yet, and the audited change itself can revoke them.
"""
TEXT_CHARACTERS: Final = 256
"""A longer name, key or reason is cut short, and ends with three dots."""


class Event(StrEnum):
    CHANGE = "change"
    """A request that administers the cluster, deletes a range of keys, or ends another user's lease
    or lock.
    """
    REFUSAL = "refusal"
    """A request that lacks a valid credential or a required permission."""
    LOGIN = "login"
    BACKUP = "backup"
    ARCHIVE = "archive"
    """The first read of the log by an archiver on one connection."""


class AuditSink(Protocol):
    """The destination of the audit log."""

    @property
    def dropped(self) -> int:
        """The number of lines that were lost since the node started."""

    def put(self, fields: Fields, *, is_frequent: bool) -> None:
        """Queue an audit line without blocking. If lines must be dropped, those with `is_frequent`
        go first.
        """


class Audit:
    """Records the events of one node. Without a sink, it records nothing."""

    def __init__(self, sink: AuditSink | None = None) -> None:
        self._sink = sink

    @property
    def is_enabled(self) -> bool:
        return self._sink is not None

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
            if isinstance(value, (str, bytes)):
                fields[name] = _text(value)
            elif isinstance(value, int):
                fields[name] = value
            elif value is not None:
                fields[name] = [_text(each) for each in value[:GRANTS_PER_ROLE]]
        self._sink.put(fields, is_frequent=is_frequent)

    def on_refusal(self, refusal: DeniedRequest) -> None:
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

    def _recorder(
        self, context: RequestContext, rights: GetRights, change: str
    ) -> Callable[[str, Mapping[str, Value]], None]:
        """Return a function that records a change, given its outcome and its details."""
        before = rights()

        def record(outcome: str, details: Mapping[str, Value]) -> None:
            if outcome in (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED):
                return  # it is recorded as a refusal
            caller = before or rights()
            given: dict[str, Value] = {
                "user": "" if caller is None else caller.user,
                "address": context.caller,
                "method": context.method,
                "change": change,
            }
            # Anybody can send a change that fails or deletes nothing, and must not fill a disk so.
            is_idle = outcome != OK or details.get("count") == 0
            is_frequent = is_idle and not (caller is not None and caller.is_admin)
            self._put(Event.CHANGE, outcome, given | dict(details), is_frequent=is_frequent)

        return record

    @contextmanager
    def changing(
        self, context: RequestContext, rights: GetRights, change: str, **details: Value
    ) -> Iterator[dict[str, Value]]:
        """Audit a `with` block that changes the cluster, and record the block's outcome when it
        exits. The block can add details to the yielded dictionary.
        """
        record, outcome = self._recorder(context, rights, change), Outcome.UNKNOWN.value
        try:
            yield details
            outcome = OK
        except CallError as error:
            if error.outcome is not Outcome.UNKNOWN:
                outcome = error.reason.value
            raise
        finally:  # a change can take effect although its client has gone away
            record(outcome, details)

    def recording(
        self,
        context: RequestContext,
        rights: GetRights,
        command: Command,
        done: Done,
        **more: Value,
    ) -> Done:
        """Return a callback that records the outcome of a command, and calls `done`."""
        record = self._recorder(
            context, rights, _NAMED_AS.get(type(command), type(command)).__name__
        )
        details = _details(command) | more

        def on_outcome(outcome: Answer | RequestFailure) -> None:
            if isinstance(outcome, Answer):
                stored = outcome.result if isinstance(outcome.result, Replayed) else None
                result = outcome.result if stored is None else stored.result
                details["replayed"] = None if stored is None else True
                if isinstance(result, AccessResult) and result.token_id:
                    details["token_id"] = result.token_id
                if isinstance(result, TokenResult):
                    details["expires_unix_ms"] = result.expires_unix_ms or None
                if isinstance(result, Refused):
                    record(result.reason.value, details)
                elif not isinstance(result, Conditional) or has_succeeded(outcome.result):
                    record(OK, details)
            else:
                record(_outcome_of_failure(outcome), details)
            done(outcome)

        return on_outcome

    def recording_range_deletes(
        self, context: RequestContext, rights: GetRights, command: Command, done: Done
    ) -> Done:
        """Return a callback that records each range delete of a command, and calls `done`."""
        request = command if isinstance(command, Request) else None
        mutation = command if request is None else request.mutation
        releases = request is not None and request.release is not None
        record = self._recorder(context, rights, DeleteRange.__name__)

        def on_outcome(outcome: Answer | RequestFailure) -> None:
            deletes, more = requested(mutation), dict[str, Value]()
            if isinstance(outcome, Answer):
                applied = outcome.result if isinstance(outcome.result, Replayed) else outcome
                more["replayed"] = None if applied is outcome else True
                if isinstance(applied.result, Refused):
                    verdict = applied.result.reason.value
                else:
                    verdict, deletes = OK, executed(mutation, applied.result)
                    # A lock's release takes the revision after that of the write.
                    more["revision"] = applied.revision - (
                        releases and has_succeeded(outcome.result)
                    )
            else:
                verdict = _outcome_of_failure(outcome)
            for start, end, count in deletes:
                record(verdict, {"key": start, "end": end, "count": count, **more})
            done(outcome)

        return on_outcome


def _outcome_of_failure(failure: RequestFailure) -> str:
    return Outcome.UNKNOWN.value if failure.outcome is Outcome.UNKNOWN else failure.reason.value


def outcome_of(error: BaseException) -> str:
    """Return the outcome of a call that has failed, or whose client has gone away."""
    return error.reason.value if isinstance(error, CallError) else "CANCELLED"


def _details(command: Command) -> dict[str, Value]:  # noqa: C901, PLR0911, PLR0912 - one for each command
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
            return {"name": name, "grants": _describe_grants(grants)}
        case ChangeRole(name, grant, revoke):
            added, gone = _describe_grants(grant) or None, _describe_grants(revoke) or None
            return {"name": name, "add_grants": added, "remove_grants": gone}
        case SetAccess(mode):
            return {"mode": mode.name.lower().replace("_", "-")}
        case SetQuota(prefix, max_keys, max_bytes):
            return {"key": prefix, "max_keys": max_keys, "max_bytes": max_bytes}
        case AddEtcdUser(name, password):
            return {"name": name, "common_name": name, "password": "set" if password else None}
        case GrantEtcdRole(user, role):
            return {"name": user, "add_roles": (role,)}
        case RevokeEtcdRole(user, role):
            return {"name": user, "remove_roles": (role,)}
        case CreateToken(user, _, label, ttl_ms):
            return {"name": user, "label": label or None, "ttl_ms": ttl_ms or None}
        case SetLeaseQuota(user, max_leases):
            return {"name": user, "max_leases": max_leases}
        case SetLimits(limits):
            return {"limits": [f"{each.name}={each.value}" for each in limits]}
        case SetInvariant(key, is_prefix, minimum, maximum, immutable):
            rule = {"min": minimum, "max": maximum, "immutable": immutable or None}
            return {"key": key, "prefix": is_prefix, **rule, "removed": command.is_removal or None}
        case GuardPrefix(prefix, lock, per_key):
            removed_guard = command.is_removal or None
            return {
                "key": prefix,
                "lock": lock,
                "per_key": per_key or None,
                "removed": removed_guard,
            }
        case Compact(revision) | RaiseRevision(revision):
            return {"revision": revision}
        case ImportKeys(_, keys):
            return {"keys": len(keys)}
        case LeaseRevoke(lease_id):
            return {"lease_id": lease_id}
        case Release(fence=fence) if fence is not None:
            return {"lock": fence.lock, "fencing_token": fence.token}
    return {}


def _describe_grants(grants: Sequence[Grant]) -> list[str]:
    return [described(grant) for grant in grants]


def _text(given: str | bytes) -> str:
    start = given[:TEXT_CHARACTERS]
    text = start.decode(errors="backslashreplace") if isinstance(start, bytes) else start
    return text if len(given) <= TEXT_CHARACTERS else f"{text}..."
