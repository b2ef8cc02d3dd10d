"""Removes from a result the data that the caller may not read, while access control is on."""

from dataclasses import replace

from kvraft.core.checks.rights import Rights
from kvraft.core.format.access_commands import Verb
from kvraft.core.format.commands import Reason
from kvraft.core.format.results import (
    CasResult,
    DeleteResult,
    GetResult,
    KeyValue,
    OperationResult,
    Page,
    PutResult,
    Refused,
    Replayed,
    Resolved,
    Result,
    TxnResult,
    Unmet,
    UpdateResult,
)

_WITHOUT_DETAILS = {
    Reason.FENCE_REQUIRED: "a key is under a guarded prefix, and the request lacks the fence",
    Reason.INVARIANT: "the write would violate an invariant",
    Reason.TOO_MANY_ENTRIES: "the request touches more keys than the limit allows",
    Reason.TOO_LARGE: "the request reads or changes more data than the limit allows",
}
"""Replacements for the messages that can name other keys, or show a stored value or its size."""
_HIDDEN = "the details are hidden, because the user may not read all that they could concern"
_UNREADABLE = Refused(
    Reason.PERMISSION_DENIED,
    "permission denied: the stored result has keys that the user may not read; ask an"
    " administrator for the right",
)


def of_blind_write(result: Result, rights: Rights) -> Result:
    """Conceal the result of an allowed command that wrote keys which the caller may not read.

    The entry of such a put has 0 as its `create_revision` and `version`.
    """
    match result:
        case Replayed():
            return replace(result, result=of_blind_write(result.result, rights))
        case Refused(reason) if reason in _WITHOUT_DETAILS:
            return Refused(reason, f"{_WITHOUT_DETAILS[reason]}; {_HIDDEN}")
        case PutResult() | TxnResult():
            return _blinded(result, rights, keeps_value=True)
    return result


def of_deadlock(refused: Refused, rights: Rights) -> Refused:
    """Remove the cycle from a deadlock error, because the cycle can name any lock and any owner."""
    if rights.allows(Verb.SEE) or rights.allows(Verb.LOCK):
        return refused
    return Refused(refused.reason, f"the lock request would close a cycle of waiters; {_HIDDEN}")


def of_outcome(resolved: Resolved, rights: Rights) -> Resolved | Refused:
    """Remove from a stored result the data that the caller may not read now.

    The caller's rights may have changed since the result was stored.
    """
    result = resolved.result
    if result is None or rights.allows(Verb.READ):
        return resolved
    if isinstance(result, Refused):
        summary = _WITHOUT_DETAILS.get(result.reason, "the request was rejected")
        return replace(resolved, result=Refused(result.reason, f"{summary}; {_HIDDEN}"))
    if not _is_visible(result, rights):
        return _UNREADABLE
    if isinstance(result, (PutResult, TxnResult)):
        return replace(resolved, result=_blinded(result, rights, keeps_value=False))
    return resolved


def _blinded(
    result: PutResult | TxnResult, rights: Rights, *, keeps_value: bool
) -> PutResult | TxnResult:
    if isinstance(result, TxnResult):
        results = [
            _blinded(each, rights, keeps_value=keeps_value)
            if isinstance(each, (PutResult, TxnResult))
            else each
            for each in result.results
        ]
        return TxnResult(result.unmet, tuple(results))
    if rights.allows_key(Verb.READ, result.entry.key):
        return result
    entry = result.entry._replace(create_revision=0, version=0)
    return PutResult(entry if keeps_value else entry._replace(value=b"", value_omitted=True))


def _is_visible(result: Result | OperationResult, rights: Rights) -> bool:
    entries: tuple[KeyValue | None, ...] = ()
    match result:
        case TxnResult(unmet, results):
            parts = results if unmet is None else (unmet, *results)
            return all(_is_visible(part, rights) for part in parts)
        case PutResult(entry, None) if rights.allows_key(Verb.WRITE, entry.key):
            pass
        case PutResult(first, second) | UpdateResult(first, second):
            entries = (first, second)
        case CasResult(_, only) | DeleteResult(_, only) | GetResult(only):
            entries = (only,)
        case Unmet(_, _, found) | Page(found):
            entries = found
    return all(entry is None or rights.allows_key(Verb.READ, entry.key) for entry in entries)
