"""The commands of docs/kubernetes.md on a real Kubernetes, under a steady writer with a lock.

The tests need Helm 4, and the same cluster as test_kubernetes.py.
"""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
import trustme
import yaml

from tests.harness.paths import ROOT
from tests.harness.releases import LAST_RELEASE, text_of
from tests.harness.waiting import until
from tests.support.containers.chart import (
    ADD_APPLICATION,
    APPLICATION,
    HOOK_LOG,
    OLD_IMAGE,
    PAGE,
    kvraft,
    secrets_of,
)
from tests.support.containers.kubernetes_namespace import (
    CONTEXT,
    IMAGE,
    LIMIT_S,
    MANIFEST,
    OPEN_CLIENT,
    Namespace,
    container_of,
    diagnosed,
    is_ready,
    namespace,
    program,
    started_at,
    uids,
)
from tests.support.containers.writer_checks import Writer
from tests.support.manual.doc_examples import blocks
from tests.support.manual.network_policy import REPLACE_OLD_POLICY, REPLACEMENT

pytestmark = [
    pytest.mark.skipif(not CONTEXT, reason="KVRAFT_TEST_KUBE_CONTEXT names no Kubernetes context"),
    pytest.mark.timeout(1_800),
]
needs_last_image = pytest.mark.skipif(not OLD_IMAGE, reason="KVRAFT_TEST_LAST_IMAGE is not set")

(
    INSTALL, STATUS, _, RECOVER, UPGRADE, ROLLBACK, RESTART, RESIZE, BACKUP, SCHEDULE,
    FETCH_BACKUP, RESTORE, REPLACE_VOLUME, RESCUE, LARGER_VOLUMES, ROTATE_OWN_TOKENS, ROTATE_TOKEN,
    RENEW, ADD_CA, SWITCH_CA, UNINSTALL, ADOPT, CLOSE,
) = blocks(PAGE, "sh")  # fmt: skip
SET = "helm upgrade kvraft deploy/chart --reuse-values --set"
HOSTS = [f"kvraft-{number}.kvraft-peers" for number in range(3)]


def attempt_with(kube, token, words, pod="kvraft-0"):
    """Run a command at one node with another token."""
    options = f"--endpoints {pod}.kvraft-peers:4379 --token-file /dev/stdin --timeout 60"
    return kube.attempt(f"kubectl exec -i deploy/kvraft-admin -- kvraft {options} {words}", token)


def voters(kube):
    return sorted(
        each["name"]
        for each in json.loads(kvraft(kube, "member list -o json"))["members"]
        if each["role"] == "voter"
    )


def refusal(kube, command):
    """Return the reason for which a hook refuses a Helm command."""
    assert kube.attempt(command).returncode
    return kube.run(HOOK_LOG)


def watch_strangers(kube):
    """Start a pod without a credential as soon as the CA exists, which is before any node does."""
    until(lambda: not kube.attempt("kubectl get secret kvraft-ca").returncode, LIMIT_S, "the CA")
    container = {
        "env": [{"name": "KVRAFT_TLS_CA", "value": "/ca/ca.crt"}],
        "volumeMounts": [{"name": "ca", "mountPath": "/ca"}],
    }
    volume = {"name": "ca", "secret": {"secretName": "kvraft-ca"}}
    spec = {"enableServiceLinks": False, "containers": [container], "volumes": [volume]}
    kube.start_pod("stranger", spec, [*program("stranger"), *HOSTS])


def assert_strangers_were_refused(kube):
    def outcomes():
        return {*kube.run("kubectl logs stranger").splitlines()}

    until(
        lambda: {f"{host} refused" for host in HOSTS} <= outcomes(),
        LIMIT_S,
        "a refusal by each node",
    )
    assert not [each for each in outcomes() if "SERVED" in each]
    kube.run("kubectl delete pod stranger")


