"""Runs a program to its end, and captures its output as text."""

import subprocess
import sys


def captured(command, *, check=False, **options):
    """Like `subprocess.run`. A failure raises an exception only with `check`."""
    return subprocess.run(command, capture_output=True, text=True, check=check, **options)


def combined(command, **options):
    """Like `captured`, but `stdout` also contains the standard error, as on a terminal."""
    return subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, **options
    )


def run_python(*arguments, **options):
    """Like `captured`, for the interpreter that runs the tests."""
    return captured([sys.executable, *arguments], **options)
