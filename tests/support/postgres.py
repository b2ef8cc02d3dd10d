"""A fixture: a PostgreSQL server of the test's own, reachable only through a Unix socket."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import psycopg
import pytest
from waiting import until


def programs():
    """Return the directory with the server's programs. Debian keeps it off the PATH."""
    on_path = shutil.which("initdb")
    found = [Path(on_path)] if on_path else sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not found:
        reason = "PostgreSQL is not installed: no initdb on the PATH or in /usr/lib/postgresql"
        (pytest.fail if os.environ.get("CI") else pytest.skip)(reason)
    return found[-1].resolve().parent


def unprivileged(folder):
    """Return the options of Popen for a user that owns the folder: PostgreSQL refuses root."""
    if os.geteuid() != 0:
        return {}
    user = pwd.getpwnam("nobody")
    os.chown(folder, user.pw_uid, user.pw_gid)
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


@pytest.fixture(scope="module")
def postgres():
    """The connection string of a new server."""
    directory = programs()
    # Not pytest's directory, which other users cannot enter and which is too long for a socket.
    with tempfile.TemporaryDirectory(prefix="kvraft-pg-") as folder:
        options = {"cwd": folder, **unprivileged(folder)}
        create = ["-D", "data", "-U", "test", "-A", "trust", "-E", "UTF8", "--no-locale", "-N"]
        subprocess.run([directory / "initdb", *create], check=True, **options)
        serve = ["-D", "data", "-k", folder, "-h", "", "-p", "5432", "-F"]  # -h "": no TCP listener
        address = f"host={folder} port=5432 user=test dbname=postgres"
        with subprocess.Popen([directory / "postgres", *serve], **options) as server:
            try:
                until(lambda: is_ready(server, address), 120.0)
                yield address
            finally:
                server.send_signal(signal.SIGINT)


def is_ready(server, address):
    assert server.poll() is None, "PostgreSQL has exited"
    try:
        psycopg.connect(address).close()
    except psycopg.OperationalError:
        return False
    return True
