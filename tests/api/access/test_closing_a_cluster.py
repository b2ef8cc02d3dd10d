"""Three real nodes: from open to closed under traffic, and the manual's security procedures."""

import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.readiness import wait_until_ready
from kvraft.config.table import PORT_STEP
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client, PermissionDenied, Unauthenticated
from kvraft_client.testing import LocalCluster
from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT
from tests.harness.waiting import LIMIT_S, until
from tests.support.manual.guide import Page, Shell, addresses_of
from tests.support.manual.systemd import ADDRESSES, Machines
from tests.support.namespaces import in_own_network
from tests.support.processes.closable import wait_until_closable
from tests.support.processes.command_line import kvraft
from tests.support.processes.dev_clusters import start

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PAGE, TLS, OPERATIONS = Page("security.md"), Page("tls.md"), Page("operations.md")
RULES = Page("reference/access-control.md")
(ENDPOINTS,) = PAGE.take("Access control")
INSTALL, RESTART, TRUST = TLS.take("Enabling TLS")
PEER_TLS, CLIENT_TLS = TLS.take("Enabling TLS", ["toml"])
(ADMINISTRATOR,) = PAGE.take("1. Create an administrator")
(USERS,) = PAGE.take("2. Create roles and users")
TOKEN, PASSWORD, CERTIFICATE = PAGE.take("3. Give each user a credential")
DRY_RUN = PAGE.take("4. Find missing rights in a dry run")
(ON,) = PAGE.take("5. Switch access control on")
(CHECK,) = PAGE.take("6. Check the result")
(CLEAN_UNIT,) = PAGE.take("7. Remove `insecure`")
INSECURE, REQUIRE = "insecure = true", "require_access_control = true"
(OPEN_SETTINGS,) = OPERATIONS.take("An open cluster", ["toml"])
_, BOOTSTRAP_OPEN = OPERATIONS.take("An open cluster")
_, INSECURE_UNIT, _, _ = Page("upgrading.md").take("Rolling upgrade")
(OFF,) = PAGE.take("Disabling access control")
(DISTRUST,) = TLS.take("Disabling TLS")
(INTEGRATIONS,) = PAGE.take("Grants for the Python integrations")
(BACKUPS,) = Page("backup.md").take("Scheduling backups")
(NODES,) = RULES.take("Compose and Kubernetes")
NEVER_OPEN = OPERATIONS.take("A closed cluster")
(NEVER_OPEN_SETTINGS,) = OPERATIONS.take("A closed cluster", ["toml"])
TO_RESTORED, CLOSE_RESTORED = Page("backup.md").take("Restoring the backup of an open cluster")
ROTATE = PAGE.take("Expiry and rotation")
(DISABLE,) = PAGE.take("Revocation")
(LEASES,) = RULES.take("Leases")
(QUOTAS,) = PAGE.take("Quotas")
RANDOM, INSTALL_TOKEN, RECOVER = PAGE.take("Recovery")
(RECOVERY_SETTING,) = PAGE.take("Recovery", ["toml"])
WITH_CERTIFICATE = re.search(r"add `(--cert .*?)`", PAGE.text)[1]
CA, WITHOUT_TLS = re.search(r"replace `(--ca .*?)` with `(.*?)`", PAGE.text).groups()
NAMES = "n1", "n2", "n3"


class Traffic:
    """Threads that repeat one kind of work each. Any failed call fails the test."""

    def __init__(self):
        self.rounds, self.stop, self.futures = {}, threading.Event(), []

    def repeat(self, pool, name, work):
        def run():
            while not self.stop.wait(0.02):
                work(self.rounds[name])
                self.rounds[name] += 1

        self.rounds[name] = 0
        self.futures.append(pool.submit(run))

    def goes_on(self):
        """Wait until every thread has begun and finished more rounds."""
        wanted = {name: done + 3 for name, done in self.rounds.items()}

        def is_done():
            for each in self.futures:
                assert not each.done(), each.exception()
            return all(self.rounds[name] >= wanted[name] for name in wanted)

        until(is_done)


@contextmanager
def traffic_of(kv, name):
    """Run writes, a watch, locks and leases; hold a lock and a lease from start to end."""
    traffic, counter = Traffic(), f"app/{name}/counter"

    def write(number):  # the session makes each increment count once, and the watch sees each
        assert int(kv.update(counter, "value += 1").entry.value) == number + 1
        assert int(watch.next(timeout=LIMIT_S).entry.value) == number + 1

    def contend(number):
        with kv.lock("app/shared", ttl=LIMIT_S) as lock:
            kv.put(f"app/{name}/locked", str(number), fence=[lock, held])

    def lease(_number):
        with kv.lease(ttl=LIMIT_S) as short:
            kv.put(f"app/{name}/short", "", lease=short)
        kv.leases.keep_alive(kept.id)
        assert kv.get(f"app/{name}/kept").lease_id == kept.id

    with ExitStack() as stack:
        kv.put(counter, "0")
        watch = stack.enter_context(kv.watch(counter))
        held = stack.enter_context(kv.lock(f"app/{name}", ttl=LIMIT_S))
        kept = stack.enter_context(kv.lease(ttl=LIMIT_S))
        kv.put(f"app/{name}/kept", "", lease=kept)
        pool = stack.enter_context(ThreadPoolExecutor(3))
        stack.callback(traffic.stop.set)
        for work in (write, contend, lease):
            traffic.repeat(pool, work.__name__, work)
        yield traffic
    for each in traffic.futures:
        each.result()
    assert kv.metrics().sessions == 1


