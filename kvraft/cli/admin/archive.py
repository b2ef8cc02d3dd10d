"""`kvraft archive`: keep a continuous copy outside the cluster, and restore any time from it."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from functools import cache
from pathlib import Path
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.admin.snapshots import backup_target, transfer_s, write_backup
from kvraft.cli.ui.arguments import path_of
from kvraft.cli.ui.durations import at_least
from kvraft.cli.ui.exit_status import failure, print_stderr
from kvraft.cli.ui.moments import moment_option
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import print_json, spinner
from kvraft.formats.duration import milliseconds_in
from kvraft.formats.printable import count_of_keys, printable, time_text
from kvraft_client._text.moments import Moment, unix_ms_of
lazy from kvraft.archive import replay
lazy from kvraft.archive.archiver import Archiver, locked
lazy from kvraft.archive.check import check as check_timeline
lazy from kvraft.archive.timeline import only_timeline
lazy from kvraft.storage.disk import OsDisk
lazy from kvraft.storage.errors import StorageError

CUT_OFF = (
    "{path} ends with an incomplete batch, which is left out; a crash of the archiver or a copy of "
    "a growing file does that"
)

app = Commands(name="archive", help="Archive every write, and restore the store as of any time.")

archive_argument = click.argument(
    "directory",
    type=path_of,
    metavar="DIR",
    help="The archive. If it holds several clusters, give the subdirectory of one.",
)


@contextmanager
def archive_errors() -> Iterator[None]:
    """End the command with status 1 if the archive cannot be used."""
    try:
        yield
    except StorageError as error:
        raise failure(f"error: {error}") from error


def _retention_s(text: str) -> float:
    """Require a unit, because a number of days that is read as seconds would delete the archive."""
    if milliseconds_in(text) is None:
        raise click.BadParameter(f"{text!r} is not a time with a unit, such as 7d or 12h")
    return at_least(1)(text)


@app.client_command("run", "kvraft archive run /var/backups/kvraft --keep 30d", asks_each=True)
@click.argument(
    "directory",
    type=path_of,
    metavar="DIR",
    help="The archive, which is created if needed. Put it on a disk that no node uses.",
)
@click.option(
    "--keep",
    type=_retention_s,
    default="7d",
    metavar="AGE",
    help="How far back a restore must reach, such as 12h. Older files are deleted, except for "
    "the last state of each cluster.",
    show_default=True,
)
def run(settings: Settings, directory: Path, *, keep: float) -> None:
    """Copy every committed write to DIR, until Ctrl-C or SIGTERM. Needs the right `backup`.

    The archive also holds deleted and overwritten values, and is not encrypted. The command
    outlasts failures of the nodes and of its disk, and resumes where an earlier run has stopped.
    """
    os.umask(0o077)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with archive_errors(), locked(OsDisk(), str(directory)), suppress(KeyboardInterrupt):
        while True:
            with settings.client(discover=True) as kv:
                Archiver(
                    kv, OsDisk(), str(directory), keep, report=print_stderr, transfer_s=transfer_s
                ).run()
            print_stderr("warning: the endpoints now belong to another cluster")


@app.reporting_command(
    "restore", "kvraft archive restore /var/backups/kvraft backup.kvraft --at 2027-01-09T14:02Z"
)
@archive_argument
@click.argument("file", type=backup_target, metavar="FILE", help="The backup, or - for stdout.")
@moment_option("--at", "Restore the store as of this moment. Default: the end of the archive.")
def restore(directory: Path, file: Any, *, at: Moment | None, as_json: bool) -> None:
    """Write a backup from an archive, for `kvraft serve --restore` or `kvraft import`.

    The command needs no cluster, but as much memory as a node. It prints the time and revision of
    the backup. If the archive lacks the moment, the error names the nearest ones that it has.
    """
    if as_json and not isinstance(file, Path):
        raise click.BadParameter("the backup and the JSON cannot share stdout: give a file name")
    if isinstance(file, Path) and file.exists() and directory.resolve() in file.resolve().parents:
        raise click.BadParameter(
            f"the backup would replace {file}, which is inside the archive: give another file name"
        )
    with archive_errors(), spinner("replaying the archive ..."):
        warn = cache(lambda text: print_stderr(f"warning: {text}"))
        timeline = only_timeline(OsDisk(), str(directory), warn)
        if at is None:
            restored = replay.newest_state(timeline)
        elif isinstance(at, int):
            restored = replay.state_at_revision(timeline, at)
        else:
            restored = replay.state_at_time(timeline, unix_ms_of(at))
        info = write_backup(restored.machine, restored.unix_ms, file)
    if restored.cut_off:
        print_stderr(f"warning: {CUT_OFF.format(path=restored.cut_off)}")
    keys, time = len(restored.machine.store.keys), time_text(restored.unix_ms)
    if as_json:
        state = {"time": time, "unix_ms": restored.unix_ms, "revision": info.revision}
        size = {"index": info.index, "keys": keys, "bytes": info.size_bytes}
        print_json({"file": info.path, **state, **size})
    else:
        done = f"{info.path}: {count_of_keys(keys)}, revision {info.revision}, as of {time}"
        click.echo(printable(done), err=not isinstance(file, Path))


@app.reporting_command("check", "kvraft archive check /var/backups/kvraft")
@archive_argument
def check(directory: Path, *, as_json: bool) -> None:
    """Replay a whole archive, compare it with its bases, and print the periods that it restores.

    The check needs as much memory as a node. Exit status 1 if a file is damaged or missing, or if a
    replay differs from a base. Exit status 2 if the archive is intact, but has a gap.
    """
    damage: dict[str, None] = {}
    try:
        with archive_errors(), spinner("replaying the archive ..."):
            timeline = only_timeline(OsDisk(), str(directory), damage.setdefault)
            found = check_timeline(timeline)
    finally:
        for text in damage:
            print_stderr(f"error: {text}")
    if found.cut_off:
        print_stderr(f"warning: {CUT_OFF.format(path=found.cut_off)}")
    if as_json:
        periods = [asdict(each) for each in found.periods]
        problems = {"gaps": found.gaps, "damage": [*damage]}
        compared = {"compared_bases": found.compared_bases}
        print_json({"timeline": timeline.path, "periods": periods, **compared, **problems})
    else:
        verdict = "is damaged" if damage else "is intact"
        matches = f"bases that match a replay: {found.compared_bases}"
        click.echo(f"{printable(timeline.path)} {verdict}; {matches}")
        for each in found.periods:
            click.echo(
                f"restores {time_text(each.first_unix_ms)} to {time_text(each.last_unix_ms)}, "
                f"revisions {each.first_revision} to {each.last_revision}"
            )
        for gap in found.gaps:
            click.echo(gap)
    if damage or found.gaps:
        raise Exit(1 if damage else 2)
