"""etcd's Go clients 3.4 and 3.5.0, whose `:authority` is not a host name, work unchanged."""

import pytest

from tests.compat.programs import environment
from tests.harness import tools
from tests.harness.commands import captured


@pytest.mark.parametrize("release", tools.OLD_ETCD_CLIENTS)
def test_an_old_client_writes_watches_and_gets_the_status(start_cluster, release):
    program, endpoint = tools.old_etcd_client(release), start_cluster("kvraft", 1).endpoints

    done = captured([program, f"http://{endpoint}"], env=environment())

    assert (done.returncode, done.stdout) == (0, "299"), done.stderr