@pytest.mark.tier("release")
def test_a_cluster_under_traffic_closes_without_a_failed_call(cluster, caplog):
    wait_until_closable(cluster.endpoints)
    with ExitStack() as stack:

        def client(endpoints=cluster.endpoints, **options):
            return stack.enter_context(Client(endpoints, timeout=LIMIT_S, **options))

        setup = client().access
        setup.set_role("app", "read,write,lock app/")
        for name, role in (("ann", "app"), ("bob", "app"), ("root", "admin")):
            setup.add_user(name, roles=role)
        setup.set_password("bob", "secret")
        admin = client(token=setup.create_token("root").secret).access
        credentials = [
            {"token": setup.create_token("ann").secret},
            {"user": "bob", "password": "secret"},
            {"token": setup.create_token("bob").secret},
        ]
        flows = [  # each client is bound to one node, so the followers forward
            stack.enter_context(traffic_of(client(node.endpoint, **given), node.name))
            for node, given in zip(cluster.nodes, credentials, strict=True)
        ]
        for mode in ("off", "dry-run", "on"):
            admin.set_mode(mode)
            for each in flows:
                each.goes_on()
            found = admin.refusals()
            assert (found.refusals, found.unanswered) == ((), ())
        with pytest.raises(Unauthenticated):
            client().get("app/n1/counter")
    assert caplog.messages == []


def test_every_block_of_the_security_page_has_a_test():
    assert PAGE.untested() + RULES.untested() == []


@pytest.mark.tier("release")
@in_own_network(*ADDRESSES)
def test_the_guide_enables_tls_and_access_control_and_disables_both(tmp_path):
    with Cluster(tmp_path) as cluster:
        machines = Machines(cluster, OPERATIONS)
        shell, optional = machines.shell, "peer_tls_optional = true\n"

        def replace_everywhere(old, new):
            for node in cluster:
                machines.edit(node, old, new)
                machines.restart(node)

        for node in cluster:
            machines.settings(node).write_text(machines.on(node, OPEN_SETTINGS))
        machines.type(cluster[0], INSECURE_UNIT)  # as after an upgrade
        machines.bootstrap(BOOTSTRAP_OPEN)
        shell.run(ENDPOINTS, "kvraft put any-key 1")
        assert shell.execute(*TLS.take("Certificates"))[0] == 0
        for node in cluster:
            machines.type(node, INSTALL)
        replace_everywhere("[peers]\n", f"{PEER_TLS}[peers]\n")
        shell.run(TRUST)
        replace_everywhere(optional, CLIENT_TLS)
        wait_until_closable(cluster.endpoints, ca=tmp_path / "clients-ca.pem")
        shell.run(ADMINISTRATOR, USERS, TOKEN, PASSWORD, CERTIFICATE, *DRY_RUN, ON, CHECK)
        for node in cluster:
            machines.type(node, CLEAN_UNIT)
        replace_everywhere(INSECURE, REQUIRE)
        for node in cluster:
            assert "insecure =" not in machines.settings(node).read_text()
            assert "KVRAFT_INSECURE" not in node.environment
        shell.run(CHECK)

        replace_everywhere(REQUIRE, INSECURE)
        shell.run(OFF, DISTRUST)
        replace_everywhere(CLIENT_TLS, optional)
        replace_everywhere(PEER_TLS, "")
        with cluster.client() as kv:
            assert kv.get("item/1") == "1"


class LocalShell(Shell):
    """A shell for a cluster on loopback addresses, which needs no TLS."""

    def __init__(self, cluster, folder):
        endpoints = [each.endpoint for each in cluster.nodes]
        super().__init__(folder, {**addresses_of(endpoints), CA: WITHOUT_TLS})
        self.cluster = cluster
        self.run(ENDPOINTS)

    def client(self, token, endpoints=None):
        endpoints = endpoints or self.cluster.endpoints
        return Client(endpoints, token_file=self.folder / token, timeout=LIMIT_S)


