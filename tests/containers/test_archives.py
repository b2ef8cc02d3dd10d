"""The archiver of the Compose project and of the chart restores a store whose volumes are lost."""

import json
import re
import shutil

import pytest

from tests.harness.waiting import until
from tests.support.containers import chart
from tests.support.containers.docker_sandbox import Sandbox, has_engine
from tests.support.containers.kubernetes_namespace import CONTEXT, LIMIT_S, diagnosed, namespace
from tests.support.manual import docker_pages as shown
from tests.support.manual.doc_examples import blocks

pytestmark = pytest.mark.timeout(1_800)

ORDERS = ["orders/1", "orders/2"]


def has_archived(run, check, revision):
    """Return whether a command of the manual finds a revision. It fails before the first base."""
    found = re.search(r"^\{.*", run(f"{check} -o json || true"), re.MULTILINE)
    return found and json.loads(found[0])["periods"][-1]["last_revision"] >= revision


def write_orders(kvraft, start_archiver, run, check):
    """Write one order into the base, and one into the log."""
    for key in ORDERS:
        kvraft(f"put {key} paid")
        revision = json.loads(kvraft(f"get {key} -o json"))["mod_revision"]
        if key == ORDERS[0]:
            start_archiver()
        until(
            lambda wanted=revision: has_archived(run, check, wanted), LIMIT_S, f"{key} is archived"
        )


def test_the_compose_service_restores_a_lost_store(tmp_path):
    if not has_engine():
        pytest.skip("`docker` reaches no engine, or has no Compose")
    shop, (check, restore) = Sandbox(tmp_path), shown.ARCHIVE_RESTORE.splitlines()

    def kvraft(words):
        return shop.run(f"docker compose exec -T admin kvraft --timeout 60 {words}")

    try:
        shop.write("compose.yaml", shown.CLOSED_PROJECT)
        shop.type(shown.BUILD + shown.CLOSED_START)
        assert "archive" not in shop.run("docker compose ps --services").split()
        write_orders(kvraft, lambda: shop.type(shown.ARCHIVE_START), shop.run, check)

        shop.run("docker compose kill n1 n2 n3 && docker compose rm --force n1 n2 n3")
        shop.type("docker volume rm shop_n1 shop_n2 shop_n3")
        shop.type(restore)
        shop.type(shown.RESTORE)
        shop.type(shown.RECOVER)
        shop.type(shown.AWAIT)

        assert re.findall(r"orders/\d+", kvraft("list --prefix orders/")) == ORDERS
        until(lambda: "timelines of 2 clusters" in shop.run(check, check=False), LIMIT_S)
    finally:
        print(shop.logs())  # noqa: T201 - pytest shows the logs if the test has failed
        shop.close()


@pytest.mark.skipif(not CONTEXT, reason="KVRAFT_TEST_KUBE_CONTEXT names no Kubernetes context")
def test_the_chart_restores_a_lost_store(tmp_path_factory):
    install = blocks(chart.PAGE, "sh")[0]
    into_new_namespace = shown.only(blocks(chart.PAGE, "sh"), "restore=true")
    enable = shown.only(shown.ARCHIVING, "helm upgrade")
    check, restore = shown.only(shown.ARCHIVING, "kubectl exec").splitlines()
    old_folder, new_folder = tmp_path_factory.mktemp("old"), tmp_path_factory.mktemp("new")

    with namespace(0, old_folder) as old, diagnosed(old):
        old.run(install)
        assert old.attempt("kubectl get deploy/kvraft-archive").returncode
        write_orders(
            lambda words: chart.kvraft(old, words), lambda: old.run(enable), old.run, check
        )

        nodes = "--selector app.kubernetes.io/name=kvraft"
        old.run(f"kubectl delete pvc {nodes} --wait=false && kubectl delete pod {nodes}")
        old.run("kubectl delete pod --selector app.kubernetes.io/name=kvraft-archive")
        old.run("kubectl rollout status deploy/kvraft-archive")  # it runs although no node serves
        until(lambda: not old.attempt(check).returncode, LIMIT_S, "the archiver's new pod")
        old.run(restore)

    with namespace(0, new_folder) as new, diagnosed(new):
        shutil.copy(old_folder / "backup.kvraft", new_folder)
        new.run(into_new_namespace.replace("restore=true", "restore=true,archive.enabled=true"))

        assert re.findall(r"orders/\d+", chart.kvraft(new, "list --prefix orders/")) == ORDERS
        revision = json.loads(chart.kvraft(new, "get orders/2 -o json"))["mod_revision"]
        until(lambda: has_archived(new.run, check, revision), LIMIT_S, "the new store's archive")
