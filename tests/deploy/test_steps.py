"""The decisions of `kvraft-deploy` that need no cluster. `make release` runs the rest."""

import copy
import io
import time
from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trustme
import yaml

from kvraft.core.format.access_commands import Mode
from kvraft.core.format.restored_counters import clock_count
from kvraft.deploy import certificates, chart_checks
from kvraft.deploy.compose import Compose
from kvraft.deploy.kubernetes import Kubernetes
from kvraft.deploy.restore import check, stage
from kvraft.deploy.site import DeployError
from kvraft.deploy.voters import voter_problem
from kvraft.storage.directory import DataDirectory
from kvraft.storage.disk import OsDisk
from kvraft_client._results.cluster import NodeStatus, NodeWarning, PeerStatus
from kvraft_client.errors import KvraftError
from tests.harness.paths import ROOT
from tests.support.core.access import with_users
from tests.support.core.backup_files import backup_of
from tests.support.net.odd_certificates import unreadable
from tests.support.net.revocation_lists import crl

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

DEPLOY = ROOT / "deploy"
VALUES = yaml.safe_load((DEPLOY / "chart/values.yaml").read_text())
*_, OPEN_SET = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
OPEN_SET["spec"]["replicas"] = 3
HOST = "kvraft-0.kvraft-peers.shop.svc"
VERIFYING = VALUES["tls"] | {"clientAuth": "optional"}


class MemoryApi:
    """The objects of a namespace, by path. It supports only what the first hook may do."""

    namespace = "shop"

    def __init__(self):
        self.objects, self.claims, self.service = {}, [], {}

    def get(self, path):
        return self.service if path == "services/kvraft" else self.objects.get(path, {})

    def labelled(self, kind, _selector):
        return {"persistentvolumeclaims": self.claims, "pods": []}[kind]

    def request(self, method, path, body=None, tolerated=()):
        if method == "DELETE":
            return self.objects.pop(path, {})
        if method == "POST":
            path = f"{path}/{body['metadata']['name']}"
        assert method != "PUT" or path in self.objects
        self.objects[path] = body
        return body


def hook(api, *, is_install, **values):
    if not is_install:
        api.service = {"kind": "Service"}
    site = Kubernetes(api, VALUES | values)
    site.before()
    return site


@pytest.fixture
def installed():
    """The namespace of a closed cluster that was set up and uninstalled."""
    api = MemoryApi()
    site = hook(api, is_install=True)
    site.write("setup", {})
    site.write("admin", {"token": "secret"})
    api.claims.append({"metadata": {"name": "data-kvraft-0"}})
    return api


def test_a_new_installation_plans_one_bootstrap_and_has_a_ca_for_each_port():
    site = hook(MemoryApi(), is_install=True)

    assert site.read("setup").keys() == {"bootstrap", "recovery"}
    certificates.check(site.read("client-tls"), site.read("peer-tls"), HOST)


def test_an_installation_for_a_restore_plans_no_bootstrap():
    site = hook(MemoryApi(), is_install=True, restore=True)

    assert site.read("setup").keys() == {"restore", "recovery"}


@pytest.mark.parametrize(
    ("is_install", "has_claims"), [(True, True), (False, True), (False, False)]
)
def test_a_later_hook_changes_no_secret_and_plans_nothing(installed, is_install, has_claims):
    installed.claims *= has_claims
    before = copy.deepcopy(installed.objects)

    hook(installed, is_install=is_install)

    assert installed.objects == before


def test_a_changed_secret_keeps_the_labels_and_annotations_of_other_tools(installed):
    metadata = installed.objects["secrets/kvraft-ca"]["metadata"]
    metadata["labels"]["team"], metadata["annotations"] = "shop", {"replicate-to": "shop"}
    before = copy.deepcopy(metadata)
    metadata["resourceVersion"] = "7"  # with which a repeated request would fail

    Kubernetes(installed, VALUES).write("ca", {"ca.crt": "new"})

    assert installed.objects["secrets/kvraft-ca"]["metadata"] == before


def test_a_missing_token_is_recovered_without_a_bootstrap(installed):
    del installed.objects["secrets/kvraft-admin"]

    assert hook(installed, is_install=False).read("setup").keys() == {"recovery"}


