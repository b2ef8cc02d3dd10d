"""The commands with which a rollout decides whether to go on, on real nodes."""

import json
import os
import re
import shlex
import sys

import pytest
import trustme

from kvraft.cli.admin import operate
from kvraft_client import Client
from kvraft_client.testing import LocalCluster
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

SCRIPT = (ROOT / "deploy/rollout.sh").read_text()
(MISSING_VOTERS,) = re.findall(r"<<'END' \|\| true\n(.*?)^END$", SCRIPT, re.MULTILINE | re.DOTALL)


def test_the_checks_fail_while_a_member_is_down_or_outdated(cluster, monkeypatch):
    def run(words):  # the first node tells the addresses of the others
        return kvraft("--endpoints", cluster.nodes[0].endpoint, "--timeout", "5", *words.split())

    assert run("status --wait 60").exit_code == 0
    assert run("upgrade --check").exit_code == 0
    with monkeypatch.context() as patch:
        patch.setattr(operate, "version", lambda _: "10.0.0")
        outdated = run("upgrade --check -o json")
    assert outdated.exit_code == 1
    problems = json.loads(outdated.stdout)["problems"]
    assert [re.sub(r"runs \S+", "runs X", each) for each in problems] == [
        f"{node.name} runs X not 10.0.0" for node in cluster.nodes
    ]

    cluster.nodes[2].stop()
    waited, checked = run("status --wait 0"), run("upgrade --check")
    assert (waited.exit_code, checked.exit_code, run("upgrade").exit_code) == (1, 1, 0)
    assert "do not respond, or have no data: n3" in waited.stderr
    assert "n3 is unreachable" in checked.stderr
    assert "either hold or --check" in run("upgrade hold --check").stderr


def test_the_rollout_script_goes_on_while_only_some_nodes_have_client_tls(cluster, tmp_path):
    ca, (first, second, third) = trustme.CA(), cluster.nodes
    ca.cert_pem.write_to_path(trusted := tmp_path / "ca.pem")
    ca.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem := tmp_path / "pem")
    first.stop()
    tls = ("--client-tls-auth=none", f"--client-tls-cert={pem}", f"--client-tls-key={pem}")
    first.start(*tls)

    def missing(node, **variables):
        command = [sys.executable, "-c", MISSING_VOTERS, "n2", "n1", "n2", "n3"]
        pod = {**os.environ, "KVRAFT_ADVERTISE": node.endpoint, **variables}
        done = captured(command, env=pod)
        return done.stdout + done.stderr

    until(lambda: missing(first, KVRAFT_TLS_CA=str(trusted)) == missing(third) == "")
    third.stop()
    until(lambda: missing(second) == "n3")


NEEDS = {
    "status --wait 60": set(),
    "upgrade --check": set(),
    "member list": set(),
    "snapshot save {folder}/backup": {"backup"},
    "snapshot save --serializable {folder}/backup": {"backup"},
    "hash": {"operate"},
    "transfer": {"operate"},
    "upgrade go": {"operate"},
    "member add n9=127.0.0.1:9 --no-wait": {"operate"},
    "member remove n9": {"operate"},
    "limits set leases=30000": {"admin"},
    "token list": {"admin"},
    "access status": {"admin"},
    "put a 1": {"write a"},
    "get a": {"read a"},
    "list --prefix a/": {"read a/"},
    "cas a 2 --expect-value 1": {"read a", "write a"},
    "lock job -- true": {"lock job"},
}


@pytest.mark.tier("release")
def test_granting_the_rights_that_the_refusals_name_gives_the_least_that_works(tmp_path):
    with LocalCluster(tmp_path / "nodes") as cluster:
        token = cluster.enable_access()
        with Client(cluster.endpoints, token=token, timeout=LIMIT_S) as kv:
            kv.access.set_role("asked", [])
            kv.access.add_user("ann", roles="asked")
            own = kv.access.create_token("ann").secret

            def rights_named_for(command):
                named = set()
                while True:
                    kv.access.set_role("asked", sorted(named))
                    words = ["--endpoints", cluster.endpoints, *shlex.split(command)]
                    done = kvraft("--timeout", "60", *words, KVRAFT_TOKEN=own)
                    if done.exit_code == 0:
                        return named
                    found = re.search(r"lacks the right (\w+)(?: on \w* ?'(.*?)')?", done.stderr)
                    assert found, (command, done.stderr)
                    right = " ".join(filter(None, found.groups()))
                    assert right not in named, (command, done.stderr)
                    named.add(right)

            assert {it: rights_named_for(it.format(folder=tmp_path)) for it in NEEDS} == NEEDS