class TestClosedCluster:
    """The tests share one cluster. Each test starts and ends with three healthy voters."""

    @pytest.fixture(scope="class")
    @staticmethod
    def installed(tmp_path_factory, show):
        with namespace(63, tmp_path_factory.mktemp("chart")) as kube:
            with diagnosed(kube), ThreadPoolExecutor() as pool:
                installing = pool.submit(kube.run, INSTALL.replace("--set scaleGuard=false", ""))
                watch_strangers(kube)
                recovery = until(
                    lambda: secrets_of(kube).get("kvraft-setup/recovery"), LIMIT_S, "the token"
                )
                notes = installing.result()
                shown = kube.run("\n".join(re.findall(r"^ +(kubectl .*)", notes, re.MULTILINE)))
                assert_strangers_were_refused(kube)
                kube.run(ADD_APPLICATION)
                writer = Writer(kube.start_writer(APPLICATION, "shop/"), show, http=True)
            yield kube, writer, {"notes": notes, "shown": shown, "recovery": recovery}

    @pytest.fixture
    def kube(self, installed):
        kube, *_ = installed
        with diagnosed(kube):
            kvraft(kube, "status --wait 120")
            yield kube

    @pytest.fixture
    def writer(self, installed):
        return installed[1]

    def test_the_installation_is_closed_and_leaks_no_secret(self, kube, installed):
        found, secrets = installed[2], secrets_of(kube)
        assert "world" in found["shown"]
        assert "TLS until" in kube.run(STATUS)
        for pod in kube.pods():
            refused = attempt_with(kube, found["recovery"], "user list", pod)
            assert "UNAUTHENTICATED" in refused.stderr
        assert not [name for name in secrets if name.startswith("kvraft-setup/")]

        seen = found["notes"] + kube.run("helm get all kvraft")
        for pod in kube.pods():
            seen += kube.run(f"kubectl logs {pod}")
            seen += kube.run(f"kubectl exec {pod} -- sh -c 'env; cat /etc/kvraft/*-tls/*'")
        keys = [secrets[f"kvraft-{port}-ca/ca.pem"].splitlines()[2] for port in ("client", "peer")]
        assert [each for each in (*keys, secrets["kvraft-admin/token"]) if each in seen] == []
        assert secrets["kvraft-peer-tls/ca.crt"] != secrets["kvraft-client-tls/ca.crt"]

        metrics = f"http://{HOSTS[0]}:4382/metrics"
        code = f"from urllib.request import urlopen; print(urlopen('{metrics}').read())"
        assert "kvraft_has_leader" in kube.run("kubectl exec -i writer -- python -", code)

    def test_rotating_tokens(self, kube, writer):
        before = secrets_of(kube)
        old = (kube.folder / "shop.token").read_text()
        old_id = json.loads(attempt_with(kube, old, "access whoami -o json").stdout)["token_id"]
        with writer.undisturbed("rotating tokens"):
            kube.run(ROTATE_OWN_TOKENS + ROTATE_TOKEN)
            mounted = "kubectl exec writer -- cat /etc/kvraft/token"
            until(lambda: kube.run(mounted) != old, LIMIT_S, "the new token to reach the pod")
            kvraft(kube, f"token revoke {old_id}")
        for token in (old, before["kvraft-admin/token"], before["kvraft-backup/token"]):
            assert "UNAUTHENTICATED" in attempt_with(kube, token, "limits").stderr

    def test_rotating_certificates_and_the_cas(self, kube, writer):
        before, pods = secrets_of(kube), uids(kube.pods())
        with writer.undisturbed("renewing certificates, and adding CAs"):
            kube.run(RENEW)
            renewed = secrets_of(kube)
            kube.run(ADD_CA)
        assert {name for name in before if renewed[name] != before[name]} == {
            f"kvraft-{port}-tls/tls.{kind}"
            for port in ("client", "peer")
            for kind in ("crt", "key")
        }

        writer.application = kube.start_writer(APPLICATION, "shop/")
        with writer.undisturbed("switching to the new CAs"):
            kube.run(SWITCH_CA)
        after = secrets_of(kube)
        for name in ("kvraft-ca/ca.crt", "kvraft-peer-tls/ca.crt"):
            assert before[name] not in after[name]
        assert uids(kube.pods()) == pods

    def test_an_upgrade_and_a_rollback_replace_each_pod_and_no_credential(self, kube, writer):
        secrets, claims = secrets_of(kube), uids(kube.claims())
        upgrade = UPGRADE.replace("kvraft:new", f"{IMAGE},memory=900Mi")
        for name, commands in (("upgrade", upgrade), ("rollback", ROLLBACK)):
            before = uids(kube.pods())
            with writer.undisturbed(name):
                kube.run(commands)
                pods = kube.pods()
            assert all(map(is_ready, pods.values()))
            assert not before.items() & uids(pods).items()
        assert (secrets_of(kube), uids(kube.claims())) == (secrets, claims)

    def test_an_upgrade_that_cannot_start_stops_only_one_pod(self, kube, writer):
        before = uids(kube.pods())
        with writer.undisturbed("failed upgrade and rollback"):
            assert kube.attempt(f"{SET} cpu=9000 --timeout 45s").returncode
            until(
                lambda: not started_at(kube.pods().get("kvraft-0", {"status": {}})),
                LIMIT_S,
                "kvraft-0",
            )
            kube.run(ROLLBACK)
        assert before.items() - uids(kube.await_pods(3)).items() == {
            ("kvraft-0", before["kvraft-0"])
        }

    def test_a_restart(self, kube, writer):
        before = uids(kube.pods())
        with writer.undisturbed("restart"):
            kube.run(RESTART)
        assert not before.items() & uids(kube.pods()).items()

    def test_growing_and_shrinking(self, kube, writer):
        with writer.undisturbed("growing, with another change that replaces the pods"):
            kube.run(RESIZE.replace("replicas=5", "replicas=5,memory=900Mi"))
        assert len(voters(kube)) == len(kube.pods()) == 5
        claims = uids(kube.claims())

        with writer.undisturbed("shrinking by a rollback"):
            kube.run(ROLLBACK)
        assert len(voters(kube)) == len(kube.pods()) == 3
        assert uids(kube.claims()) == claims

    def test_unsafe_values_are_refused_and_change_nothing(self, kube):
        pods = uids(kube.pods())
        assert "replicas" in kube.attempt(f"{SET} replicas=2").stderr
        assert "secure=false is refused" in refusal(kube, f"{SET} secure=false")
        assert "cannot change" in refusal(kube, f"{SET} tls.peerSecret=other")
        assert "storage.size" in refusal(kube, f"{SET} replicas=5,storage.size=8Gi")
        for replicas in (0, 2):
            scaled = kube.attempt(f"kubectl scale statefulset kvraft --replicas {replicas}")
            assert "would stop voters" in scaled.stderr
        assert uids(kube.pods()) == pods

    def test_a_drain_evicts_one_pod_at_a_time(self, kube, writer):
        def evict(pod):
            body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
            path = f"/api/v1/namespaces/{kube.name}/pods/{pod}/eviction"
            return kube.attempt(f"kubectl create --raw {path} -f -", json.dumps(body))

        kube.await_pods(3)
        with writer.undisturbed("drain"):
            until(lambda: evict("kvraft-1").returncode == 0, LIMIT_S, "the first eviction")
            assert "disruption budget" in evict("kvraft-2").stderr
            until(lambda: evict("kvraft-2").returncode == 0, LIMIT_S, "the second eviction")
            kube.await_pods(3)

    def test_larger_volumes_and_a_lost_volume(self, kube, writer):
        claims = uids(kube.claims())
        with writer.undisturbed("larger volumes"):  # which also undoes a `rollout restart`
            kube.run(LARGER_VOLUMES)
        assert uids(kube.claims()) == claims

        with writer.undisturbed("lost volume"):
            kube.run(REPLACE_VOLUME)
        assert kube.claims()["data-kvraft-1"]["spec"]["resources"]["requests"]["storage"] == "2Gi"

    def test_a_lost_token_of_the_administrator_is_replaced(self, kube, writer):
        before = secrets_of(kube)
        with writer.undisturbed("recovery"):
            kube.run(RECOVER)
            kvraft(kube, "user list")
        assert {name for name, _ in secrets_of(kube).items() ^ before.items()} == {
            "kvraft-admin/token"
        }
        lost = before["kvraft-admin/token"]
        assert "UNAUTHENTICATED" in attempt_with(kube, lost, "limits").stderr

    def test_a_scheduled_backup_is_restored_into_a_new_namespace(self, kube, writer, tmp_path):
        def backups():
            listed = kube.run("kubectl exec deploy/kvraft-admin -- ls /backups")
            return re.findall(r"backup-\S+", listed)

        with writer.undisturbed("backups"):
            kube.run(BACKUP)
            stored = set(re.findall(r"shop/\S+/0\b", kvraft(kube, "list --prefix shop/")))
            kube.run(SCHEDULE.replace("'0 3 * * *'", "'* * * * *' --set backup.keep=2"))
            kube.run("kubectl rollout status deploy/kvraft-admin")
            old = "/backups/backup-2001.kvraft /backups/backup-2002.kvraft"
            kube.run(f"kubectl exec deploy/kvraft-admin -- touch {old}")
            until(
                lambda: "backup-2001.kvraft" not in backups(),
                LIMIT_S,
                "the oldest backup to be deleted",
            )
            assert len(backups()) == 2
            kube.run(f"{FETCH_BACKUP}{SET} backup.schedule=@yearly")
        token = secrets_of(kube)["kvraft-backup/token"]
        assert "PERMISSION_DENIED" in attempt_with(kube, token, "get greeting").stderr

        with namespace(0, tmp_path) as new, diagnosed(new), ThreadPoolExecutor() as pool:
            shutil.copy(kube.folder / "backup.kvraft", tmp_path)
            restoring = pool.submit(new.run, RESTORE)
            watch_strangers(new)
            restoring.result()
            assert_strangers_were_refused(new)
            assert stored <= set(re.findall(r"shop/\S+", kvraft(new, "list --prefix shop/")))
            names = [
                [user["name"] for user in json.loads(kvraft(each, "user list -o json"))["users"]]
                for each in (kube, new)
            ]
            assert names[0] == names[1]
            shop = (kube.folder / "shop.token").read_text()
            assert attempt_with(new, shop, "put shop/restored yes", "kvraft-1").returncode == 0
            assert len(json.loads(kvraft(new, "hash -o json"))["hashes"]) == 3
            again = new.attempt("kubectl exec -i kvraft-0 -- kvraft-deploy restore < backup.kvraft")
            assert "kvraft-0 has data" in again.stderr

    def test_a_new_installation_reuses_the_claims_and_the_credentials(self, kube, writer):
        secrets, claims = secrets_of(kube), uids(kube.claims())
        with writer.step("uninstalling and installing"):
            kube.run(UNINSTALL)
            kube.await_pods(0)
            kube.run(INSTALL)
        assert (secrets_of(kube), uids(kube.claims())) == (secrets, claims)


