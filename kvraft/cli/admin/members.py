"""`kvraft member list|add|remove|replace`."""

import shlex
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kvraft.cli.admin.moves import confirm_move
from kvraft.cli.ui.exit_status import INTERRUPTED, asking, failure, note, tell
from kvraft.cli.ui.help_pages import Group
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import print_done, print_json, print_table
from kvraft.cli.ui.suggestions import NO_MEMBER_COMMANDS
from kvraft.formats.printable import printable
from kvraft_client.errors import InvalidRequest, KvraftError, OutcomeUnknown, Unavailable
from kvraft_client.values import Member

if TYPE_CHECKING:
    from kvraft_client import Client

WAIT_S = 600.0
"""Default time to wait for learners to become voters, including startup and snapshot transfer."""
POLL_S = 0.2
CONFIRM_S = 2.0
"""Default time that `member list` waits for a quorum: enough for a few elections."""


def _seconds(given: float) -> float:
    if not given >= 0:  # unlike `given < 0`, this comparison also rejects NaN
        raise typer.BadParameter(f"expected 0 or more seconds, got {given:g}")
    return given


Members = Mapping[str, Member]
Wait = Annotated[
    float,
    typer.Option(
        help="Maximum time to wait for promotion to voter.", metavar="SECONDS", callback=_seconds
    ),
]