def assert_closed(shell, cluster):
    with shell.client("status.token", cluster.endpoints) as kv:
        until(lambda: [each.access_mode for each in kv.status()] == ["on"] * 3)
        with pytest.raises(PermissionDenied):
            kv.get("item/1")
    with shell.client("new.token", cluster.endpoints) as kv:
        assert kv.get("item/1") == "1"
        assert [each.used_keys for each in kv.access.quotas()] == [1]
    with shell.client("billing.token", cluster.endpoints) as kv, pytest.raises(Unauthenticated):
        kv.get("item/1")


@pytest.mark.tier("release")
def test_the_security_page_then_a_restart_and_a_restore(dev_cluster, tmp_path):
    start(cluster := dev_cluster)
    wait_until_closable(cluster.endpoints)
    shell = LocalShell(cluster, tmp_path)
    shell.run(ADMINISTRATOR, USERS, TOKEN, ON, NODES, QUOTAS, INTEGRATIONS, BACKUPS)
    assert (tmp_path / "nightly.backup").stat().st_size
    with shell.client("billing.token") as kv:
        kv.put("item/1", "1")
        lease_id = kv.leases.grant(600).lease_id
        assert " billing " in shell.run(*ROTATE)[2]
        assert kv.access.whoami().token_id != 4
    assert_the_rollout_script_sees_all_voters(cluster, (tmp_path / "status.token").read_text())
    assert f"{lease_id} " in shell.run(DISABLE, LEASES)[1]

    (tmp_path / "alice.token").unlink()
    shell.places |= {"-o kvraft": f"-o {os.getuid()}", "/etc/kvraft": tmp_path / "etc"}
    shell.run(RANDOM, INSTALL_TOKEN)  # no TLS procedure has created the directory
    local_cluster.stop([cluster.nodes[0]])
    start(cluster, "--recovery-token-file", str(tmp_path / "etc/recovery.token"))
    shell.run(RECOVER)
    other = shell.client("recovery.token", cluster.nodes[1].endpoint)
    with other, pytest.raises(Unauthenticated):
        other.get("item/1")
    until(lambda: "uses the recovery token" in cluster.nodes[0].log.read_text())

    shell.run("kvraft --token-file new.token snapshot save backup")
    local_cluster.stop(list(cluster.nodes))
    start(cluster)  # without any credential
    assert_closed(shell, cluster)
    listed = kvraft("cluster", "status", "-o", "json", "--dir", str(cluster.directory))
    assert all(each["pid"] for each in json.loads(listed.stdout)["nodes"])

    local_cluster.stop(list(cluster.nodes))
    restored = local_cluster.describe(tmp_path / "restored", 3, free_base_port(3, PORT_STEP))
    try:
        wait_until_ready(restored, local_cluster.restore(restored, tmp_path / "backup"))
        assert_closed(shell, restored)
    finally:
        local_cluster.stop(list(restored.nodes))
    secrets = [each.read_bytes().strip() for each in tmp_path.glob("*.token")]
    for file in tmp_path.rglob("*"):
        if file.is_file() and file.suffix != ".token":
            assert not [each for each in secrets if each in file.read_bytes()], file


