"""Options and helpers for commands that read the data directory of a stopped node."""

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kvraft.cli.ui.arguments import path_of

if TYPE_CHECKING:
    from kvraft.datadir.offline import StoredState

DataDir = Annotated[
    Path | None,
    typer.Option(
        help="Read a stopped node's data directory instead of contacting the cluster.",
        metavar="DIR",
        parser=path_of,
    ),
]

DataDirs = Annotated[
    list[Path] | None,
    typer.Option(
        "--data-dir",
        help="Read a stopped node's data directory instead of contacting the cluster. Repeat the "
        "option to combine the data of several directories, even damaged ones.",
        metavar="DIR",
        parser=path_of,
    ),
]
ANOTHER = (
    "read another node's directory, or combine several directories in a backup: kvraft snapshot "
    "save --data-dir A --data-dir B FILE"
)


def read_directories(
    data_dirs: Sequence[Path], before: int | None = None, *, only_whole: bool = False
) -> "StoredState":
    """Return the key-value state stored in the given data directories, or raise BadParameter.

    With `only_whole`, only the first directory is read, and any damage to it is an error.
    """
    from kvraft.consensus.interface import ApplyError  # noqa: PLC0415 - server code
    from kvraft.datadir.offline import CANNOT_READ, salvaged_state, stored_state  # noqa: PLC0415
    from kvraft.storage.disk import OsDisk  # noqa: PLC0415
    from kvraft.storage.errors import AdvisedError  # noqa: PLC0415

    paths = [str(each) for each in data_dirs]
    if len({each.resolve() for each in data_dirs}) < len(paths):
        raise typer.BadParameter("a directory is given twice", param_hint="'--data-dir'")
    try:
        if only_whole:
            return stored_state(OsDisk(), paths[0], before)
        return salvaged_state(OsDisk(), paths, before)
    except ApplyError as error:
        save = "kvraft snapshot save" + "".join(
            f" --data-dir {shlex.quote(each)}" for each in paths
        )
        problem = (
            f"{error}; try another version of kvraft, or back up the state before this entry: "
            f"{save} --before {error.index} FILE"
        )
        raise typer.BadParameter(problem, param_hint="'--data-dir'") from error
    except CANNOT_READ as error:
        if isinstance(error, AdvisedError) and error.needs_rejoin:
            error.advice = ANOTHER
        raise typer.BadParameter(str(error), param_hint="'--data-dir'") from error
