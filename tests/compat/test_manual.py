"""The manual's commands for etcdctl and for the import. Other tests run its other examples."""

import json
import re
import subprocess

import pytest
import yaml

from tests.compat import manual
from tests.compat.programs import environment
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.support.manual.guide import Page, Shell, addresses_of
from tests.support.processes.closable import wait_until_closable
from tests.support.processes.command_line import kvraft

PAGE, PATRONI_PAGE = Page("etcd.md"), Page("patroni.md")
(CONNECT,) = PAGE.take("Connecting")
(GATEWAY,) = Page("nodes.md").take("Listeners", ["toml"])
(WITH_TLS,) = PAGE.take("Connecting with TLS")
ROOT_USER, WITHOUT_ROOT = PAGE.take("1. Create the user root")
REFERENCE = Page("reference/etcd-compatibility.md")
USERS = PAGE.take("2. Create a user for each program") + REFERENCE.take("A user without a password")
ENABLE, LOG_IN = PAGE.take("3. Enable authentication and log in")
NEW_PASSWORD = re.sub(r"\$ patronictl .*\n", "", "".join(PATRONI_PAGE.take("Changing a password")))
"""test_patroni.py runs the whole procedure."""
(BACKUP,) = PAGE.take("Taking a backup")
(DISABLE,) = PAGE.take("Disabling authentication")
_API_SERVER, API_SERVER_USER = PAGE.take("Kubernetes")  # test_kubernetes.py starts the API server
(PATRONI,) = PATRONI_PAGE.take("Configuring Patroni", ["yaml"])
(DELETE_KEYS,) = PATRONI_PAGE.take("Restoring the store")
PATRONI_PAGE.take("Creating the user")  # in test_closing_a_cluster.py
PATRONI_PAGE.take("Moving from etcd")  # in test_moving.py
(HISTORY,) = Page("sizing.md").take("History size")
SECURITY, TLS = Page("security.md"), Page("tls.md")
TAKE_THE_LEAD = """
import json, sys
from patroni.dcs.etcd3 import Etcd3
from patroni.postgresql.mpp import get_mpp

settings = {"namespace": "/service/", "scope": "shop", "name": "one", "loop_wait": 1}
store = Etcd3({**settings, "ttl": 300, "retry_timeout": 60, **json.load(sys.stdin)}, get_mpp({}))
store.get_cluster()
assert store.attempt_to_acquire_leader()
"""


def test_every_block_of_the_pages_on_etcd_and_patroni_has_a_test():
    assert PAGE.untested() + REFERENCE.untested() + PATRONI_PAGE.untested() == []


@pytest.fixture
def node(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        yield cluster[0]


def test_the_guide_secures_a_store_for_patroni_and_restores_its_backup(node, etcdctl, tmp_path):
    places = addresses_of([node.endpoint] * 3) | {"10.0.0.1:4381": node.http}
    places |= dict.fromkeys(("/etc/kvraft", "/etc/patroni"), tmp_path)
    shell = Shell(tmp_path, places, [etcdctl.parent])
    _, client_tls = TLS.take("Enabling TLS", ["toml"])
    *_, trust = TLS.take("Enabling TLS")
    *_, certificate = SECURITY.take("3. Give each user a credential")

    def start(settings, *options):
        if node.is_running:
            node.stop()
        (file := tmp_path / "kvraft.toml").write_text(shell.here(settings))
        node.serve("--single", "--rejoin=false", "--config", str(file), *options)
        shell.run("kvraft list --keys-only")

    shell.variables["KVRAFT_ENDPOINTS"] = node.endpoint
    start("")
    wait_until_closable(node.endpoint)
    shell.run(CONNECT)
    shell.issue_certificates()
    shell.run(trust)
    start(GATEWAY + client_tls)
    shell.run(WITH_TLS, ROOT_USER, *USERS, ENABLE, LOG_IN)
    shell.run(*SECURITY.take("1. Create an administrator"), "unset KVRAFT_USER")
    shell.run(WITHOUT_ROOT, NEW_PASSWORD, LOG_IN, HISTORY)

    settings = yaml.safe_load(shell.here(PATRONI))["etcd3"]
    settings["password"] = (tmp_path / "patroni.password").read_text().strip()
    patroni = [tools.patroni() / "python", "-c", TAKE_THE_LEAD]
    subprocess.run(patroni, input=json.dumps(settings), env=environment(), text=True, check=True)
    shell.run(certificate.partition("\n")[2].replace("reports", "kube-apiserver"))
    as_api_server = "ETCDCTL_USER= ETCDCTL_PASSWORD= etcdctl"
    as_api_server += " --cert kube-apiserver.pem --key kube-apiserver.key"

    def assert_api_server_has_its_rights(revision):
        shell.run(f"{as_api_server} put /registry/a b", f"{as_api_server} put compact_rev_key 1")
        shell.run(f"{as_api_server} compaction {revision}")
        assert "permission denied" in shell.execute(f"{as_api_server} get greeting")[1]

    assert_api_server_has_its_rights(2)
    shell.run("etcdctl user delete kube-apiserver", "etcdctl role delete registry")
    shell.run("rm kube-apiserver.*", API_SERVER_USER)
    assert_api_server_has_its_rights(3)

    shell.run(BACKUP)
    node.data = tmp_path / "restored"
    start(GATEWAY + client_tls, "--restore", str(tmp_path / "backup.kvraft"))
    assert "one" in shell.run("etcdctl get /service/shop/leader")[0]
    shell.run(DELETE_KEYS)
    assert shell.run("etcdctl get --prefix /service/shop/") == [""]
    shell.run(DISABLE)


def test_a_key_imported_from_etcd_is_read_with_etcdctl(start_cluster, etcdctl):
    source, target = start_cluster("etcd"), start_cluster("kvraft", 1)

    def control(*words):
        return subprocess.check_output([etcdctl, *words], env=environment(), text=True)

    control("--endpoints", source[0].endpoint, "put", "seat/14C", "alice")
    _kvraft, *importing = manual.example("docs/shell.md", "sh", source).split()
    done = kvraft(*importing, KVRAFT_ENDPOINTS=target[0].endpoint)

    assert done.exit_code == 0, done.output
    assert control("--endpoints", target[0].endpoint, "get", "seat/14C") == "seat/14C\nalice\n"