@pytest.mark.parametrize("values", [{"secure": False}, {"restore": True}])
def test_the_claims_of_a_closed_cluster_are_neither_opened_nor_restored_over(installed, values):
    with pytest.raises(DeployError, match="is refused"):
        hook(installed, is_install=True, **values)


def test_a_running_open_cluster_is_not_given_tls():
    api = MemoryApi()
    api.objects["statefulsets/kvraft"] = OPEN_SET

    with pytest.raises(DeployError, match="cannot change while the cluster runs"):
        hook(api, is_install=False)
    assert [*api.objects] == ["statefulsets/kvraft"]


@pytest.fixture
def running():
    """The namespace of an open cluster with three ready nodes."""
    api = MemoryApi()
    api.objects["statefulsets/kvraft"] = copy.deepcopy(OPEN_SET) | {"status": {"readyReplicas": 3}}
    return api


def scheduled(schedule):
    return {"backup": VALUES["backup"] | {"schedule": schedule}}


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("storage.size", {"storage": {"size": "8Gi", "className": ""}}),
        ("storage.className", {"storage": {"size": "4Gi", "className": "fast"}}),
        ("cpuLimit", {"cpuLimit": 0.4}),
        ("state_mib", {"settings": {"state_mib": "1Gi"}}),
        ("clientAuth", {"settings": {"client_tls_close_expired": "true"}}),
        ("grpc_server", {"settings": {"grpc_server": "grpcio"}, "tls": VERIFYING}),
        ("fsGroup", {"podSecurityContext": {"runAsUser": 5, "fsGroup": 10001}}),
        *(
            ("backup.schedule", scheduled(each))
            for each in ("daily", "0 24 * * *", "0 0 3 * * *", "*/0 * * * *", "0 3 * * fri-mon")
        ),
    ],
)
def test_a_wrong_value_is_refused_before_the_first_change(running, name, values):
    with pytest.raises(DeployError, match=name):
        hook(running, is_install=False, secure=False, replicas=5, **values)
    assert [*running.objects] == ["statefulsets/kvraft"]


@pytest.mark.parametrize("schedule", ["@daily", "@every 1h30m", "*/15 0-6,23 ? JAN-dec mon-5/2"])
def test_valid_schedules_are_accepted(schedule):
    assert chart_checks.check_values(VALUES | scheduled(schedule)) is None


def test_a_size_in_another_unit_is_no_change(running):
    storage = {"size": "4096Mi", "className": ""}
    hook(running, is_install=False, secure=False, replicas=5, storage=storage)

    assert running.objects["statefulsets/kvraft/scale"] == {"spec": {"replicas": 5}}


def test_a_lost_service_and_lost_claims_cause_no_bootstrap(running):
    assert hook(running, is_install=True, secure=False).read("setup") == {}


def test_the_hook_waits_for_a_certificate_of_the_user(monkeypatch):
    api, tls = MemoryApi(), VALUES["tls"] | {"clientSecret": "issued"}
    site = Kubernetes(api, VALUES | {"tls": tls})

    def issue(_seconds):
        assert not api.objects
        site.write("client-tls", secret_of(trustme.CA()))

    monkeypatch.setattr("kvraft.deploy.site.time", Mock(sleep=issue, monotonic=lambda: 0))
    site.before()

    assert "bootstrap" in site.read("setup")


def test_the_ca_of_the_peers_cannot_issue_client_certificates():
    ours, other = trustme.CA(), trustme.CA()
    certificates.check_users_ca(secret_of(other), secret_of(ours))
    certificates.check_users_ca(secret_of(other), {})

    for trusted in ([ours], [other, ours.create_child_ca()]):
        with pytest.raises(DeployError, match="share a CA"):
            certificates.check_users_ca(secret_of(other, trusted=trusted), secret_of(ours))


def test_a_revocation_list_with_which_no_node_would_start_is_refused():
    api, users = MemoryApi(), trustme.CA()
    tls = VERIFYING | {"clientCaSecret": "kvraft-users", "clientCrl": True}
    site = Kubernetes(api, VALUES | {"tls": tls})

    for unusable in (b"", b"text", crl(users)[:-60], crl(trustme.CA())):
        site.write("users", secret_of(users) | {"ca.crl": unusable.decode()})
        with pytest.raises(DeployError, match=r"ca\.crl"):
            site.before()
        assert [*api.objects] == ["secrets/kvraft-users"]

    site.write("users", secret_of(users) | {"ca.crl": crl(users).decode()})
    site.before()
    assert "bootstrap" in site.read("setup")


