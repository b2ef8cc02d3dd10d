"""Converts a command's result or error to an exit status, and prints errors as one line.

Exit status: 0 success, 1 error, 2 condition false, 3 outcome unknown.
"""

import os
import re
import shlex
import signal
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, cast

import click
from click.exceptions import Exit

from kvraft.cli.ui.suggestions import meaning
from kvraft.formats.printable import printable
from kvraft_client._arguments.misuse import MisleadingUse
lazy from kvraft.formats.pem import without_keys
lazy from kvraft.installation import extra_advice
lazy from kvraft_client import Client
lazy from kvraft_client._policy.request_ids import Identity, KeyIdentity

INTERRUPTED = 130
"""The exit status that shells use for a command interrupted by Ctrl-C."""
_TOKEN = re.compile(r"kvr_[\w-]{32,}")
"""Matches a token in an error message, which may quote a token given as an argument by mistake."""


def exit_status(run: Callable[[], Any]) -> int:
    """Run a command, print its error, and return the exit status.

    Python's default Ctrl-C handler replaces the one that was installed during startup.
    """
    if signal.getsignal(signal.SIGINT) not in (signal.SIG_IGN, signal.SIG_DFL, None):
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        result = run()
    except KeyboardInterrupt, click.Abort:
        return INTERRUPTED
    except BrokenPipeError:  # the reader closed the pipe, as with `| head`
        _print_no_more()
        return 1
    except ModuleNotFoundError as error:  # commands load the server's code on demand
        if not (package := (error.name or "").partition(".")[0]) or package.startswith("kvraft"):
            raise
        print_stderr(missing_extra(package, "server,cli"))
        return 1
    except Exception as error:
        status = _status_of(error)
        if status is None:
            raise
        return status
    return result if isinstance(result, int) else 0


def print_stderr(text: str) -> None:
    """Print one line on stderr, such as a progress report or an error."""
    try:
        click.echo("kvraft: " + _TOKEN.sub("(a token)", printable(text)), err=True)
    except OSError:  # stderr is unusable, but the exit status still reports any error
        _print_no_more()


def failure(text: str, status: int = 1) -> Exit:
    """Print an error on stderr, and return the exception that exits with `status`."""
    print_stderr(text)
    return Exit(status)


def missing_extra(module: str, extras: str) -> str:
    """Return the error message for a module that one of the `extras` would install."""
    return f"error: this command needs {module}; {extra_advice(extras)}"


def note(text: str) -> None:
    """Warn about usage that is allowed but probably unintended."""
    _report(f"note: {text}", 0)


@contextmanager
def noting() -> Iterator[None]:
    """Print each distinct MisleadingUse warning from the client as a note."""
    printed: set[str] = set()

    def show(message: Any, category: type[Warning], *where: Any) -> None:
        if category is not MisleadingUse:
            before(message, category, *where)
        elif str(message) not in printed:
            printed.add(str(message))
            note(str(message))

    with warnings.catch_warnings():
        warnings.simplefilter("always", MisleadingUse)
        before, warnings.showwarning = warnings.showwarning, cast("Any", show)
        yield


@contextmanager
def printing_result(done: str) -> Iterator[None]:
    """Keep a write's exit status even if printing its result fails.

    `done` describes the write in a few words, such as "the write was applied".
    """
    try:
        yield
    except BrokenPipeError:  # the reader closed the pipe, but the mutation succeeded
        _print_no_more()
    except OSError as error:
        _print_no_more()
        _report(f"{done}, but printing the result failed: {error.strerror}", 0)
    except KeyboardInterrupt as error:
        raise failure(f"interrupted, but {done}", INTERRUPTED) from error


@contextmanager
def asking(kv: Client, question: str) -> Iterator[None]:
    """If Ctrl-C interrupts a write, tell the user which command shows whether it was applied."""
    try:
        yield
    except KeyboardInterrupt as error:
        if not kv.metrics().attempts:
            raise
        text = f"interrupted, outcome unknown: check the result with kvraft {question}"
        raise failure(text, INTERRUPTED) from error