def test_prometheus_gets_the_alert_rules_and_the_port_for_metrics(tmp_path):
    kube = Namespace(CONTEXT, "unused", tmp_path)
    rendered = kube.run("helm template kvraft deploy/chart --set prometheus.enabled=true")
    specs = {each["kind"]: each.get("spec") for each in yaml.safe_load_all(rendered) if each}

    assert specs["PrometheusRule"] == yaml.safe_load((ROOT / "monitoring/alerts.yml").read_text())
    (scraped,) = specs["PodMonitor"]["podMetricsEndpoints"]
    (node,) = specs["StatefulSet"]["template"]["spec"]["containers"]
    assert {"name": scraped["port"], "containerPort": 4382} in node["ports"]
    assert specs["PodMonitor"]["selector"] == specs["StatefulSet"]["selector"]


def test_five_nodes_use_existing_secrets_and_a_shared_ca_is_refused(tmp_path):
    def create(name, ca, host):
        issued = ca.issue_cert(host)
        files = {"ca.crt": ca.cert_pem, "tls.crt": issued.cert_chain_pems[0]}
        for file, blob in (files | {"tls.key": issued.private_key_pem}).items():
            blob.write_to_path(tmp_path / file)
        sources = "--from-file ca.crt --from-file tls.crt --from-file tls.key"
        kube.run(f"kubectl create secret generic {name} {sources}")

    with namespace(0, tmp_path) as kube, diagnosed(kube):
        shared = trustme.CA()
        create("clients", shared, f"*.kvraft-peers.{kube.name}.svc")
        create("shared", shared, "peers")
        create("peers", trustme.CA(), "peers")
        install = f"{INSTALL.strip()} --set replicas=5,tls.clientSecret=clients,tls.peerSecret="

        assert "share a CA" in refusal(kube, f"{install}shared")
        assert not kube.pods()

        kube.run(f"{install}peers".replace("helm install", "helm upgrade"))
        kvraft(kube, "put greeting hello")
        assert len(voters(kube)) == 5
        assert sorted(secrets_of(kube)) == ["kvraft-admin/token", "kvraft-backup/token"]


