"""Runs `kvraft serve` on a disk whose speed a file beside the data directory sets."""

import os
import runpy
import stat
import sys
import time
from math import inf
from pathlib import Path

COMMAND = (sys.executable, "-P", __file__, "serve")
_SPEED = "speed"


def set_speed(folder: Path, fsync_s: float = 0.0, bytes_per_s: float = inf) -> None:
    """Slow down the node whose data directory is in `folder`. The rate applies to each thread."""
    (draft := folder / f"{_SPEED}.new").write_text(f"{fsync_s} {bytes_per_s}")
    draft.rename(folder / _SPEED)


def _serve() -> None:
    speed = Path(sys.argv[sys.argv.index("--data-dir") + 1]).with_name(_SPEED)

    def slowed(call):
        def wrapper(descriptor, *data):
            if speed.exists() and (not data or stat.S_ISREG(os.fstat(descriptor).st_mode)):
                fsync_s, bytes_per_s = map(float, speed.read_text().split())
                time.sleep(len(data[0]) / bytes_per_s if data else fsync_s)
            return call(descriptor, *data)

        return wrapper

    for name in ("write", "pwrite", "fsync", "fdatasync"):
        setattr(os, name, slowed(getattr(os, name)))
    runpy.run_module("kvraft", run_name="__main__")


if __name__ == "__main__":
    _serve()
