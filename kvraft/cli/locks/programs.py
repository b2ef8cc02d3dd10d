"""Starts a command's program. The kernel decides whether the program can start."""

import errno
import os
import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

SHELL = "/bin/sh"
_HEAD_BYTES = 4096
_NOT_FOR_SHELL = re.compile(rb"^(\xef\xbb\xbf)?#![ \t]*\S|^[^\n]*[\x01-\x06\x0e-\x1a\x7f]|\0")
"""The name of an interpreter, a control character in the first line, or a zero byte anywhere."""
_ENV_LINE = re.compile(rb"#![ \t]*(?:/usr)?/bin/env[ \t]+([^-= \t\n][^=\n]{0,100}?)[ \t]*(?:\n|\Z)")
"""Linux passes the rest of the line to `env` as one argument, even if it has spaces."""


def start(
    command: Sequence[str], environment: Mapping[str, str], *, has_group: bool
) -> subprocess.Popen[bytes]:
    """Start a command, or raise OSError. The shell runs a text file that has no `#!` line."""

    def run(*words: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen(  # noqa: S603 - runs the user's command
            words,
            env=environment,
            process_group=0 if has_group else None,
            close_fds=False,  # the command may use inherited descriptors, as in `diff <(a) <(b)`
        )

    try:
        return run(*command)
    except OSError as error:
        path = shutil.which(command[0])
        if error.errno != errno.ENOEXEC or path is None:
            raise
        if (head := _head(path)) is None or _NOT_FOR_SHELL.search(head):
            raise
    return run(SHELL, "--", path, *command[1:])


def lookup_error(program: str) -> OSError | None:
    """Look up a program, and the interpreter behind its `#!/usr/bin/env`.

    The kernel starts `env` even if the interpreter is missing, and the exit status of `env` cannot
    be told from that of a script.
    """
    if (path := shutil.which(program)) is None:
        number = errno.EACCES if os.path.exists(program) else errno.ENOENT  # noqa: PTH110 - any text
        return OSError(number, os.strerror(number))
    line = _ENV_LINE.match(_head(path) or b"")
    if line and "PATH" in os.environ and shutil.which(name := os.fsdecode(line[1])) is None:
        why = f"the interpreter {name!r} named in the script's first line is not in PATH"
        return OSError(errno.ENOENT, why)
    return None


def explained(command: Sequence[str], error: OSError) -> str | None:
    """Return why the kernel has not started a command, with the usual cause of the error."""
    if error.errno == errno.ENOEXEC:
        return f"{error.strerror}; if it is a script, save it without a byte order mark"
    if error.errno == errno.ENOENT and shutil.which(command[0]) is None:
        if len(command) == 1 and " " in command[0]:
            return f"{error.strerror}; pass the command's arguments as separate words, or use sh -c"
    elif error.errno == errno.ENOENT and error.filename is not None:
        return (
            "the interpreter named in the script's first line does not exist, or the program's "
            "loader is missing; if it is a script, also check it for Windows line ends"
        )
    return error.strerror


def _head(path: str) -> bytes | None:
    """Return the start of a file, or None if it is unreadable. Linux may still execute it."""
    with suppress(OSError), Path(path).open("rb") as file:
        return file.read(_HEAD_BYTES)
    return None
