"""Kubernetes keeps its state in kvraft, also while kvraft's leader is killed.

The cluster has no nodes, so its pods stay pending.
"""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import quote

import pytest

from tests.compat.kubernetes_control_plane import (
    STORE_FAILURE,
    ControlPlane,
    api_server_access,
    store_flags,
)
from tests.compat.programs import LIMIT_S, endpoints_of, environment
from tests.harness import tools
from tests.harness.commands import combined
from tests.harness.waiting import until

NAMESPACES = "/api/v1/namespaces"
PODS, MAPS, EVENTS = (f"{NAMESPACES}/shop/{each}" for each in ("pods", "configmaps", "events"))
DEPLOYMENTS = "/apis/apps/v1/namespaces/shop/deployments"
ORDERS = "/apis/shop.test/v1/namespaces/shop/orders"
REPLICAS = 100


def item(name, **fields):
    return {"metadata": {"name": name}, **fields}


def order(name, **fields):
    return item(name, apiVersion="shop.test/v1", kind="Order", **fields)


def version_of(found):
    return found["metadata"]["resourceVersion"]


def create_a_namespace_once(plane):
    plane.call("POST", NAMESPACES, item("shop"))
    assert plane.call("POST", NAMESPACES, item("shop"), also=409)["reason"] == "AlreadyExists"


def define_a_custom_resource(plane):
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "shop.test",
        "names": {"kind": "Order", "plural": "orders"},
        "scope": "Namespaced",
        "versions": [{"name": "v1", "schema": schema, "served": True, "storage": True}],
    }
    definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    plane.call("POST", definitions, item("orders.shop.test", spec=spec))
    until(lambda: plane.serves(ORDERS), LIMIT_S)
    for number in range(40):
        plane.call("POST", ORDERS, order(f"order-{number:02}"))


def deploy(plane):
    labels = {"app": "web"}
    pod = {"containers": [{"name": "web", "image": "absent.invalid/web"}]}
    template = {"metadata": {"labels": labels}, "spec": pod}
    spec = {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template}
    plane.call("POST", DEPLOYMENTS, item("web", spec=spec))
    until(lambda: len(plane.names(PODS)) == REPLICAS, LIMIT_S)
    until(lambda: plane.names(EVENTS), LIMIT_S)


def store_large_objects(plane):
    for path, make, size in ((MAPS, item, 1 << 20), (ORDERS, order, 1_450_000)):
        plane.call("POST", path, make("large", data={"text": "a" * size}))
        plane.call("PATCH", f"{path}/large", {"data": {"text": "b" * size}})
        assert plane.call("GET", f"{path}/large")["data"] == {"text": "b" * size}
        plane.call("DELETE", f"{path}/large")
    refusal = plane.call("POST", ORDERS, order("huge", data="a" * 1_700_000), also=500)
    assert "too large" in refusal["message"]


def lose_no_concurrent_update(plane):
    def add(name):
        while name not in (current := plane.call("GET", f"{MAPS}/shared"))["data"]:
            current["data"][name] = ""
            plane.call("PUT", f"{MAPS}/shared", current, also=409)

    names = [f"writer-{number}" for number in range(40)]
    plane.call("POST", MAPS, item("shared", data={"first": ""}))
    with ThreadPoolExecutor(4) as writers:
        list(writers.map(add, names))
    assert plane.call("GET", f"{MAPS}/shared")["data"].keys() == {"first", *names}


def list_from_a_current_cache(plane):
    """The cache of an unchanged resource advances only through the store's progress reports."""
    cached = 'apiserver_watch_cache_consistent_read_total{fallback="false".*"secrets".*"true"'
    before = plane.metric(cached)
    for number in range(10):
        plane.call("POST", MAPS, item(f"new-{number}"))
        assert f"new-{number}" in plane.names(MAPS)
        plane.names("/api/v1/secrets")
    assert plane.metric(cached) - before >= 8  # a list during an election may bypass the cache


def read_pages_of_one_revision(plane):
    expected, names = plane.names(ORDERS), []
    page = plane.call("GET", f"{ORDERS}?limit=7")
    plane.call("DELETE", f"{ORDERS}/{expected[-1]}")
    while True:
        names += [each["metadata"]["name"] for each in page["items"]]
        assert page["metadata"].get("remainingItemCount", 0) == len(expected) - len(names)
        if not (token := page["metadata"].get("continue")):
            break
        page = plane.call("GET", f"{ORDERS}?limit=7&continue={quote(token)}")
    assert names == expected


def replay_the_creation_of_the_pods(plane, start):
    events = plane.watch(PODS, start, REPLICAS)
    versions = [int(version_of(event["object"])) for event in events]
    assert [event["type"] for event in events] == ["ADDED"] * REPLICAS
    assert versions == sorted(set(versions))


def scale_down_and_delete_the_namespace(plane):
    plane.call("PATCH", f"{DEPLOYMENTS}/web", {"spec": {"replicas": 10}})
    until(lambda: len(plane.names(PODS)) == 10, LIMIT_S)
    plane.call("DELETE", f"{NAMESPACES}/shop")
    until(lambda: "shop" not in plane.names(NAMESPACES), LIMIT_S)