def secret_of(ca, name="*.kvraft-peers.shop.svc", trusted=None):
    issued = ca.issue_cert(name)
    return {
        "ca.crt": "".join(each.cert_pem.bytes().decode() for each in trusted or [ca]),
        "tls.crt": "".join(each.bytes().decode() for each in issued.cert_chain_pems),
        "tls.key": issued.private_key_pem.bytes().decode(),
    }


def test_certificates_that_would_let_a_client_act_as_a_node_are_refused():
    ours, other = trustme.CA(), trustme.CA()
    child = ours.create_child_ca()
    certificates.check(secret_of(other), secret_of(ours), HOST)

    for client, peer in (
        (secret_of(ours), secret_of(ours)),
        (secret_of(other), secret_of(ours, trusted=[ours, other])),
        (secret_of(other, trusted=[other, ours]), secret_of(ours)),
        (secret_of(child), secret_of(ours)),
        (secret_of(child, trusted=[ours]), secret_of(ours.create_child_ca(), trusted=[ours])),
    ):
        with pytest.raises(DeployError, match="share a CA"):
            certificates.check(client, peer, HOST)


def test_a_ca_that_only_openssl_reads_is_accepted_but_cannot_be_shared():
    ours = trustme.CA()
    peer = secret_of(ours) | {"ca.crt": unreadable(ours.cert_pem.bytes(), ours).decode()}
    certificates.check(secret_of(trustme.CA()), peer, HOST)

    for users in (ours, ours.create_child_ca()):
        with pytest.raises(DeployError, match="share a CA"):
            certificates.check_users_ca(secret_of(users), peer)


def test_unusable_secrets_are_refused_with_the_reason():
    ca, peer = trustme.CA(), secret_of(trustme.CA())
    authority = {"tls.crt": ca.cert_pem.bytes().decode()}

    for reason, client in {
        "must exist": {},
        "the key of a CA": secret_of(ca) | authority,
        "not signed by its ca.crt": secret_of(ca, trusted=[trustme.CA()]),
        "is not usable": secret_of(ca) | {"tls.key": peer["tls.key"]},
        f"matches {HOST}": secret_of(ca, "kvraft"),
    }.items():
        with pytest.raises(DeployError, match=reason):
            certificates.check(client, peer, HOST)


class StoppedProject(Compose):
    def running_hosts(self):
        return ()


def test_each_step_of_a_ca_rotation_trusts_the_certificates_of_the_one_before(tmp_path):
    project = StoppedProject(tmp_path)
    project.before()
    first = before = project.read("client-tls")
    with pytest.raises(DeployError, match="ca add"):
        certificates.switch_ca(project)

    for step in (certificates.add_ca, certificates.switch_ca, certificates.retire_ca):
        for _ in range(2):  # a step can be repeated
            step(project)
            after = project.read("client-tls")
            for trusting, presenting in ((before, after), (after, before)):
                mixed = {**presenting, "ca.crt": trusting["ca.crt"]}
                certificates.check(mixed, project.read("peer-tls"), "n1")
            before = after
        if step is certificates.add_ca:
            with pytest.raises(DeployError, match="ca switch"):
                certificates.retire_ca(project)

    assert first["ca.crt"] not in after["ca.crt"] == project.read("ca")["ca.crt"]


def test_a_later_start_of_a_project_plans_nothing(tmp_path):
    project = StoppedProject(tmp_path)
    project.before()
    assert project.read("setup").keys() == {"bootstrap", "recovery"}
    project.write("setup", {})
    before = project.read("peer-tls")

    project.before()

    assert (project.read("setup"), project.read("peer-tls")) == ({}, before)


@pytest.mark.parametrize(("cluster_id", "reason"), [(0, "nothing was restored: "), (7, "has data")])
def test_no_damaged_backup_and_no_backup_for_a_node_with_data_is_kept(tmp_path, cluster_id, reason):
    data = tmp_path / "data"
    directory = DataDirectory.open(OsDisk(), str(data), "n1", rejoin=True, new_disk_id=1)
    directory.save_identity(replace(directory.identity, cluster_id=cluster_id))
    directory.close()
    given = io.BytesIO(b"no backup")

    with pytest.raises(DeployError, match=reason):
        stage(given, data, {}, tmp_path / "restore.kvraft")
    assert not given.read()
    assert [*tmp_path.iterdir()] == [data]