def disks(kube, admin="deploy/kvraft-admin"):
    return {name: (it["cluster_id"], it["disk_id"]) for name, it in kube.status(admin).items()}


def assert_upgraded(kube):
    for pod in kube.pods().values():
        assert (pod["spec"]["containers"][0]["image"], is_ready(pod)) == (IMAGE, True)
        assert pod["spec"]["securityContext"]["fsGroup"] == 10001


@needs_last_image
@pytest.mark.parametrize(
    "upgrades",
    [
        pytest.param([UPGRADE], id="new-defaults"),
        pytest.param(
            [f"{SET} image={OLD_IMAGE}", f"{SET} image=kvraft:new"],
            id="reused-values",
            marks=pytest.mark.long,
        ),
    ],
)
def test_the_closed_chart_of_the_last_release_is_upgraded(tmp_path, show, upgrades):
    with namespace(0, tmp_path) as kube, diagnosed(kube):
        kube.run(f"helm install kvraft {kube.unpack_chart(LAST_RELEASE)} --set image={OLD_IMAGE}")
        kube.run(ADD_APPLICATION)
        writer = Writer(kube.start_writer(APPLICATION, "shop/"), show, http=True)
        before = secrets_of(kube), disks(kube)

        for commands in upgrades:
            with writer.undisturbed("upgrade"):
                kube.run(commands.replace("kvraft:new", IMAGE))
            assert (secrets_of(kube), disks(kube)) == before
        assert_upgraded(kube)