class _Group(Group):
    """The `member` command group, which explains why etcd's `promote` and `update` are absent."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] in NO_MEMBER_COMMANDS and not ctx.resilient_parsing:
            ctx.fail(f"No such command {args[0]!r}: {NO_MEMBER_COMMANDS[args[0]]}")
        return super().resolve_command(ctx, args)


app = Commands(name="member", cls=_Group, help="List, add, remove and replace cluster members.")


@app.client_command("list", "kvraft member list")
def list_members(settings: Settings) -> None:
    """List the voters and learners, even if the cluster has no quorum.

    `-o json` prints {"members": [...], "confirmed": true}; `confirmed` is false without a quorum.
    To see why a learner has not been promoted yet, include the leader in the endpoints.
    """
    with settings.client() as kv:
        try:
            found, is_confirmed = kv.members(timeout=settings.timeout or CONFIRM_S), True
        except Unavailable:
            found, is_confirmed = kv.members(consistency="serializable"), False
    columns = ("name", "role", "peer_address", "endpoint", "waits_for")
    rows = [
        (each.name, _role(each), each.peer_address, each.endpoint, each.waits_for) for each in found
    ]
    if settings.as_json:
        shown = [{c: cell or None for c, cell in zip(columns, row, strict=True)} for row in rows]
        print_json({"members": shown, "confirmed": is_confirmed})
    else:
        print_table(columns, ([printable(cell) for cell in row] for row in rows))
    if not is_confirmed:
        note("the cluster has no quorum, so this list comes from one node and may be out of date")


@app.client_command("add", "kvraft member add n4=10.0.0.4:4380 n5=10.0.0.5:4380")
def add_members(
    settings: Settings,
    members: Annotated[
        list[str],
        typer.Argument(help="Each new member's name and peer address.", metavar="NAME=HOST:PORT"),
    ],
    *,
    wait: Wait = WAIT_S,
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Exit once the learners are added.")
    ] = False,
) -> None:
    """Add members, and wait until they are voters.

    New members start as learners, which do not count towards a quorum. Start their nodes with
    `kvraft serve --join`; the leader promotes each learner once it has caught up. The exit status
    is 1 if --wait expires first. The members then stay learners, and you can run the command again.
    """
    new = _addresses(members)
    with settings.client() as kv:
        found = _add(settings, kv, new, _members(kv))
        if not no_wait:
            found = _await_voters(settings, kv, new, found, wait)
    _print_result(settings, _roles(found, [*new]), found)


@app.client_command("remove", "kvraft member remove n3")
def remove_member(
    settings: Settings,
    name: Annotated[str, typer.Argument(help="The voter or learner to remove.", metavar="NAME")],
    *,
    single: Annotated[
        bool, typer.Option("--single", help="Allow the removal even if only one voter remains.")
    ] = False,
) -> None:
    """Remove a member from the cluster. The removed node then exits.

    If the member is the leader, it transfers leadership first. The removal is refused if the
    remaining voters could not form a quorum.
    """
    with settings.client() as kv:
        found = _members(kv)
        if name not in found:
            raise InvalidRequest(_no_member(name, found))
        found = _remove(settings, kv, name, found, single=single)
    _print_result(settings, f"{name} was removed", found)


@app.client_command("replace", "kvraft member replace n3 n4=10.0.0.4:4380")
def replace_member(
    settings: Settings,
    old: Annotated[str, typer.Argument(help="The member to remove.", metavar="OLD")],
    new: Annotated[
        str,
        typer.Argument(help="The new member's name and peer address.", metavar="NEW=HOST:PORT"),
    ],
    *,
    wait: Wait = WAIT_S,
) -> None:
    """Add a member, wait until it is a voter, then remove the old member.

    OLD is removed first if it is a learner, or if NEW has the same name or address. If the command
    is interrupted, run it again.
    """
    wanted = _addresses([new])
    if len(wanted) > 1:
        raise typer.BadParameter(
            "only one member can be replaced at a time: give one NEW=HOST:PORT"
        )
    ((name, address),) = wanted.items()
    with settings.client() as kv:
        before = found = _members(kv)
        _check_replacement(found, old, name, address)
        goes = old in found and (old, found[old].peer_address) != (name, address)
        if goes and _goes_first(found[old], name, address):
            found, goes = _remove(settings, kv, old, found), False
            tell(
                f"{old} was removed; if interrupted, continue with: "
                f"{_add_command(settings, wanted)}"
            )
        found = _add(settings, kv, wanted, found, leaving=old)
        stays = f"; {old} is still a member" if goes else ""
        found = _await_voters(settings, kv, wanted, found, wait, also=stays)
        if goes and old in found:
            tell(f"{name} is a voter; removing {old}")
            found = _remove(settings, kv, old, found)
    gone = f"{old} was removed" if old in before else f"{old} is not a member"
    _print_result(settings, _roles(found, [name]) + ("" if old == name else f"; {gone}"), found)
    if old == name and name in _voters(before) and before[name].peer_address == address:
        note(
            f"nothing was changed, because {name} already has this address. If {name} has lost its "
            "disk, start it with kvraft serve --rejoin"
        )


# -- Validation


def _addresses(texts: list[str]) -> dict[str, str]:
    from kvraft.config import ConfigError, parse_peers  # noqa: PLC0415 - server code
    from kvraft.consensus.membership.names import NODE_NAME_RULE, is_node_name  # noqa: PLC0415
    from kvraft.consensus.transport.framing import EVERY_ADDRESS  # noqa: PLC0415

    try:
        found = parse_peers(texts, option="member")
    except ConfigError as error:
        raise typer.BadParameter(str(error)) from None
    for name, address in found.items():
        if not is_node_name(name):
            raise typer.BadParameter(f"invalid member name {name!r}: {NODE_NAME_RULE}")
        if address.host in EVERY_ADDRESS:
            raise typer.BadParameter(
                f"member {name}: {address} is a wildcard address; give a specific host"
            )
    return {name: str(address) for name, address in found.items()}


def _no_member(name: str, found: Members) -> str:
    return f"{name} is not a member; the members are {', '.join(found)}"


def _goes_first(old: Member, name: str, address: str) -> bool:
    """Return whether the old member must be removed before its replacement is added."""
    return old.is_learner or old.name == name or old.peer_address == address


def _check_replacement(found: Members, old: str, name: str, address: str) -> None:
    for each in found.values():
        if each.name != old and (each.name == name) != (each.peer_address == address):
            raise InvalidRequest(f"{each.name} is already a member, at {each.peer_address}")
        if each.endpoint == address:
            raise InvalidRequest(
                f"{address} is the client address of {each.name}: give the new node's peer address"
            )
    if old not in found:
        if old != name and name not in found:
            raise InvalidRequest(
                f"{_no_member(old, found)}. If {old} was already removed, use kvraft member add"
            )
        return
    voters = _voters(found)
    if voters == [old]:
        raise InvalidRequest(
            f"cannot replace {old}, the only voter: add two members (kvraft member add), then "
            f"remove {old}. If you want a single node again, then remove one of the new members "
            "with --single"
        )
    is_same = (old, found[old].peer_address) == (name, address)
    if (
        len(voters) == 2
        and old in voters
        and not is_same
        and _goes_first(found[old], name, address)
    ):
        raise InvalidRequest(
            f"cannot reuse the name or address of {old}: {old} would have to be removed first, "
            "which would leave a single voter. Give the new member another name and address, or "
            "add a third member first"
        )


# -- Steps of a change; each returns the resulting members


def _members(kv: "Client") -> Members:
    return {each.name: each for each in kv.members()}


def _add(
    settings: Settings, kv: "Client", new: Mapping[str, str], found: Members, leaving: str = ""
) -> Members:
    """Add learners, and print the `kvraft serve` command for each that has not connected yet."""
    with asking(kv, f"member list{settings.cluster_options}"):
        kv.add_members(new)
    # If the cluster had no peer addresses yet, adding members has just stored them.
    if not any(each.peer_address for each in found.values()):
        found = _members(kv)
    added = {name: Member(name, is_learner=True, peer_address=new[name]) for name in new}
    found = {**added, **found}
    for name in new:
        if found[name].is_learner and not found[name].disk_id:
            start = _serve_command(settings, found, name, leaving)
            tell(f"{name} was added; start it with an empty directory: {start}")
    return found


def _remove(
    settings: Settings, kv: "Client", name: str, found: Members, *, single: bool = False
) -> Members:
    """Remove a member, and compute the remaining members locally. The cluster is not asked again,
    because the removed node may have been this client's only endpoint.
    """
    with asking(kv, f"member list{settings.cluster_options}"):
        try:
            kv.remove_member(name, allow_single=single)
        except OutcomeUnknown as unknown:
            if not _confirm_removal(kv, name, single=single):
                unknown.why += f"; see kvraft member list{settings.cluster_options}"
                raise
    return {each: member for each, member in found.items() if each != name}


def _confirm_removal(kv: "Client", name: str, *, single: bool) -> bool:
    """Confirm a removal whose response was lost, for example because the removed node exited."""
    with suppress(KvraftError):
        kv.remove_member(name, allow_single=single)
        return True
    with suppress(KvraftError):
        return name not in _members(kv)
    return False


def _await_voters(
    settings: Settings,
    kv: "Client",
    new: Mapping[str, str],
    found: Members,
    wait_s: float,
    *,
    also: str = "",
) -> Members:
    """Wait until the new members are voters, and print the reason for any delay."""
    end, told, trouble = time.monotonic() + wait_s, dict[str, str](), ""
    try:
        while True:
            try:
                found, trouble = _members(kv), ""
            except Unavailable as error:
                trouble = f", according to the last response ({error})"
            _check_as_added(new, found, also)
            waiting = {name: found[name].waits_for for name in new if found[name].is_learner}
            if not waiting or _has_lone_learner(found):
                return found
            for name, reason in waiting.items():
                if reason and reason != told.get(name):
                    tell(f"{name} waits for {reason}")
                    told[name] = reason
            if time.monotonic() >= end:
                break
            time.sleep(POLL_S)
    except KeyboardInterrupt:
        state = _unfinished(settings, found, [*new], trouble + also)
        raise failure(f"interrupted: {state}", INTERRUPTED) from None
    state = _unfinished(settings, found, [*new], trouble + also)
    raise failure(f"error: timed out after {wait_s:g} s: {state}")


def _check_as_added(new: Mapping[str, str], found: Members, also: str) -> None:
    """Raise an error if a newly added member has been removed or has a different address."""
    for name, address in new.items():
        if name not in found:
            raise InvalidRequest(f"another client has removed {name} after it was added{also}")
        if found[name].peer_address != address:
            raise InvalidRequest(
                f"{name} was added at {address}, but a node with that name has joined from "
                f"{found[name].peer_address}{also}. If that is the wrong node, stop it, then run "
                f"kvraft member replace {shlex.join([name, f'{name}={address}'])}"
            )


# -- Output


def _role(member: Member) -> str:
    return "learner" if member.is_learner else "voter"


def _voters(found: Members) -> list[str]:
    return sorted(name for name, each in found.items() if not each.is_learner)


def _has_lone_learner(found: Members) -> bool:
    """Return whether the cluster has one voter and one learner. The leader does not promote that
    learner, because a cluster of two voters stops when either voter fails.
    """
    return len(found) == 2 and len(_voters(found)) == 1


def _roles(found: Members, names: Sequence[str]) -> str:
    return ", ".join(f"{name} is a {_role(found[name])}" for name in names)


def _unfinished(settings: Settings, found: Members, names: Sequence[str], also: str) -> str:
    learners = [name for name in names if found[name].is_learner] or names
    undo = "; ".join(
        f"kvraft member remove {shlex.quote(name)}{settings.cluster_options}" for name in learners
    )
    state = "is still a learner" if len(learners) == 1 else "are still learners"
    return (
        f"{' and '.join(learners)} {state}{also}. A learner is promoted automatically once it has "
        f"caught up; run this command again to continue. To undo the addition: {undo}"
    )


def _add_command(settings: Settings, new: Mapping[str, str]) -> str:
    words = shlex.join(f"{name}={address}" for name, address in new.items())
    return f"kvraft member add {words}{settings.cluster_options}"


def _serve_command(settings: Settings, found: Members, name: str, leaving: str) -> str:
    """Return the `kvraft serve --join` command that starts a new member."""
    voters = [found[each] for each in _voters(found)]
    best = min(voters, key=lambda each: (each.name == leaving, not each.endpoint))
    words = ["--name", name, "--data-dir", "DIR", "--listen", "HOST:PORT"]
    words += ["--peer-listen", found[name].peer_address, "--join", best.peer_address or "HOST:PORT"]
    if cluster := settings.access["cluster"]:
        words += ["--cluster", cluster]
    return f"kvraft serve {shlex.join(words)}"


def _print_result(settings: Settings, done: str, found: Members) -> None:
    voters = _voters(found)
    print_done(settings, done, {"voters": voters, "learners": sorted(found.keys() - voters)})
    count = len(found)
    if _has_lone_learner(found):
        note(
            "the learner will not be promoted yet, because a cluster of two voters stops when "
            "either voter fails: add a third member"
        )
    elif count % 2 == 0:
        note(
            f"the cluster {'has' if len(voters) == count else 'will have'} {count} voters, which "
            f"tolerate no more failures than {count - 1} voters: add or remove a member"
        )
    elif len(voters) % 2 == 0:
        note(
            f"the cluster has an even number of voters ({len(voters)}) until a learner is promoted"
        )


app.client_command("confirm-move", "kvraft member confirm-move n3")(confirm_move)