@pytest.mark.parametrize("has_peer_tls", [False, True])
@pytest.mark.parametrize("mode", [Mode.OFF, Mode.ON])
def test_the_backup_of_a_closed_store_needs_peer_tls(tmp_path, mode, has_peer_tls):
    data, staged = tmp_path / "data", tmp_path / "restore.kvraft"
    DataDirectory.open(OsDisk(), str(data), "n1", rejoin=True, new_disk_id=1).close()
    variables = {"KVRAFT_PEER_TLS_CA": "ca.crt"} if has_peer_tls else {}
    leaks = mode is Mode.ON and not has_peer_tls

    with pytest.raises(DeployError, match="secure=true") if leaks else nullcontext():
        stage(io.BytesIO(backup_of(with_users(mode))), data, variables, staged)
    assert staged.exists() != leaks
    assert leaks or staged.stat().st_mode & 0o077 == 0
    with pytest.raises(DeployError, match="secure=true") if leaks else nullcontext():
        check(io.BytesIO(backup_of(with_users(mode))), variables)


def test_a_backup_is_not_kept_for_a_node_that_would_refuse_its_clock(tmp_path, monkeypatch):
    data, backup = tmp_path / "data", backup_of(with_users(Mode.OFF))
    DataDirectory.open(OsDisk(), str(data), "n1", rejoin=True, new_disk_id=1).close()
    monkeypatch.setattr(time, "time", lambda: 60.0)

    with pytest.raises(DeployError, match="set the clock"):
        check(io.BytesIO(backup), {})
    with pytest.raises(DeployError, match="set the clock"):
        stage(io.BytesIO(backup), data, {}, tmp_path / "restore.kvraft")
    assert [*tmp_path.iterdir()] == [data]


def test_the_check_of_a_backup_uses_the_offset_of_the_clock():
    machine = with_users(Mode.OFF)
    machine._locks.next_token = clock_count(int(time.time() + 3600) * 1000)
    backup = backup_of(machine)

    with pytest.raises(DeployError, match="restore_offset_s"):
        check(io.BytesIO(backup), {})
    check(io.BytesIO(backup), {"KVRAFT_RESTORE_OFFSET_S": "86400"})
    with pytest.raises(DeployError, match="KVRAFT_RESTORE_OFFSET_S"):
        check(io.BytesIO(backup), {"KVRAFT_RESTORE_OFFSET_S": "soon"})


def voter(name, peers="abc", **fields):
    links = tuple(PeerStatus(each, each in peers, 0, 0) for each in "abc" if each != name)
    usual = {"role": "follower", "cluster_id": 7, "quorum_reachable": True, "voters": (*"abc",)}
    return NodeStatus(name, name=name, peers=links, **usual | fields)


HUNG = NodeWarning("DISK_HUNG", "its disk hangs", "check the disk", {})


@pytest.mark.parametrize(
    ("last", "problem"),
    [
        (voter("c"), None),
        (NodeStatus("c", error="down"), "these voters do not respond, or have no data: c"),
        (voter("c", cluster_id=0), "these voters do not respond, or have no data: c"),
        (voter("c", role="rejoining"), "c is not part of a quorum"),
        (voter("c", peers="a"), "c is not connected to b"),
        (voter("c", warnings=(HUNG,)), "c cannot store entries: its disk hangs"),
    ],
)
def test_a_node_may_stop_only_while_the_other_voters_are_whole(last, problem):
    nodes = [voter("a"), voter("b"), last]

    assert voter_problem(nodes, lambda _: nullcontext(Mock()), leaving="a") == problem
    assert voter_problem(nodes, lambda _: nullcontext(Mock()), leaving="c") is None


def test_a_voter_that_cannot_read_has_not_caught_up():
    lagging = Mock(**{"limits.side_effect": KvraftError("late")})

    problem = voter_problem([*map(voter, "abc")], lambda _: nullcontext(lagging))

    assert problem.startswith("a has not caught up")
