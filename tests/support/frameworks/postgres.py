"""A fixture: a PostgreSQL server of the test's own, reachable only through a Unix socket."""

import signal
import subprocess
import tempfile

import psycopg
import pytest

from tests.harness.waiting import until
from tests.support.frameworks.postgres_programs import programs, unprivileged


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
                until(lambda: is_ready(server, address))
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
