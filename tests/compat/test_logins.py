"""etcd's Go client, etcdctl and Patroni on nodes whose logins have a short lifetime."""

import secrets
import subprocess

import pytest

from tests.compat.access import Access
from tests.compat.programs import LIMIT_S, environment, follower_of
from tests.harness import tools

LOGIN_TTL_S = 2
DURATION_S = 15
"""Longer than the TTL of the programs' leases, which therefore need their keepalives."""
PASSWORD = secrets.token_hex()
PATRONI = """
import sys, time
from patroni.dcs.etcd3 import Etcd3
from patroni.postgresql.mpp import get_mpp

endpoint, password, duration_s = sys.argv[1:]
settings = {"namespace": "/service/", "scope": "shop", "name": "one", "loop_wait": 1}
settings |= {"ttl": 10, "retry_timeout": 60, "hosts": endpoint}
store = Etcd3({**settings, "username": "app", "password": password}, get_mpp({}))
store.get_cluster()
assert store.attempt_to_acquire_leader()
tokens, end = set(), time.monotonic() + float(duration_s)
while time.monotonic() < end:
    store.get_cluster()
    assert store.touch_member({"at": time.monotonic()})
    assert store.update_leader(store.get_cluster(), None)
    tokens.add(store._client._token)
    store.watch(None, 0.2)
assert store.get_cluster().leader.name == "one"
print(len(tokens))
"""


@pytest.fixture(scope="module")
def cluster(new_cluster):
    with new_cluster("kvraft", options=["--login-ttl-s", str(LOGIN_TTL_S)]) as cluster:
        with cluster.client() as kv:
            kv.access.set_role("app", ["read,write app/", "read,write /service/"])
            kv.access.set_role("backup", "backup")
        users = [f"user add {name}:{PASSWORD}" for name in ("app", "backup")]
        roles = [f"user grant-role {name} {name}" for name in ("app", "backup")]
        Access([*users, *roles]).close(cluster)
        yield cluster


def run(*command):
    options = {"env": environment(), "timeout": LIMIT_S, "text": True}
    return subprocess.run(command, capture_output=True, check=False, **options)


@pytest.fixture
def follower(cluster):
    """The endpoint of a follower, which can answer a login before it has applied it."""
    return follower_of(cluster).endpoint


def test_the_go_client_logs_in_again_without_a_failed_call(follower):
    done = run(tools.etcd_client("logins"), follower, "app", PASSWORD, f"{DURATION_S}s")

    assert done.returncode == 0, done.stderr
    rounds, logins = map(int, done.stdout.split())
    assert rounds > logins > 4


def test_patroni_logs_in_again_and_keeps_its_leader_key(follower):
    python = tools.patroni() / "python"
    done = run(python, "-c", PATRONI, follower, PASSWORD, str(DURATION_S))

    assert done.returncode == 0, done.stderr
    assert int(done.stdout) > 2
    complaints = [each for each in done.stderr.splitlines() if "Invalid auth token" not in each]
    assert complaints == []


def test_etcdctl_takes_a_backup_with_the_backup_right_alone(cluster, etcdctl, tmp_path):
    def control(user, *words):
        options = [f"--endpoints={cluster[0].endpoint}", f"--user={user}:{PASSWORD}"]
        return run(etcdctl, *options, f"--dial-timeout={LIMIT_S}s", *words)

    assert control("backup", "snapshot", "save", tmp_path / "backup").returncode == 0
    assert "permission denied" in control("app", "snapshot", "save", tmp_path / "no").stderr
    for words in (["get", "app/k"], ["put", "app/k", "v"], ["user", "list"], ["defrag"]):
        assert "permission denied" in control("backup", *words).stderr
