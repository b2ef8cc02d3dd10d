"""Converts every end of a command to an exit status, and errors to one line on stderr.

0 success, 1 error, 2 condition false, 3 outcome unknown.
"""

import os
import re
import shlex
import signal
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, cast

import typer

from kvraft.cli.ui.suggestions import meaning
from kvraft.formats.printable import printable

if TYPE_CHECKING:
    from kvraft_client import Client
    from kvraft_client.policy.identity import Identity

INTERRUPTED = 130
"""The status that shells use for a command ended by Ctrl-C."""


def exit_status(run: Callable[[], Any]) -> int:
    """Run a command, print its error, and return the exit status."""
    if signal.getsignal(signal.SIGINT) not in (signal.SIG_IGN, signal.SIG_DFL, None):
        signal.signal(signal.SIGINT, signal.default_int_handler)  # see `kvraft.cli.main`
    try:
        result = run()
    except (KeyboardInterrupt, typer.Abort):
        return INTERRUPTED
    except BrokenPipeError:  # the reader of the output has seen enough, as with `| head`
        _print_no_more()
        return 1
    except Exception as error:
        status = _status_of(error)
        if status is None:
            raise
        return status
    return result if isinstance(result, int) else 0


def tell(text: str) -> None:
    """Print one line on stderr, such as a progress report or an error."""
    try:
        typer.echo("kvraft: " + printable(text), err=True)
    except OSError:  # the exit status still shows an error
        _print_no_more()


def failure(text: str, status: int = 1) -> typer.Exit:
    """Print an error on stderr, and return the exception that exits with `status`."""
    tell(text)
    return typer.Exit(status)


def note(text: str) -> None:
    """Print a remark about a command that hardly does what was meant, but is allowed."""
    _tell(f"note: {text}", 0)


@contextmanager
def noting() -> Iterator[None]:
    """Print the client's warnings about typed values as notes, each once."""
    from kvraft_client.arguments import MisleadingUse  # noqa: PLC0415 - not for every command

    told: set[str] = set()

    def show(message: Any, category: type[Warning], *where: Any) -> None:
        if category is not MisleadingUse:
            before(message, category, *where)
        elif str(message) not in told:
            told.add(str(message))
            note(str(message))

    with warnings.catch_warnings():
        warnings.simplefilter("always", MisleadingUse)
        before, warnings.showwarning = warnings.showwarning, cast("Any", show)
        yield


@contextmanager
def printing_result(done: str) -> Iterator[None]:
    """Print the result of a change. If that fails, the change and its exit status remain.

    `done` describes the change in a few words, such as "the write was applied".
    """
    try:
        yield
    except BrokenPipeError:  # nobody reads the output, and the change succeeded
        _print_no_more()
    except OSError as error:
        _print_no_more()
        _tell(f"{done}, but printing the result failed: {error.strerror}", 0)
    except KeyboardInterrupt as error:
        raise failure(f"interrupted, but {done}", INTERRUPTED) from error


@contextmanager
def asking(kv: "Client", question: str) -> Iterator[None]:
    """Make a change without its own identity; after Ctrl-C, name the command that shows its
    outcome.
    """
    try:
        yield
    except KeyboardInterrupt as error:
        if not kv.metrics().attempts:
            raise
        text = f"interrupted, outcome unknown: see kvraft {question}"
        raise failure(text, INTERRUPTED) from error


def interrupted(error: KeyboardInterrupt) -> typer.Exit:
    """Report a mutation that Ctrl-C interrupted before its response arrived, if there was one."""
    if hasattr(error, "identity"):
        _tell(f"interrupted, outcome unknown: {_ask(error)}", INTERRUPTED)
    return typer.Exit(INTERRUPTED)


def _print_no_more() -> None:
    """Discard further output; otherwise Python would fail at exit with status 120."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            os.dup2(nowhere, stream.fileno())


def _status_of(error: Any) -> int | None:
    """Print an error and return its exit status; None: it is a bug."""
    if isinstance(error, OSError | UnicodeEncodeError):  # the latter: a name that is not UTF-8
        return _tell(f"error: {error}", 1)
    if hasattr(error, "format_message"):  # click's errors, or typer's own copy of them
        return _tell(_usage(error), _usage_status(error))
    if not hasattr(error, "outcome"):
        return None
    if error.outcome == "UNKNOWN":
        return _tell(f"outcome unknown: {error.why or error} ({_next(error)})", 3)
    if hasattr(error, "position"):  # an error in a text; its caret is on a separate line
        told = "\n".join(map(printable, str(error).split("\n")))
        typer.echo(f"kvraft: error: {told}", err=True)
        return 1
    return _tell(f"error: {error}", 1)


def _next(error: Any) -> str:
    """Return advice for an unknown outcome."""
    if error.identity is None or error.reason == "SESSION_EXPIRED":  # the store no longer knows
        return "the change may or may not have been applied; read the data before you retry"
    return _ask(error)


def _ask(error: Any) -> str:
    # A different cluster would answer "never applied".
    cluster = "".join(getattr(error, "__notes__", ()))
    return (
        "the change may or may not have been applied; to find out: "
        f"{_question(error.identity)}{cluster}"
    )


def _question(identity: "Identity") -> str:
    """Return the command that asks for the outcome of an identity."""
    from kvraft_client.policy.identity import KeyIdentity  # noqa: PLC0415 - not for every command

    if isinstance(identity, KeyIdentity):
        return f"kvraft outcome --idempotency-key {_quoted(identity.key)}"
    return f"kvraft outcome --session {identity.session_id} --sequence {identity.sequence}"


def _quoted(key: bytes) -> str:
    """Quote a key for a shell, in a form that is safe in one line of text."""
    text = key.decode(errors="replace")
    if text.encode() == key and text.isprintable() and "  " not in text:
        return shlex.quote(text)
    return "$'" + "".join(f"\\x{each:02x}" for each in key) + "'"


def _usage(error: Any) -> str:
    from kvraft.formats.pem import without_keys  # noqa: PLC0415 - loads ssl

    context, text = getattr(error, "ctx", None), without_keys(error.format_message())
    text = re.sub("a valid float( range)?", "a number without a unit", text)  # typer's wording
    text = re.sub("a valid int(eger)?( range)?", "an integer without a unit", text)
    if context is None:
        return f"error: {text}"
    hint = f"see '{context.command_path} --help'"
    if type(error).__name__ == "NoSuchOption":
        name = error.option_name
        if name[:2] != "--":  # often a value, such as a negative number
            hint = f"put -- before an argument that begins with -; {hint}"
        known = [word for each in context.command.params for word in each.opts]
        if meant := meaning(name, known):
            return f"error: No such option: {name}: did you mean {meant}? ({hint})"
    return f"error: {text} ({hint})"


def _usage_status(error: Any) -> int:
    """Return 1, or the group's own status where 1 is a verdict."""
    context = getattr(error, "ctx", None)
    while context is not None:
        if hasattr(context.command, "error_status"):
            return int(context.command.error_status)
        context = context.parent
    return 1


def _tell(text: str, status: int) -> int:
    tell(" ".join(text.split()))
    return status
