"""docs/kubernetes-platforms.md on a real Kubernetes."""

import json
from contextlib import contextmanager

import pytest
import trustme
import yaml

from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.containers import argo_cd
from tests.support.containers.chart import (
    ADD_APPLICATION,
    APPLICATION,
    HOOK_LOG,
    kvraft,
    secrets_of,
)
from tests.support.containers.kubernetes_namespace import (
    CONTEXT,
    IMAGE,
    LIMIT_S,
    MANIFEST,
    SELECTOR,
    container_of,
    diagnosed,
    is_ready,
    namespace,
    uids,
)
from tests.support.manual.doc_examples import blocks
from tests.support.net.revocation_lists import crl

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not CONTEXT, reason="KVRAFT_TEST_KUBE_CONTEXT names no Kubernetes context"),
    pytest.mark.timeout(1_800),
]

PAGE = (ROOT / "docs/kubernetes-platforms.md").read_text()
INSTALL_PARENT, COPY_CA = blocks(PAGE, "sh")
SETTINGS, CLIENT_CERTIFICATES, EXTRA_HOSTS, DEPENDENCY, PARENT_VALUES = map(
    yaml.safe_load, blocks(PAGE, "yaml")
)
SHOP = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      tolerations: {{ toJson .Values.kvraft.tolerations }}
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      volumes: [{name: ca, secret: {secretName: kvraft-ca}}]
      containers:
        - name: shop
          image: {{ .Values.kvraft.image }}
          command:
            - bash
            - -c
            - |
              until kvraft put state new && kvraft cas state open --expect-value new
              do sleep 1; done
              touch /tmp/ready && sleep infinity
          readinessProbe: {exec: {command: [test, -e, /tmp/ready]}, periodSeconds: 2}
          env:
            - {name: KVRAFT_ENDPOINTS, value: "kvraft:4379"}
            - {name: KVRAFT_TLS_CA, value: /ca/ca.crt}
            - {name: KVRAFT_TOKEN, valueFrom: {secretKeyRef: {name: kvraft-admin, key: token}}}
          volumeMounts: [{name: ca, mountPath: /ca}]
          resources: {requests: {cpu: 50m}, limits: {cpu: 1}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
"""
BACKUPS = {"backup": {"schedule": "@yearly"}}
USERS_CA = "secret generic users-ca --from-file ca.crt --from-file ca.crl"
PYTHON = "kubectl exec -i deploy/kvraft-admin -- python -"
READ_WITH_CERTIFICATE = """
import http.client, pathlib, socket, ssl
pathlib.Path("/tmp/user.pem").write_bytes({pem!r})
context = ssl.create_default_context(cafile="/etc/kvraft/client/ca.crt")
context.load_cert_chain("/tmp/user.pem")
connection = http.client.HTTPConnection({host!r})
plain = socket.create_connection(("kvraft", 4381), 60)
connection.sock = context.wrap_socket(plain, server_hostname={host!r})
connection.request("GET", "/v1/kv/greeting")
print(connection.getresponse().status)
"""


@pytest.fixture
def kube(tmp_path):
    with namespace(0, tmp_path) as created, diagnosed(created):
        yield created


@contextmanager
def tainted(kube):
    kube.run("kubectl taint nodes --all pool=db:NoSchedule")
    try:
        yield
    finally:
        kube.run("kubectl taint nodes --all pool=db:NoSchedule-")


def cluster_id(kube):
    (only,) = {node["cluster_id"] for node in json.loads(kvraft(kube, "status -o json"))["nodes"]}
    return only


def test_a_namespace_administrator_installs_a_parent_chart_under_restrictions(kube, tmp_path):
    parent, values = tmp_path / "shop", PARENT_VALUES["kvraft"] | BACKUPS | {"image": IMAGE}
    (parent / "templates").mkdir(parents=True)
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", **DEPENDENCY}
    (parent / "Chart.yaml").write_text(yaml.safe_dump(chart))
    (parent / "values.yaml").write_text(yaml.safe_dump({"kvraft": values}))
    (parent / "templates/shop.yaml").write_text(SHOP)
    kube.run(f"kubectl label namespace {kube.name} pod-security.kubernetes.io/enforce=restricted")
    kube.run("kubectl create quota cpu --hard limits.cpu=13")
    kube.run("kubectl create rolebinding owner --clusterrole admin --user owner")

    with tainted(kube):
        kube.run(f"{INSTALL_PARENT.strip()} --kube-as-user owner")
        kube.run("kubectl create job backup --from cronjob/kvraft-backup")
        kube.run(f"kubectl wait --for condition=complete job/backup --timeout {LIMIT_S}s")

    assert "open" in kvraft(kube, "get state").split()
    assert kube.run("kubectl exec kvraft-0 -- id -u").strip() == "1000680000"
    assert "runAsGroup" not in kube.pods()["kvraft-0"]["spec"]["securityContext"]
    assert "kvraft-setup" not in kube.run("kubectl get secrets")
    assert kube.run("kubectl get roles -o name").split() == [
        "role.rbac.authorization.k8s.io/kvraft-admin"
    ]

    kube.run(ADD_APPLICATION)
    (tmp_path / "other").mkdir()
    with namespace(0, tmp_path / "other") as other:
        kube.run(COPY_CA.replace("--namespace shop", f"--namespace {other.name}"))
        other.run("kubectl create secret generic shop-kvraft --from-file token=../shop.token")
        spec = json.dumps(APPLICATION).replace("kvraft:4379", f"kvraft.{kube.name}.svc:4379")
        other.start_pod("shop", json.loads(spec), ["kvraft", "put", "shop/other", "yes"])
        other.run("kubectl wait pod shop --for jsonpath={.status.phase}=Succeeded --timeout 240s")
    assert "yes" in kvraft(kube, "get shop/other").split()


def test_syncs_in_the_order_of_argo_cd_give_one_cluster(kube, tmp_path):
    def state():
        return cluster_id(kube), uids(kube.claims()), kvraft(kube, "get greeting")

    values = BACKUPS | {"image": IMAGE}
    argo_cd.sync(kube, values)
    kvraft(kube, "put greeting hello")
    first, secrets, pods = state(), secrets_of(kube), uids(kube.pods())

    argo_cd.sync(kube, values)
    assert (state(), secrets_of(kube), uids(kube.pods())) == (first, secrets, pods)

    users = trustme.CA()
    users.cert_pem.write_to_path(tmp_path / "ca.crt")
    (tmp_path / "ca.crl").write_bytes(crl(users))
    kube.run(f"kubectl create {USERS_CA}")
    values |= SETTINGS | CLIENT_CERTIFICATES
    values["podSecurityContext"] = {"runAsUser": 2000, "fsGroup": 2000}
    objects = argo_cd.sync(kube, values)
    assert (state(), secrets_of(kube)) == (first, secrets)
    assert not pods.items() & uids(kube.pods()).items()

    argo_cd.delete(kube, objects)  # as a prune of the whole application does
    kube.await_pods(0)
    assert secrets_of(kube) == secrets
    argo_cd.sync(kube, values := values | EXTRA_HOSTS)
    assert state() == first
    kvraft(kube, "user add ann --role admin --certificate ann.example.com")
    ann = users.issue_cert("ann.example.com")
    pem = ann.private_key_and_cert_chain_pem.bytes()
    code = READ_WITH_CERTIFICATE.format(pem=pem, host=EXTRA_HOSTS["extraHosts"][0])
    assert kube.run(PYTHON, code).strip() == "200"

    ann.cert_chain_pems[0].write_to_path(tmp_path / "ann.crt")
    (tmp_path / "ca.crl").write_bytes(crl(users, tmp_path / "ann.crt"))
    kube.run(f"kubectl create {USERS_CA} --dry-run=client -o yaml | kubectl replace -f -")
    kube.run(f"kubectl annotate pods {SELECTOR} updated=now")  # spares the kubelet's delay
    until(lambda: kube.attempt(PYTHON, code).returncode, LIMIT_S, "a refusal of the certificate")
    assert "is revoked" in kube.run(f"kubectl logs {SELECTOR}")

    secrets = secrets_of(kube)
    kube.run(f"kubectl delete pvc {SELECTOR} --wait=false && kubectl delete pod {' '.join(pods)}")
    argo_cd.sync(kube, values, phases=("PreSync",))  # the phase Sync would time out
    empty = kube.await_pods(3, lambda pod: container_of(pod).get("started"))
    assert secrets_of(kube) == secrets, "the hook has planned a setup"
    assert not any(map(is_ready, empty.values()))


def test_kubectl_apply_fails_and_names_the_plain_manifest(kube):
    done = kube.attempt(
        f"helm template kvraft deploy/chart --set image={IMAGE} | kubectl apply -f -"
    )

    assert done.returncode
    assert MANIFEST in done.stderr
    until(lambda: MANIFEST in kube.attempt(HOOK_LOG).stdout, LIMIT_S, "the hook's refusal")
    assert not secrets_of(kube)
