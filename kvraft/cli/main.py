"""The entry point of the `kvraft` command. Imports only what a plain installation has."""

import codecs
import os
import signal
import sys
from io import TextIOWrapper
from types import FrameType


def main() -> None:
    """Run the command line, or say which package is missing."""
    _hold_closed_streams()
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, _exit_quietly)  # until there is something to interrupt
    if sys.argv[1:2] == ["serve"]:  # a node needs no typer
        from kvraft.cli.admin.serve import main as serve  # noqa: PLC0415

        sys.exit(serve(sys.argv[2:]))
    _escape_unencodable()
    # The default for gRPC's log level; otherwise gRPC prints a line for every failed handshake.
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    try:
        from kvraft.cli.app import app  # noqa: PLC0415 - typer is in an extra
    except ModuleNotFoundError as error:
        if error.name is None or error.name.partition(".")[0] == "kvraft":
            raise
        text = f"the command line needs {error.name}: pip install 'kvraft[cli]'"
        print(f"kvraft: error: {text}", file=sys.stderr)  # noqa: T201 - a command's output
        sys.exit(1)
    try:
        app()
    finally:
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            signal.signal(signal.SIGINT, _exit_quietly)  # all output is complete


def _exit_quietly(_number: int, _frame: FrameType | None) -> None:
    """End without an exception, because nothing has begun or everything is done."""
    os._exit(130)


def _hold_closed_streams() -> None:
    """Discard output to a closed stream (`>&-`).

    Otherwise the next file opened would get its file descriptor, and with it the output.
    """
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            os.open(os.devnull, os.O_RDWR)  # the lowest free descriptor, which is the closed one
            if number:
                setattr(sys, name, os.fdopen(number, "w", closefd=False))


def _escape_unencodable() -> None:
    """Escape characters that the terminal's encoding lacks, instead of failing."""

    def spelled(error: UnicodeError) -> tuple[str, int]:
        assert isinstance(error, UnicodeEncodeError)
        lacking = error.object[error.start : error.end].replace("─", "-")  # of tables
        return lacking.encode("ascii", "backslashreplace").decode(), error.end

    codecs.register_error("spelled", spelled)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(errors="spelled")


if __name__ == "__main__":
    main()
