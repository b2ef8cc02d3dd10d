"""Starts a command's program, and predicts whether this machine can start it."""

import errno
import os
import re
import shutil
import struct
import subprocess
from codecs import BOM_UTF8
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

SHELL = "/bin/sh"
_ENV = ("/usr/bin/env", "/bin/env")
_HEAD_BYTES = 4096
"""The start of a file, which has a script's first line or the name of a binary's loader."""
_LINE_BYTES = 127
"""The length of a `#!` line that every version of Linux reads completely."""
_NESTING_MAX = 4
"""Linux's limit on interpreters that are scripts themselves."""
_INTERPRETER = re.compile(rb"#![ \t]*([^ \t\n\0]+)[ \t]*([^\n\0]*)")
_BINARY = re.compile(rb"^[^\n]*[\x01-\x06\x0e-\x1a\x7f]|\0")
"""A control character in the first line, or a zero byte anywhere."""
_PT_INTERP = 3
"""The type of the ELF segment that names the dynamic loader."""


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
        if error.errno != errno.ENOEXEC or path is None or not _is_for_shell(_head(path)):
            raise
    return run(SHELL, "--", path, *command[1:])


def obstacle(program: str) -> OSError | None:
    """Return the error with which a program is certain to fail to start, if there is one."""
    if paths := _search(program):
        return _obstacle_of_all(paths, 0)
    number = errno.EACCES if os.path.exists(program) else errno.ENOENT  # noqa: PTH110 - any text
    return OSError(number, os.strerror(number))


def _search(program: str) -> list[str]:
    """Return the executable files that `execvp` tries for a name, until one of them starts."""
    folders = [""] if "/" in program else os.get_exec_path()
    paths = (os.path.join(folder, program) for folder in folders)  # noqa: PTH118 - keeps `./`
    return [path for path in paths if _is_executable(path)]


def _is_executable(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.X_OK)  # noqa: PTH113 - any text


def _obstacle_of_all(paths: Sequence[str], nesting: int) -> OSError | None:
    errors = [_obstacle_of(path, nesting) for path in paths] if nesting < _NESTING_MAX else [None]
    return errors[0] if all(errors) else None


def _obstacle_of(path: str, nesting: int) -> OSError | None:
    """Check the interpreter of an executable file."""
    if (head := _head(path)) is None:
        return None
    if line := _INTERPRETER.match(head):
        return _obstacle_of_script(line, nesting)
    if loader := _loader(head):
        return _unusable(loader, "that the program needs")
    if nesting == 0 and head.startswith(BOM_UTF8 + b"#!"):
        return OSError(errno.ENOEXEC, "a byte order mark precedes the script's #!: remove the mark")
    return _unusable(SHELL, "for a script without #!") if _is_for_shell(head) else None


def _obstacle_of_script(line: re.Match[bytes], nesting: int) -> OSError | None:
    role = "named in the script's first line"
    interpreter, argument = os.fsdecode(line[1]), os.fsdecode(line[2].rstrip(b" \t"))
    if error := _unusable(interpreter, role):
        return error
    if interpreter not in _ENV:
        return _obstacle_of_all([interpreter], nesting + 1)
    # Linux passes the rest of the line as one argument, even if it has spaces.
    is_name = argument and not argument.startswith("-") and "=" not in argument
    if not is_name or line.end() > _LINE_BYTES or "PATH" not in os.environ:
        return None
    if paths := _search(argument):
        return _obstacle_of_all(paths, nesting + 1)
    if "/" in argument:
        return _unusable(argument, role)
    return OSError(errno.ENOENT, f"the interpreter {argument!r} {role} is not in PATH")


def _unusable(interpreter: str, role: str) -> OSError | None:
    if _is_executable(interpreter):
        return None
    if os.path.exists(interpreter):  # noqa: PTH110 - any text
        return OSError(errno.EACCES, f"the interpreter {interpreter!r} {role} is not executable")
    return OSError(errno.ENOENT, f"the interpreter {interpreter!r} {role} does not exist")


def _head(path: str) -> bytes | None:
    """Return the start of a file, or None if it is unreadable. Linux may still execute it."""
    with suppress(OSError), Path(path).open("rb") as file:
        return file.read(_HEAD_BYTES)
    return None


def _is_for_shell(head: bytes | None) -> bool:
    """Return whether a file is text that names no interpreter."""
    return head is not None and not (
        _BINARY.search(head) or _INTERPRETER.match(head.removeprefix(BOM_UTF8))
    )


def _loader(head: bytes) -> str | None:
    """Return the dynamic loader of a 64-bit ELF program for this machine's architecture.

    An emulator may run the program of another architecture, and has its own loaders.
    """
    own = _head("/proc/self/exe") or b""
    if not head.startswith(b"\x7fELF\x02") or (head[:6], head[18:20]) != (own[:6], own[18:20]):
        return None
    with suppress(struct.error, OverflowError):  # the table is beyond the start of the file
        table, entry_bytes, entries = struct.unpack_from("=32xQ14xHH", head)
        for index in range(entries):
            kind, offset, size = struct.unpack_from("=I4xQ16xQ", head, table + index * entry_bytes)
            if kind == _PT_INTERP and offset + size <= len(head):
                return os.fsdecode(head[offset : offset + size].partition(b"\0")[0])
    return None
