"""Runs `kvraft serve` on a disk that hangs while a file `hung` exists beside the data directory.

The node's output counts as a file on that disk.
"""

import os
import runpy
import sys
import time
from pathlib import Path

COMMAND = (sys.executable, "-P", __file__, "serve")
FLAG = "hung"


def _serve() -> None:
    data = Path(sys.argv[sys.argv.index("--data-dir") + 1])
    folder, flag = str(data.parent), str(data.with_name(FLAG))

    def wait(target: object) -> None:
        while os.access(flag, os.F_OK):
            path = Path(f"/dev/fd/{target}").readlink() if isinstance(target, int) else target
            if not str(path).startswith(folder):
                return
            time.sleep(0.02)

    def hanging(call):
        def wrapper(target, *arguments, **options):
            wait(target)
            return call(target, *arguments, **options)

        return wrapper

    writes = "write", "pwrite", "ftruncate", "fsync", "fdatasync"
    for name in (*writes, "stat", "statvfs", "listdir", "rename", "unlink"):
        setattr(os, name, hanging(getattr(os, name)))
    sys.addaudithook(lambda event, arguments: event == "open" and wait(arguments[0]))
    runpy.run_module("kvraft", run_name="__main__")


if __name__ == "__main__":
    _serve()
