"""Makes a node's wall clock jump, using libfaketime or a small library compiled on demand.

Each library is tested before use, because libfaketime 0.9.10 (Debian 12) makes Python threads hang
or spin. That version wrongly uses the faked wall clock for timed waits on the monotonic clock (see
libfaketime pull request 503).
"""

import atexit
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from functools import cache
from pathlib import Path

LIBRARIES = (
    "usr/lib/*/faketime/libfaketimeMT.so.1",  # Debian, Ubuntu
    "usr/lib64/faketime/libfaketimeMT.so.1",  # Fedora
    "usr/local/lib/faketime/libfaketimeMT.so.1",  # installed from source
    "usr/lib/faketime/libfaketimeMT.so.1",  # Arch, Alpine
)
CACHE_SECONDS = 1
"""Interval at which libfaketime rereads the clock offset. Its default of 10 s is longer than a
fault lasts.
"""
SOURCE = Path(__file__).with_suffix(".c")
COMPILE_SECONDS = 30.0
TRIAL_SECONDS = 5.0
"""Timeout for testing a clock-faking library. The test takes 0.1 s if the library works."""
TRIAL = """
import sys, threading, time
begun = time.monotonic()
time.sleep(0.01)
threading.Event().wait(0.01)
busy = threading.Thread(target=lambda: [sum(range(100)) for _ in range(5_000)])
busy.start()
for _ in range(20):
    time.sleep(0)
busy.join()
jumped = time.time() - float(sys.argv[1]) > 3_000
sys.exit(0 if jumped and time.monotonic() - begun < 3 else 1)
"""
"""A script that checks that timed waits and thread switches still work with a faked wall clock."""


def environment(preload: Path, clock: Path) -> Mapping[str, str]:
    """Return environment variables that shift a process's wall clock by the offset in a file.

    The monotonic clock is not affected.
    """
    return {
        "LD_PRELOAD": str(preload),
        "FAKETIME_TIMESTAMP_FILE": str(clock),
        "FAKETIME_CACHE_DURATION": str(CACHE_SECONDS),
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }


@cache
def library() -> Path | None:
    """Return the path of a working library for clock jumps, or None if there is none."""
    candidates = (each() for each in (libfaketime, compiled))
    return next((each for each in candidates if each is not None and sound(each)), None)


def libfaketime() -> Path | None:
    """Return the path of an installed libfaketime library, or None."""
    root = Path("/")
    return next((path for each in LIBRARIES for path in sorted(root.glob(each))), None)


def compiled() -> Path | None:
    """Compile `wall_clock.c` into a temporary library. Return None if that is not possible."""
    compiler = shutil.which("cc")
    if compiler is None:
        return None
    directory = Path(tempfile.mkdtemp(prefix="kvraft-clock-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    made = directory / "wall_clock.so"
    command = [compiler, "-shared", "-fPIC", "-O2", "-o", str(made), str(SOURCE), "-ldl"]
    done = subprocess.run(  # noqa: S603 - our own command
        command, capture_output=True, timeout=COMPILE_SECONDS, check=False
    )
    return made if done.returncode == 0 else None


def sound(candidate: Path) -> bool:
    """Whether the library shifts a Python process's wall clock without breaking its timed waits."""
    with tempfile.TemporaryDirectory() as directory:
        clock = Path(directory) / "clock"
        clock.write_text("+3600", encoding="ascii")
        try:
            trial = subprocess.run(  # noqa: S603 - our own command
                [sys.executable, "-P", "-c", TRIAL, str(clock.stat().st_mtime)],
                env={**os.environ, **environment(candidate, clock)},
                stderr=subprocess.DEVNULL,
                timeout=TRIAL_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return False
        return trial.returncode == 0


def lacking() -> str | None:
    """Name the missing prerequisite for clock jumps, or return None if they are possible."""
    if library() is not None:
        return None
    return "a working libfaketime (0.9.10 breaks Python's timed waits), or a C compiler"
