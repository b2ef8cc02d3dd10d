"""`kvraft undo`: reverse the changes of a period, and keep all other writes."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click
from click.exceptions import Exit

from kvraft.cli.admin.archive import archive_errors
from kvraft.cli.data.undo_report import print_result, result_json
from kvraft.cli.ui.arguments import bytes_of, fences_in, fences_option, path_of
from kvraft.cli.ui.exit_status import note, printing_result, shell_word
from kvraft.cli.ui.moments import moment_option
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import print_json, spinner
from kvraft.cli.ui.progress import progress
from kvraft_client._records.period import check_period, follows, too_short
from kvraft_client._text.moments import Moment, moment_text
from kvraft_client.errors import KvraftError
lazy from kvraft.cli.data.undo_archive import archived_history, timeline_of
lazy from kvraft_client import Client, Event, History, UndoResult

app = Commands()


@app.client_command("undo", "kvraft undo orders/ --since 20m --by deploy")
@click.argument("prefix", metavar="PREFIX", help='The prefix of the keys; "" selects all keys.')
@moment_option("--since", "Select the changes from this moment on.", required=True)
@moment_option("--until", "Select the changes up to this moment. Default: now.")
@click.option("--by", metavar="USER", help="Select only this user's changes.")
@click.option("--apply", is_flag=True, help="Write the keys. Needs --until or --by.")
@click.option(
    "--archive",
    type=path_of,
    metavar="DIR",
    help="Read the changes that the history has dropped from this archive.",
)
@fences_option
def undo(
    settings: Settings,
    prefix: str,
    *,
    since: Moment,
    until: Moment | None,
    by: str | None,
    apply: bool,
    archive: Path | None,
    fence: tuple[str, ...],
) -> None:
    """Reverse mistaken changes, and keep all other writes.

    Without --apply, the command only reports, and ends with the command that applies the report. A
    key that somebody has changed since stays as it is. Exit status 2 if any key stays. `-o json`
    lists every key.
    """
    if by == "":
        raise click.BadParameter("--by is empty: give a user name, or omit the option")
    if apply and until is None and by is None:
        raise click.BadParameter(
            "--apply needs --until or --by, because it would otherwise reverse every later write "
            "too: run the command without --apply, and check its report"
        )
    check_period(since, until)
    fences = fences_in(fence)
    with settings.client() as kv:
        with spinner("reading the history"):
            history = _changes(kv, prefix, since, archive)
        last = _last_revision(history, until)

        def is_selected(event: Event) -> bool:
            return event.revision <= last and by in (None, event.user)

        with _progress(apply=apply) as advance:
            result = kv.undo(
                history, where=is_selected, dry_run=not apply, fence=fences, progress=advance
            )
    if by is not None and not result.selected:
        _note_users([each for each in history.events if each.revision <= last], by)
    command = None if apply else _command(settings, prefix, result, by, fence, archive=archive)
    with printing_result("the undo has ended" if apply else "nothing was written"):
        if settings.as_json:
            print_json(result_json(result, command, applied=apply))
        else:
            print_result(result, command, applied=apply)
    if result.kept:
        raise Exit(2)


def _changes(kv: Client, prefix: str, since: Moment, archive: Path | None) -> History:
    """Return all changes of a prefix since a moment."""
    history = kv.history(prefix=prefix, since=moment_text(since))
    if archive is not None:
        with archive_errors():
            timeline = timeline_of(archive, history.cluster_id)
            return history if history.complete else archived_history(timeline, history, since)
    if not history.complete:
        raise too_short(
            history,
            f"nothing was written. If the mistake is newer, pass --since "
            f"rev:{history.oldest_revision}; otherwise, pass --archive, or import the keys from "
            "a backup with 'kvraft import'",
        )
    return history


def _last_revision(history: History, until: Moment | None) -> int:
    """Return the revision of the period's last change, or 0 if the period has none."""
    within = (each for each in history.events if until is None or not follows(each, until))
    return next((each.revision for each in within), 0)


@contextmanager
def _progress(*, apply: bool) -> Iterator[Callable[[int, int], None]]:
    """Yield the function that shows the progress. Advise a repetition after an interruption."""
    with ExitStack() as stack:
        advance, shown, label = None, 0, "undoing" if apply else "checking"

        def show(done: int, total: int) -> None:
            nonlocal advance, shown
            advance = advance or stack.enter_context(progress(label, total))
            for _ in range(shown, done):
                advance()
            shown = done

        try:
            yield show
        except KvraftError, KeyboardInterrupt:
            if apply and advance is not None:
                note("the undo is unfinished, and may have written keys: repeat it to finish it")
            raise


def _note_users(events: Sequence[Event], by: str) -> None:
    """Name the period's users, because the one that `--by` names has changed nothing."""
    if users := sorted({each.user for each in events if each.user is not None} - {by}):
        note(f"the period has no change by {by}, but it has changes by {', '.join(users)}")
    elif any(each.user is None and each.cause != "expired" for each in events):
        note("the period's changes have no user: select them with --since and --until alone")


def _command(
    settings: Settings,
    prefix: str,
    result: UndoResult,
    by: str | None,
    fences: Sequence[str],
    *,
    archive: Path | None,
) -> str | None:
    """Return the command that applies a report, or None if no change is selected."""
    if not result.selected:
        return None
    first, last = result.selected[-1].revision, result.selected[0].revision
    options = ["--since", f"rev:{first}", "--until", f"rev:{last}"]
    options += [] if by is None else ["--by", by]
    options += [word for each in fences for word in ("--fence", each)]
    options += [] if archive is None else ["--archive", str(archive)]
    words = " ".join(shell_word(bytes_of(each)) for each in options)
    keys = shell_word(bytes_of(prefix))
    if prefix.startswith("-"):
        return f"kvraft undo {words}{settings.cluster_options} --apply -- {keys}"
    return f"kvraft undo {keys} {words}{settings.cluster_options} --apply"