@pytest.fixture(scope="session")
def programs(request):
    return tools.kubernetes(request.param) if hasattr(request, "param") else tools.kubernetes()


@pytest.fixture
def access(tmp_path_factory):
    is_etcd = os.environ.get("KVRAFT_TEST_STORE") == "etcd"
    return api_server_access(tmp_path_factory.mktemp("certificates"), is_etcd=is_etcd)


@pytest.fixture
def plane(programs, store, access, tmp_path):
    with closing(ControlPlane(programs, tmp_path, store_flags(store, access))) as started:
        yield started


@pytest.mark.parametrize("store", ["open"], indirect=True)
def test_the_api_server_stores_objects(plane):
    plane.restart("--watch-cache=false")
    create_a_namespace_once(plane)
    define_a_custom_resource(plane)
    lose_no_concurrent_update(plane)
    read_pages_of_one_revision(plane)

    assert STORE_FAILURE.findall(plane.log()) == []


def test_the_control_plane_works_through_restarts_and_compaction(plane):
    plane.restart("--event-ttl=20s")
    plane.start_controllers()
    create_a_namespace_once(plane)
    start = version_of(plane.call("GET", PODS))
    pods_at_start = f"{PODS}?resourceVersion={start}&resourceVersionMatch=Exact"
    define_a_custom_resource(plane)
    deploy(plane)
    store_large_objects(plane)
    lose_no_concurrent_update(plane)
    list_from_a_current_cache(plane)
    read_pages_of_one_revision(plane)
    replay_the_creation_of_the_pods(plane, start)

    plane.restart("--watch-cache=false")  # pages and old watches now reach the store
    assert (len(plane.names(PODS)), plane.names(pods_at_start)) == (REPLICAS, [])
    read_pages_of_one_revision(plane)
    replay_the_creation_of_the_pods(plane, start)
    until(lambda: not plane.names(EVENTS), LIMIT_S)  # their leases expire

    plane.restart("--watch-cache-sizes=pods#0", "--etcd-compaction-interval=3s")
    plane.start_controllers()
    until(lambda: plane.call("GET", pods_at_start, also=410).get("code") == 410, LIMIT_S)
    assert [event["object"]["code"] for event in plane.watch(PODS, start, 2)] == [410]
    scale_down_and_delete_the_namespace(plane)

    print(f"calls repeated after a lost connection: {plane.repeated_calls}")
    assert STORE_FAILURE.findall(plane.log()) == []


@pytest.mark.long
@pytest.mark.parametrize("programs", ["1.23"], indirect=True)
@pytest.mark.parametrize("store", ["open", "closed"], indirect=True)
def test_release_1_23_works(plane):
    """This release was built with etcd's Go client 3.5.0."""
    plane.restart("--watch-cache=false")
    plane.start_controllers()
    create_a_namespace_once(plane)
    start = version_of(plane.call("GET", PODS))
    define_a_custom_resource(plane)
    deploy(plane)
    lose_no_concurrent_update(plane)
    read_pages_of_one_revision(plane)
    replay_the_creation_of_the_pods(plane, start)
    scale_down_and_delete_the_namespace(plane)

    assert plane.call("GET", "/version")["minor"].startswith("23")
    assert STORE_FAILURE.findall(plane.log()) == []


@pytest.mark.parametrize("store", ["closed"], indirect=True)
def test_kubeadm_accepts_the_cluster_as_an_external_etcd(programs, store, access, tmp_path):
    """The checks of the host fail here, so all errors become warnings. The empty PATH and the
    missing socket keep kubeadm away from the host's services.
    """
    files = {"caFile": "ca.pem", "certFile": "kube-apiserver.pem", "keyFile": "kube-apiserver.key"}
    external = {name: str(access.tls / file) for name, file in files.items()}
    external["endpoints"] = [f"https://{each}" for each in endpoints_of(store)]
    node = {"name": "localhost", "criSocket": f"unix://{tmp_path}/none", "imagePullPolicy": "Never"}
    release = subprocess.check_output(
        [programs / "kubeadm", "version", "-oshort"], text=True
    ).strip()
    settings = {
        "InitConfiguration": {
            "nodeRegistration": node,
            "localAPIEndpoint": {"advertiseAddress": "198.51.100.1"},
        },
        "ClusterConfiguration": {"kubernetesVersion": release, "etcd": {"external": external}},
    }
    (file := tmp_path / "kubeadm.yaml").write_text(
        "\n---\n".join(
            json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": kind, **fields})
            for kind, fields in settings.items()
        )
    )
    words = ["init", "phase", "preflight", "--dry-run", "--ignore-preflight-errors=all", "-v=1"]

    done = combined(
        [programs / "kubeadm", *words, f"--config={file}"],
        env=environment(PATH="", KUBEADM_INIT_DRYRUN_DIR=tmp_path),
    )

    assert done.returncode == 0, done.stdout
    assert "validating the external etcd version" in done.stdout
    assert "ExternalEtcd" not in done.stdout
