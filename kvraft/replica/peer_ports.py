"""Refuses to switch access control on while a peer port would bypass it.

Whoever may connect to a peer port can pose as a node, and can therefore read and change everything.
"""

from collections.abc import Iterable, Mapping

from kvraft.core.access_commands import Mode, SetAccess
from kvraft.core.commands import Outcome, Reason
from kvraft.replica.outcomes import Denied


def obstacles(members: Iterable[str], is_open: Mapping[str, bool]) -> list[Denied]:
    """Return why access control must not be switched on. `is_open` has the members' reports."""
    names, found = sorted(members), []
    if opened := [name for name in names if is_open.get(name)]:
        text = (
            f"the peer port of {', '.join(opened)} accepts connections from other hosts without a "
            "node's certificate, which would bypass access control"
        )
        advice = (
            "set --peer-tls-ca, --peer-tls-cert and --peer-tls-key on every node, with a CA that "
            "signs no client certificates, and remove --peer-tls-optional"
        )
        found.append(Denied(Reason.INVALID, Outcome.NOT_APPLIED, text, advice=advice))
    if silent := [name for name in names if name not in is_open]:
        text = f"{', '.join(silent)} has not reported whether its peer port bypasses access control"
        advice = "start or remove the member, and try again"
        found.append(Denied(Reason.MEMBER_SILENT, Outcome.NOT_APPLIED, text, advice=advice))
    return found


def switch_refusal(command: SetAccess, mode: Mode, found: list[Denied]) -> Denied | None:
    """Return the refusal of a change of the access mode, given the obstacles."""
    if command.mode is not Mode.ON or mode is Mode.ON or not found:
        return None
    first = found[0]
    text = f"cannot switch access control on: {first.message}"
    return Denied(first.reason, first.outcome, text, advice=first.advice)
