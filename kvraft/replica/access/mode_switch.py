"""Refuses changes of the access mode that would defeat access control.

Switching on is refused while a peer port is open, which means that it accepts other hosts without a
node's certificate. Anybody who may connect to that port can pose as a node, and can therefore read
and change everything. Switching off is refused while a member requires access control.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kvraft.core.format.access_commands import Mode, SetAccess
from kvraft.core.format.commands import As, Command, Outcome, Reason, Request
from kvraft.replica.outcomes import RequestFailure

_PEER_TLS_ADVICE: Final = (
    "set --peer-tls-ca, --peer-tls-cert and --peer-tls-key on every node, with a CA that signs no "
    "client certificates, and remove --peer-tls-optional"
)


def mode_set_by(command: Command) -> Mode | None:
    """Return the access control mode that a command sets, or None if it sets none."""
    bare = command.command if command.__class__ is As else command
    mutation = bare.mutation if bare.__class__ is Request else bare
    return mutation.mode if mutation.__class__ is SetAccess else None


def obstacles(members: Iterable[str], is_open: Mapping[str, bool]) -> list[RequestFailure]:
    """Return the reasons why access control must not be switched on.

    `is_open` maps each member that has reported to whether its peer port accepts other hosts
    without a certificate.
    """
    names, found = sorted(members), []
    if opened := [name for name in names if is_open.get(name)]:
        text = (
            f"the peer port of {', '.join(opened)} accepts connections from other hosts without a "
            "node's certificate, which would bypass access control"
        )
        found.append(
            RequestFailure(Reason.INVALID, Outcome.NOT_APPLIED, text, advice=_PEER_TLS_ADVICE)
        )
    if silent := [name for name in names if name not in is_open]:
        text = f"{', '.join(silent)} has not reported whether its peer port bypasses access control"
        advice = "start or remove the member, and try again"
        found.append(RequestFailure(Reason.MEMBER_SILENT, Outcome.NOT_APPLIED, text, advice=advice))
    return found


def closing_refusal(found: Sequence[RequestFailure]) -> RequestFailure | None:
    """Return the error for switching access control on, or None if `found` has no obstacles."""
    if not found:
        return None
    first = found[0]
    text = f"cannot switch access control on: {first.message}"
    return RequestFailure(first.reason, first.outcome, text, advice=first.advice)


def opening_refusal(requiring: Sequence[str]) -> RequestFailure | None:
    """Return the error for switching access control off or to dry-run mode, or None if allowed.

    `requiring` lists the members that run with `--require-access-control`.
    """
    if not requiring:
        return None
    text = (
        "cannot switch access control off or to a dry run, because --require-access-control is "
        f"set on {', '.join(requiring)}"
    )
    advice = "restart every node without that setting first"
    return RequestFailure(Reason.INVALID, Outcome.NOT_APPLIED, text, advice=advice)
