"""Where PostgreSQL's programs are, and which user may run them."""

import os
import pwd
import shutil
from pathlib import Path

import pytest


def find():
    """Return the directory with the server's programs, or None. Debian keeps it off the PATH."""
    on_path = shutil.which("initdb")
    found = [Path(on_path)] if on_path else sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    return found[-1].resolve().parent if found else None


def programs():
    if (found := find()) is None:
        pytest.skip("PostgreSQL is not installed: no initdb on the PATH or in /usr/lib/postgresql")
    return found


def unprivileged(folder):
    """Return the options of Popen for a user that owns the folder: PostgreSQL refuses root."""
    if os.geteuid() != 0:
        return {}
    user = pwd.getpwnam("nobody")
    os.chown(folder, user.pw_uid, user.pw_gid)
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
