"""`kvraft lock NAME -- COMMAND`: run a command while holding a lock."""

import logging
import os
from contextlib import AbstractContextManager
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.locks.child import forwarded_signals
from kvraft.cli.locks.supervision import (
    GRACE_S,
    LOST,
    SupervisedCommand,
    grace_period,
    require_supervision,
)
from kvraft.cli.ui.durations import TIME, at_least, period_s
from kvraft.cli.ui.exit_status import failure, note
from kvraft.cli.ui.help_pages import Page
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.reachability import NoEndpointReachable
from kvraft_client.errors import AccessDenied, AlreadyHeld, InvalidRequest, LockLost, NotApplied
lazy from kvraft_client import Client

NOT_ACQUIRED = 75
"""Exit status if the lock was not acquired (EX_TEMPFAIL in sysexits)."""
TTL_S = 10.0

command_argument = click.argument(
    "command", nargs=-1, required=True, metavar="COMMAND", help="The command to run, after --."
)
ttl_option = click.option(
    "--ttl",
    type=period_s,
    default=TTL_S,
    metavar=TIME,
    help="Lease TTL: the lock expires this long after this process dies.",
)
grace_option = click.option(
    "--grace",
    type=at_least(0),
    metavar=TIME,
    help="Time between SIGTERM and SIGKILL when the command must be stopped; at most half "
    f"the TTL. Default: {GRACE_S:g}s, or half the TTL if that is less.",
)


class LockPage(Page):
    """Warns if kvraft consumed options meant for the user's command because `--` was omitted."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        words = [*args]
        rest = super().parse_args(ctx, args)
        command = ctx.params.get("command")
        if command and "--" not in words:
            behind = words[words.index(command[0], words.index(ctx.params["name"]) + 1) :]
            if taken := [word for word in behind if word.startswith("-") and word != "-"]:
                note(
                    f"kvraft took {' '.join(taken)} as its own option; to pass options to COMMAND, "
                    "put -- before COMMAND"
                )
        return rest


app = Commands()


@app.client_command(
    "lock", "kvraft lock jobs/nightly --wait 30 -- ./report.sh --full", cls=LockPage
)
@click.argument("name", metavar="NAME", help="The lock's name.")
@command_argument
@ttl_option
@click.option(
    "--wait",
    type=at_least(0),
    metavar=TIME,
    help="Maximum time to wait for the lock; 0 does not wait. Default: no limit.",
)
@click.option(
    "--shared", is_flag=True, help="Take a shared lock, which other --shared holders may hold too."
)
@click.option(
    "--capacity",
    type=click.IntRange(min=1),
    metavar="N",
    help="Use a semaphore with up to N holders.",
)
@grace_option
def lock(
    settings: Settings,
    name: str,
    command: tuple[str, ...],
    *,
    ttl: float,
    wait: float | None,
    shared: bool,
    capacity: int | None,
    grace: float | None,
) -> None:
    """Run a command while holding a lock, and exit with the command's status.

    If the lock cannot be renewed, the command and its descendants receive SIGTERM, and SIGKILL
    after the grace period, so they exit before another holder can start. With the defaults, the
    command survives a 3 s outage. Exit status 75: the lock was not acquired, and the command did
    not run. 76: the lock was lost or not renewed while the command ran, whatever its own status.

    The lock is held until all of the command's processes have exited, except for daemons that were
    started with setsid. A signal that stops the command is passed on to all of them. While kvraft
    waits for them, a signal sends them SIGTERM, and SIGKILL after the grace period. If the command
    had exited with 0 before any signal, the exit status is then 128 plus the signal's number.

    The command receives the lock's name in KVRAFT_LOCK and the fencing token in KVRAFT_FENCE. If it
    writes with `--fence "$KVRAFT_LOCK=$KVRAFT_FENCE"`, the store rejects its writes once the lock
    is lost, even if this process was killed or paused.

    Needs Linux, with the /proc of kvraft's PID namespace or, from Linux 4.1, of an outer one.
    Otherwise, the command does not run, and the exit status is 126.
    """
    require_supervision()
    logging.getLogger("kvraft_client").addHandler(logging.NullHandler())  # avoid duplicate logs
    if settings.timeout is not None and wait is None:
        note("--timeout does not limit the wait for the lock; use --wait")
    grace_s = grace_period(grace, ttl)
    with _client(settings) as kv, forwarded_signals() as signals:
        held = kv.lock(
            name, ttl=ttl, wait=wait, shared=shared, capacity=capacity, raise_on_loss=True
        )
        try:
            if wait != 0 and not shared and capacity is None:
                _refuse_own(kv, name)
            held.acquire()
        except InvalidRequest, AccessDenied:
            raise
        except NotApplied as error:
            settings.explain(error)
            raise _not_acquired(error) from error
        try:
            with held:
                signals.is_waiting = False
                supervised = SupervisedCommand(settings, name, held, grace_s)
                status = supervised.status([*command], signals)
                if supervised.was_stopped:
                    raise Exit(status)
        except LockLost as error:  # before the command started, or too briefly before its end
            raise failure(str(error), LOST) from error
    raise Exit(status)


def _client(settings: Settings) -> AbstractContextManager[Client]:
    try:
        return settings.client()
    except NoEndpointReachable as error:
        raise _not_acquired(error) from error


def _not_acquired(error: Exception) -> Exit:
    return failure(f"lock not acquired: {' '.join(str(error).split())}", NOT_ACQUIRED)


def _refuse_own(kv: Client, name: str) -> None:
    """Raise AlreadyHeld if an enclosing `kvraft lock` holds this lock, to avoid a deadlock."""
    token = os.environ.get("KVRAFT_FENCE", "")
    if os.environ.get("KVRAFT_LOCK") != name or not token.isdecimal():
        return
    if kv.check_fence(name, int(token)):  # the parent process may have lost the lock by now
        raise AlreadyHeld(
            f"{name!r} is already held by the enclosing kvraft lock command, which started this "
            "process"
        )
