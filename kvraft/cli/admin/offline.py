"""Options and helpers for commands that read the data directory of a stopped node."""

import shlex
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import click

from kvraft.cli.ui.arguments import path_of
from kvraft.cli.ui.exit_status import print_stderr
from kvraft.formats.printable import count_of_keys
lazy from kvraft.consensus.interface import ApplyError
lazy from kvraft.core.omissions import Omissions, UnknownItemError
lazy from kvraft.datadir import offline
lazy from kvraft.datadir.offline import StoredState
lazy from kvraft.storage.disk import OsDisk
lazy from kvraft.storage.errors import AdvisedError

data_dir_option = click.option(
    "--data-dir",
    type=path_of,
    metavar="DIR",
    help="Read a stopped node's data directory instead of contacting the cluster.",
)

data_dirs_option = click.option(
    "--data-dir",
    "data_dirs",
    type=path_of,
    multiple=True,
    metavar="DIR",
    help="Read a stopped node's data directory instead of contacting the cluster. Repeat the "
    "option to combine the data of several directories, even damaged ones.",
)
OUTDATED = (
    "a backup would lack acknowledged writes: back up a current member instead, or pass "
    "--allow-outdated if no newer copy exists"
)


def read_directories(
    data_dirs: Sequence[Path],
    before: int | None = None,
    *,
    only_whole: bool = False,
    allow_outdated: bool = False,
) -> StoredState:
    """Return the key-value state stored in the given data directories, or raise BadParameter.

    With `only_whole`, only the first directory is read, and any damage to it is an error. With
    `allow_outdated`, a directory that is known to lack newer writes causes only a warning.
    """
    paths = [str(each) for each in data_dirs]
    if len({each.resolve() for each in data_dirs}) < len(paths):
        raise click.BadParameter("a directory is given twice", param_hint="'--data-dir'")
    try:
        reasons = offline.outdated(OsDisk(), paths)
        if reasons and not allow_outdated:
            raise click.BadParameter("; ".join([*reasons, OUTDATED]), param_hint="'--data-dir'")
        for reason in reasons:
            print_stderr(f"warning: {reason}")
        if only_whole:
            return offline.stored_state(OsDisk(), paths[0], before)
        return offline.salvaged_state(OsDisk(), paths, before)
    except ApplyError as error:
        save = "kvraft snapshot save" + "".join(
            f" --data-dir {shlex.quote(each)}" for each in paths
        )
        problem = (
            f"{error}; try another version of kvraft, or back up the state before this entry: "
            f"{save} --before {error.index} FILE (if this message names a lease, a token or stored "
            "outcomes, add --without-lease ID, --without-token ID or --without-outcomes)"
        )
        raise click.BadParameter(problem, param_hint="'--data-dir'") from error
    except offline.CANNOT_READ as error:
        if isinstance(error, AdvisedError) and error.needs_rejoin:
            error.advice = offline.READ_ANOTHER
        raise click.BadParameter(str(error), param_hint="'--data-dir'") from error


def leave_out(
    stored: StoredState, leases: Sequence[int], tokens: Sequence[int], *, outcomes: bool
) -> StoredState:
    """Return the state without the items whose expiry crashes the nodes, or raise BadParameter."""
    keys, index = len(stored.machine.store.keys), stored.machine.store.index
    try:
        machine = stored.machine.without(Omissions(frozenset(leases), frozenset(tokens), outcomes))
    except UnknownItemError as error:
        raise click.BadParameter(
            f"no backup was saved, because {error} at index {index}; check the ID, "
            "or omit the option if a later entry created the item"
        ) from error
    if leases:
        lost = count_of_keys(keys - len(machine.store.keys))
        print_stderr(f"this backup lacks {lost} of the omitted leases")
    return replace(stored, machine=machine)