@needs_last_image
def test_the_open_chart_of_the_last_release_is_upgraded(tmp_path, show):
    upgrade = UPGRADE.replace("kvraft:new", IMAGE)
    with namespace(0, tmp_path) as kube, diagnosed(kube):
        old_chart = kube.unpack_chart(LAST_RELEASE)
        kube.run(f"helm install kvraft {old_chart} --set image={OLD_IMAGE},secure=false")
        writer = Writer(kube.start_writer(OPEN_CLIENT, "shop/"), show, http=True)
        before = disks(kube)

        with writer.undisturbed("upgrade"):
            kube.run(upgrade)
        assert disks(kube) == before
        assert_upgraded(kube)


def policies(kube):
    return {each["metadata"]["name"]: each["spec"] for each in kube.get("networkpolicy")["items"]}


def test_the_upgrade_step_keeps_an_edited_policy(tmp_path):
    old, *_ = yaml.safe_load_all(text_of("2.0", MANIFEST))
    old["spec"]["ingress"][1]["from"] = [{"podSelector": {"matchLabels": {"team": "shop"}}}]
    (tmp_path / "kvraft-policy.yaml").write_text(REPLACEMENT)
    with namespace(0, tmp_path) as kube:
        kube.run("kubectl create -f -", json.dumps(old))
        edited = policies(kube)["kvraft-peer-port"]

        kube.run(REPLACE_OLD_POLICY)

        assert policies(kube).keys() == {"kvraft", "kvraft-peer-port"}
        assert policies(kube)["kvraft-peer-port"] == edited


@needs_last_image
def test_the_manifest_of_the_last_release_is_upgraded_adopted_and_closed(tmp_path, show):
    start, bootstrap, upgrade, *_ = blocks((ROOT / "docs/kubernetes-manifest.md").read_text(), "sh")
    with namespace(0, tmp_path) as kube, diagnosed(kube):
        kube.write_manifest(OLD_IMAGE, text_of(LAST_RELEASE, MANIFEST))
        kube.run(start)
        kube.await_pods(3, lambda pod: container_of(pod).get("started"))
        kube.run(bootstrap)
        kube.await_pods(3)
        writer = Writer(kube.start_writer(OPEN_CLIENT, "shop/"), show, http=True)
        claims, pods, before = uids(kube.claims()), uids(kube.pods()), disks(kube, "kvraft-1")

        kube.write_manifest()
        installed = policies(kube)
        assert "has a rule without `from`" in kube.attempt(upgrade).stderr
        assert (uids(kube.pods()), policies(kube)) == (pods, installed)

        with writer.undisturbed("replacing the policy"):
            kube.run("kubectl label pod writer kvraft/client=true")
            (tmp_path / "kvraft-policy.yaml").write_text(REPLACEMENT)
            kube.run(REPLACE_OLD_POLICY)
        assert policies(kube).keys() == {"kvraft"}
        with writer.undisturbed("taking the new manifest"):
            kube.run(upgrade)
        assert disks(kube, "kvraft-1") == before
        assert_upgraded(kube)
        kube.run("kubectl delete networkpolicy kvraft")  # it does not admit the chart's hooks
        with writer.undisturbed("moving to the chart"):
            kube.run(ADOPT)
        for pod in kube.pods().values():
            assert pod["metadata"]["labels"]["kvraft/network-policy"] == "peer-port"
        written = re.findall(r'"key": "(\S+)"', writer.application.log())
        kube.run("kubectl delete pod writer")

        kube.run(CLOSE)
        assert {*written} <= {*re.findall(r"shop/\S+", kvraft(kube, "list --prefix shop/"))}
        assert "mode: on" in kvraft(kube, "access status")
        assert uids(kube.claims()) == claims
