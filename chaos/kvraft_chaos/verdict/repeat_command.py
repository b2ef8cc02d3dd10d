"""The command that repeats a run.

The plan determines a run on a temporary cluster. A run on an external cluster also depends on its
connection options and `--on` commands. Those commands may contain secrets, so they are saved only
in a script that other users cannot read, and never in the verdict or the report.
"""

import shlex
from collections.abc import Sequence

from kvraft_chaos.history.run_directory import RunDirectory, RunError
from kvraft_chaos.nemesis.plan import Plan
from kvraft_chaos.run_options import DEFAULT_NODES

SCRIPT = '#!/bin/sh\nexec kvraft chaos run "$@" --plan "$(dirname "$0")/plan.json" '
"""The start of the shell script that repeats a run. The run's options are appended to it."""


def save_options(directory: RunDirectory, options: Sequence[str]) -> None:
    """Write a script that repeats a run on an external cluster.

    `options` are the command-line options that the fault plan does not record.
    """
    directory.repeat.touch(mode=0o700)
    text = f"{SCRIPT}{shlex.join(options)}\n"
    directory.repeat.write_bytes(text.encode(errors="surrogateescape"))


def repeat_command(plan: Plan, directory: RunDirectory, endpoints: str | None) -> str:
    """Return the full command line that repeats a run.

    `endpoints` are the addresses of an external cluster, or None if the run started its own.
    """
    options = _saved_options(directory)
    if not options and endpoints is not None:
        options = ["--endpoints", endpoints]
    elif not options and len(plan.nodes) != DEFAULT_NODES:
        options = ["--nodes", str(len(plan.nodes))]
    return shlex.join(["kvraft", "chaos", "run", "--plan", str(directory.plan), *options])


def public_command(directory: RunDirectory, command: str) -> str:
    """Return a command line that is equivalent to `command`, but is safe to share.

    The values of `--on` options may contain secrets. If the run has such options, the returned
    command calls the saved script instead of listing them.
    """
    is_secret = "--on" in _saved_options(directory)
    return shlex.join(["sh", str(directory.repeat)]) if is_secret else command


def _saved_options(directory: RunDirectory) -> list[str]:
    try:
        text = directory.repeat.read_bytes().decode(errors="surrogateescape")
    except FileNotFoundError, PermissionError:  # another user can still check the run
        return []
    try:
        if text.startswith(SCRIPT):
            return shlex.split(text.removeprefix(SCRIPT))
    except ValueError:
        pass
    raise RunError(f"cannot read the run's options, because {directory.repeat} was changed")
