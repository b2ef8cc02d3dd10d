"""The oldest releases of Patroni that docs/patroni.md names recover from an ended lease."""

import json
import subprocess

from tests.compat.programs import LIMIT_S, environment
from tests.harness import tools

LOGIN = {"username": "root", "password": "a-long-password"}


def test_patroni_leads_with_a_new_lease_after_its_lease_has_ended(start_cluster, etcdctl):
    endpoint = start_cluster("kvraft", 1).endpoints
    without_logins, with_logins = tools.OLD_PATRONIS

    def run(*command):
        return subprocess.check_output(command, env=environment(), text=True, timeout=LIMIT_S)

    def lead_twice(release, **login):
        program = tools.TESTS / "compat/libraries/with_patroni.py"
        settings = json.dumps({"hosts": endpoint, **login})
        version, first, second = run(*tools.old_patroni(release), program, settings).split()
        assert version == release
        assert first != second

    lead_twice(without_logins)
    lead_twice(without_logins, **LOGIN)  # a password that the store does not require yet
    for command in ("user add {username}:{password}".format_map(LOGIN), "auth enable"):
        run(etcdctl, "--endpoints", endpoint, "--command-timeout=30s", *command.split())
    lead_twice(with_logins, **LOGIN)
