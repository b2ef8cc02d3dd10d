"""etcd's Go clients 3.4 and 3.5.0, whose `:authority` is not a host name, work unchanged."""

import subprocess

import pytest
from compat import tools
from required_programs import require


@pytest.mark.parametrize("release", ["3.4", "3.5.0"])
def test_an_old_client_writes_watches_and_gets_the_status(start_cluster, tmp_path, release):
    require("go")
    tools.run("go", "-C", f"old_clients/{release}", "build", "-o", tmp_path / "program")
    (endpoint,) = start_cluster("kvraft", 1).endpoints

    done = subprocess.run(
        [tmp_path / "program", f"http://{endpoint}"],
        capture_output=True,
        text=True,
        env=tools.environment(),
        check=False,
    )

    assert (done.returncode, done.stdout) == (0, "299"), done.stderr