@pytest.mark.tier("release")
def test_the_guide_creates_a_cluster_that_is_never_open_and_recovers_it(machines, tmp_path):
    random, install, bootstrap, close = NEVER_OPEN
    (patroni,) = Page("patroni.md").take("Creating the user")
    _, kubernetes = Page("etcd.md").take("Kubernetes")
    shell = Shell(tmp_path, addresses_of(each.endpoint for each in machines))
    shell.places["-o kvraft"] = f"-o {os.getuid()}"
    for number, machine in enumerate(machines, 1):
        host = f"10.0.0.{number}"
        shell.places |= {f"{host}:4380": machine.peer, f"{host}:4381": machine.http}

    def on(name, text):
        own, table, peers = text.partition("[peers]")
        own = own.replace("n1", name).replace("10.0.0.1", f"10.0.0.{name[1]}")
        return shell.here(own.replace("/etc/kvraft", str(tmp_path / name / "etc")) + table + peers)

    def restart(name, settings, *options):
        (file := tmp_path / name / "kvraft.toml").write_text(on(name, settings))
        if machines[name].is_running:
            machines[name].stop()
        machines[name].serve("--config", str(file), *options)

    def without_token(text):
        return re.sub(r".*recovery\.token.*\n", "", text)

    def has_no_obstacle(command):
        status, printed = shell.execute(command)
        return status == 0 and "obstacle:" not in printed

    shell.issue_certificates()
    shell.run(random)
    for name in NAMES:
        adapted = str if name == "n1" else without_token
        shell.run(on(name, adapted(install)))
        restart(name, adapted(NEVER_OPEN_SETTINGS))
    *exports, begin = bootstrap.splitlines()
    shell.run(*exports)
    assert "rejoining" in until(lambda: (it := shell.execute("kvraft status"))[0] == 0 and it[1])
    # The client retries NO_QUORUM until its timeout, which must outlast a slow TLS handshake.
    attempts = (f"kvraft user add a --timeout {seconds}" for seconds in itertools.count(1))
    until(lambda: "needs `kvraft bootstrap`" in shell.execute(next(attempts))[1])
    until(lambda: shell.execute(begin)[0] == 0)
    until(lambda: has_no_obstacle("kvraft access status"))
    switch = "$ kvraft access on"
    shell.run(close.replace(switch, f"$ kvraft snapshot save open.backup\n{switch}"))

    restart("n1", without_token(NEVER_OPEN_SETTINGS))
    as_patroni = "kvraft --user patroni --password-file patroni.password"
    shell.run(patroni, f"{as_patroni} put /service/shop/a 1")
    shell.run(RESTART.splitlines()[1].replace("any-key", "/service/shop/a"))
    as_api_server = "env -u KVRAFT_TOKEN_FILE kvraft --cert kube-apiserver.pem"
    shell.run(kubernetes, f"{as_api_server} --key kube-apiserver.key put /registry/a 1")
    status, told = shell.execute("kvraft --token-file recovery.token status")
    assert (status, told.count("UNAUTHENTICATED")) == (1, 1), told

    (directory := tmp_path / "n1/etc").chmod(0o750)
    shell.run(RANDOM, on("n1", INSTALL_TOKEN), "unset KVRAFT_TLS_CA")
    assert directory.stat().st_mode & 0o777 == 0o750
    restart("n1", RECOVERY_SETTING + without_token(NEVER_OPEN_SETTINGS))
    shell.run(RECOVER, TRUST)
    assert "user: alice" in shell.run("kvraft --token-file new.token access whoami")[0]

    needs_certificates = re.sub(r"client_tls_auth.*\n", "", without_token(NEVER_OPEN_SETTINGS))
    restart("n1", RECOVERY_SETTING + needs_certificates)
    certificate = WITH_CERTIFICATE.replace("alice", "kube-apiserver")  # not an administrator
    shell.run("rm new.token", RECOVER.replace(CA, f"{CA} {certificate}"))

    for machine in machines:
        machine.stop()
        shutil.rmtree(machine.data)
    for name in NAMES:
        settings = (RECOVERY_SETTING if name == "n1" else "") + without_token(NEVER_OPEN_SETTINGS)
        restart(name, settings, "--restore", str(tmp_path / "open.backup"))
    *exports, check = TO_RESTORED.splitlines()
    shell.run(*exports)
    until(lambda: has_no_obstacle(check))
    assert "only its recovery token" in shell.execute("kvraft --token-file alice.token get a")[1]
    shell.run(CLOSE_RESTORED)
    restart("n1", without_token(NEVER_OPEN_SETTINGS))
    _, is_restored = Page("backup.md").take("Restoring a backup")
    for name in NAMES:
        assert shell.execute(on(name, is_restored).strip())[0] == 2
    assert shell.execute("kvraft --token-file recovery.token status")[0] == 1


def test_a_follower_names_the_member_that_has_missed_the_switch(cluster):
    wait_until_closable(cluster.endpoints)
    with cluster.client() as kv:
        kv.access.add_user("root", roles="admin")
        token = kv.access.create_token("root").secret
        leader = until(lambda: kv.status()[0].leader)
    asked, absent = (each for each in cluster.nodes if each.name != leader)
    absent.stop()

    with Client(asked.endpoint, token=token, timeout=LIMIT_S) as kv:
        assert absent.name in kv.access.set_mode("on")
        until(lambda: kv.access.status().pending_members == (absent.name,))


def assert_the_rollout_script_sees_all_voters(cluster, token):
    script = (ROOT / "deploy/rollout.sh").read_text()
    program = re.search(r"<<'END' \|\| true\n(.*?)^END$", script, re.MULTILINE | re.DOTALL)[1]
    command = [sys.executable, "-c", program, "", "n1", "n2", "n3"]
    pod = {**os.environ, "KVRAFT_ENDPOINTS": cluster.endpoints, "KVRAFT_TOKEN": token}

    def sees_all():  # the script also polls, and the program fails during a long election
        done = subprocess.run(command, env=pod, stdout=subprocess.PIPE, check=False)
        return (done.returncode, done.stdout) == (0, b"")

    until(sees_all)


def test_the_cluster_of_the_pytest_plugin_can_be_closed(tmp_path):
    with LocalCluster(tmp_path / "nodes") as cluster:
        token = cluster.enable_access()
        assert cluster.enable_access() == token
        cluster.kill("leader")
        cluster.heal()

        assert cluster.client(timeout=LIMIT_S).access.whoami().user == "admin"
        with pytest.raises(Unauthenticated):
            cluster.client(token="", timeout=LIMIT_S).get("a")
