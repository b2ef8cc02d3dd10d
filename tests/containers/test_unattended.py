"""Certificate renewal, failing backups and a lost majority, on the chart and on Compose.

The nodes' certificates last three minutes. The tests of a class share one cluster.
"""

import json
import re
import shutil
import sys
import time
from base64 import b64decode
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml

from kvraft.net.x509_fields import certificates_in
from tests.harness.waiting import until
from tests.support.containers.docker_sandbox import Sandbox, has_engine
from tests.support.containers.kubernetes_namespace import (
    CONTEXT,
    LIMIT_S,
    diagnosed,
    namespace,
    uids,
)
from tests.support.containers.writer_checks import Writer
from tests.support.manual import docker_pages as shown
from tests.support.manual.doc_examples import blocks
from tests.support.manual.docker_pages import only, page

pytestmark = [pytest.mark.long, pytest.mark.timeout(1_800)]

LIFETIME_S = 180
DURATION_S = 600
PAGE = page("docs/kubernetes.md")
COMMANDS = blocks(PAGE, "sh")
ADMIN_POD = "kubectl exec deploy/kvraft-admin --"
ADMIN_CONTAINER = "docker compose exec -T admin"


def first_block(heading, kind="sh"):
    return blocks(PAGE.partition(f"\n## {heading}\n")[2], kind)[0]


def write_for_ten_minutes(application, show):
    writer = Writer(application, show, http=False, reconnect=True)
    with writer.step("ten minutes with three-minute certificates") as figures:
        time.sleep(DURATION_S)
    assert (figures["errors"], figures["kept_lock"]) == ([], True)


def await_expiry(pem):
    end = max(each.end for each in certificates_in(pem.encode()))
    time.sleep(max(0, (end - datetime.now(UTC)).total_seconds() + 1))


def contents(run, admin, options=""):
    """Return all keys with their values and versions."""
    found = json.loads(run(f"{admin} kvraft --timeout 120 {options} list -o json"))
    assert found["entries"]
    return found["entries"]


def rescue_refusal(attempt, admin, endpoint):
    """Return the error of a download from a survivor, which must end long before five minutes."""
    save = f"timeout 60 kvraft --endpoints {endpoint} snapshot save --serializable /tmp/backup"
    return attempt(f"{admin} {save}")


@pytest.mark.skipif(not CONTEXT, reason="KVRAFT_TEST_KUBE_CONTEXT names no Kubernetes context")
class TestChart:
    @pytest.fixture(scope="class")
    @staticmethod
    def installed(tmp_path_factory):
        with namespace(0, tmp_path_factory.mktemp("chart")) as kube:
            with diagnosed(kube):
                values = f"tls.lifetimeSeconds={LIFETIME_S}"
                kube.run(f"{first_block('Install').strip()} --set {values}")
                kube.run(first_block("Applications"))
            yield kube

    @pytest.fixture
    def kube(self, installed):
        with diagnosed(installed):
            yield installed
        installed.run("kubectl delete pod writer --ignore-not-found")

    def test_certificates_renew_themselves_under_a_writer(self, kube, show):
        ca, pods = kube.get("secret kvraft-ca")["data"], uids(kube.pods())
        application = yaml.safe_load(first_block("Applications", "yaml"))

        write_for_ten_minutes(kube.start_writer(application, "shop/", "reconnect"), show)

        assert (kube.get("secret kvraft-ca")["data"], uids(kube.pods())) == (ca, pods)

    def test_the_cluster_returns_after_its_certificates_have_expired(self, kube):
        kube.run(f"{ADMIN_POD} kvraft --timeout 60 put shop/stopped yes")
        before = contents(kube.run, ADMIN_POD)
        kube.run("kubectl scale deploy/kvraft-admin statefulset/kvraft --replicas 0")
        kube.await_pods(0)
        await_expiry(b64decode(kube.get("secret kvraft-peer-tls")["data"]["tls.crt"]).decode())

        kube.run("kubectl scale statefulset/kvraft --replicas 3")
        until(lambda: "expired on" in kube.attempt("kubectl logs kvraft-0").stdout, LIMIT_S)
        kube.run("kubectl scale deploy/kvraft-admin --replicas 1")

        kube.await_pods(3)
        kube.run(f"{ADMIN_POD} kvraft status --wait 120")
        assert contents(kube.run, ADMIN_POD) == before

    def test_a_backup_volume_that_cannot_be_bound_leaves_the_admin_pod_alone(self, kube):
        admin = "kubectl get pods --selector app.kubernetes.io/name=kvraft-admin -o name"
        schedule, before = only(COMMANDS, "backup.schedule=").strip(), kube.run(admin)

        assert kube.attempt(f"{schedule} --set backup.size=9000Ti").returncode
        assert kube.run(admin) == before
        log = kube.run("kubectl logs job/kvraft-before")
        (remedy,) = re.findall(r"`(kubectl delete [^`]+)`", log)

        kube.run(f"{remedy} && {schedule}")
        kube.run(f"{ADMIN_POD} touch /backups/unchecked.0.partial")  # as a killed job leaves it
        kube.run("kubectl create job backup --from cronjob/kvraft-backup")
        kube.run(f"kubectl wait --for condition=complete job/backup --timeout {LIMIT_S}s")
        kube.run(only(COMMANDS, "latest.kvraft"))
        kube.run(f"{sys.executable} -m kvraft snapshot check backup.kvraft")
        assert "unchecked" not in kube.run(f"{ADMIN_POD} ls /backups")

    def test_the_survivor_of_two_lost_volumes_is_rescued(self, kube, tmp_path, show):
        survivor = "kvraft-2.kvraft-peers:4379"
        kube.run(f"{ADMIN_POD} kvraft --timeout 60 put shop/last write")
        before = contents(kube.run, ADMIN_POD, f"--endpoints {survivor}")
        kube.run("kubectl delete pvc data-kvraft-0 data-kvraft-1 --wait=false")
        kube.run("kubectl delete pod kvraft-0 kvraft-1")
        until(lambda: "--data-dir" in rescue_refusal(kube.attempt, ADMIN_POD, survivor).stderr)
        assert "kvraft-2" in kube.attempt(f"{ADMIN_POD} kvraft status").stdout

        kube.run(f"PATH=$PATH:{Path(sys.executable).parent}\n{first_block('Loss of a majority')}")

        with namespace(0, tmp_path) as new, diagnosed(new):
            shutil.copy(kube.folder / "survivor.kvraft", tmp_path / "backup.kvraft")
            new.run(first_block("Restoring a backup"))
            assert contents(new.run, ADMIN_POD) == before
            new.run(f"{ADMIN_POD} kvraft --timeout 60 put shop/next write")
        show(f"rescued all {len(before)} keys")