def interrupted(error: KeyboardInterrupt) -> Exit:
    """Handle Ctrl-C. If a write was awaiting its response, report that its outcome is unknown."""
    if hasattr(error, "identity"):
        _report(f"interrupted, outcome unknown: {_advice(error)}", INTERRUPTED)
    return Exit(INTERRUPTED)


def _print_no_more() -> None:
    """Discard further output, because a failed flush would make Python exit with status 120."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            os.dup2(nowhere, stream.fileno())


def _status_of(error: Any) -> int | None:
    """Print an error and return its exit status, or return None for an unexpected error."""
    if isinstance(error, OSError | UnicodeEncodeError):  # file names can contain invalid UTF-8
        return _report(f"error: {error}", 1)
    if isinstance(error, click.ClickException):
        return _report(_usage(error), _usage_status(error))
    if not hasattr(error, "outcome"):
        return None
    if error.outcome == "UNKNOWN":
        return _report(f"outcome unknown: {error.why or error} ({_advice(error)})", 3)
    if hasattr(error, "position"):  # a syntax error, whose message has several lines
        lines = "\n".join(map(printable, str(error).split("\n")))
        click.echo(f"kvraft: error: {lines}", err=True)
        return 1
    return _report(f"error: {error}{getattr(error, 'credential_advice', '')}", 1)


def _advice(error: Any) -> str:
    """Return advice on how to find out whether a write with an unknown outcome was applied."""
    if error.identity is None or getattr(error, "reason", None) == "SESSION_EXPIRED":
        return "the change may or may not have been applied; read the data before you retry"
    # Include the connection options, so that the suggested command asks the same cluster.
    cluster = getattr(error, "cluster_options", "")
    return (
        "the change may or may not have been applied; to find out: "
        f"{_question(error.identity)}{cluster}"
    )


def _question(identity: Identity) -> str:
    if isinstance(identity, KeyIdentity):
        sent_at = "" if identity.sent_at is None else f" --sent-at {int(identity.sent_at)}"
        return f"kvraft outcome --idempotency-key {shell_word(identity.key)}{sent_at}"
    return f"kvraft outcome --session {identity.session_id} --sequence {identity.sequence}"


def shell_word(word: bytes) -> str:
    """Quote an argument for a shell. Escape it if it has unprintable characters."""
    text = word.decode(errors="replace")
    if text.encode() == word and text.isprintable() and "  " not in text:
        return shlex.quote(text)
    return "$'" + "".join(f"\\x{each:02x}" for each in word) + "'"


def _usage(error: click.ClickException) -> str:
    context, text = getattr(error, "ctx", None), without_keys(error.format_message())
    text = re.sub("a valid float( range)?", "a number without a unit", text)  # click's wording
    text = re.sub("a valid int(eger)?( range)?", "an integer without a unit", text)
    if context is None:
        return f"error: {text}"
    hint = f"see '{context.command_path} --help'"
    if isinstance(error, click.NoSuchOption):
        name = error.option_name
        if name[:2] != "--":  # not a long option; it may be a negative number
            hint = f"put -- before an argument that begins with -; {hint}"
        known = [word for each in context.command.params for word in each.opts]
        meant = meaning(name, known) or " or ".join(sorted(error.possibilities or ()))
        text = f"No such option: {name}" + (f": did you mean {meant}?" if meant else "")
    return f"error: {text} ({hint})"


def _usage_status(error: click.ClickException) -> int:
    """Return the exit status for a usage error, which is 1 unless the command overrides it."""
    context = getattr(error, "ctx", None)
    while context is not None:
        if hasattr(context.command, "error_status"):
            return int(context.command.error_status)
        context = context.parent
    return 1


def _report(text: str, status: int) -> int:
    print_stderr(" ".join(text.split()))
    return status