class TestCompose:
    @pytest.fixture(scope="class")
    @staticmethod
    def started(tmp_path_factory):
        if not has_engine():
            pytest.skip("`docker` reaches no engine, or has no Compose")
        sandbox = Sandbox(tmp_path_factory.mktemp("compose"))
        try:
            sandbox.write("compose.yaml", shown.CLOSED_PROJECT)
            sandbox.write(".env", f"CERTIFICATE_LIFETIME_S={LIFETIME_S}\n")
            sandbox.type(shown.BUILD + shown.CLOSED_START)
            sandbox.type(shown.ADD_APPLICATION)
            override = yaml.safe_load(shown.CLOSED_APPLICATION)
            app = override["services"]["app"]
            del app["build"]  # the writer needs only kvraft's image
            app |= {"image": shown.BUILD.split()[3], "entrypoint": ["env"], "profiles": ["tools"]}
            sandbox.write("compose.override.yaml", yaml.safe_dump(override))
            yield sandbox
        finally:
            sandbox.close()

    @pytest.fixture
    def shop(self, started):
        yield started
        print(started.logs())  # noqa: T201 - pytest shows the logs if the test has failed
        started.run(f"docker rm --force {started.name}-writer", check=False)

    def test_certificates_renew_themselves_under_a_writer(self, shop, show):
        read_ca = f"{ADMIN_CONTAINER} cat /etc/kvraft/ca/ca.crt"
        ca = shop.run(read_ca)

        write_for_ten_minutes(shop.start_writer("reconnect"), show)

        assert shop.run(read_ca) == ca

    def test_the_cluster_returns_after_its_certificates_have_expired(self, shop):
        """Docker starts the containers as after a reboot, without the service `certificates`."""
        shop.run(f"{ADMIN_CONTAINER} kvraft --timeout 60 put orders/stopped yes")
        before = contents(shop.run, ADMIN_CONTAINER)
        shop.run("docker compose stop admin")
        pem = shop.run("docker compose exec -T n2 cat /etc/kvraft/peer-tls/tls.crt")
        shop.run("docker compose stop")
        await_expiry(pem)

        shop.run("docker start $(docker compose ps --all --quiet n1 n2 n3)")
        until(lambda: "expired on" in shop.run("docker compose logs n2"), LIMIT_S)
        until(lambda: "kvraft-deploy renew" in shop.type(shown.BACKUP, check=False), LIMIT_S)
        assert not (shop.folder / "kvraft-backup.prom").exists()
        shop.run("docker start $(docker compose ps --all --quiet admin)")

        shop.type(shown.AWAIT)
        assert contents(shop.run, ADMIN_CONTAINER) == before
        shop.type(shown.BACKUP)
        metric, _ = (shop.folder / "kvraft-backup.prom").read_text().split()
        assert f"absent({metric})" in page("monitoring/backup-alerts.yml")

    def test_the_survivor_of_two_lost_volumes_is_rescued(self, shop, show):
        def attempt(command):
            return shop.run(command, check=False)

        shop.run(f"{ADMIN_CONTAINER} kvraft --timeout 60 put orders/last write")
        before = contents(shop.run, ADMIN_CONTAINER, "--endpoints n3:4379")
        shop.run("docker compose kill n1 n2 && docker compose rm --stop --force n1 n2")
        shop.type("docker volume rm shop_n1 shop_n2")
        until(lambda: "--data-dir" in rescue_refusal(attempt, ADMIN_CONTAINER, "n3:4379"))

        restore = shown.RESTORE.replace("backup.kvraft", "survivor.kvraft")
        for commands in (shown.RESCUE, restore, shown.RECOVER, shown.AWAIT):
            shop.type(commands)

        assert contents(shop.run, ADMIN_CONTAINER) == before
        shop.run(f"{ADMIN_CONTAINER} kvraft --timeout 60 put orders/next write")
        assert "snapshots" in shop.run("tar -tf survivor.tar")
        show(f"rescued all {len(before)} keys")
