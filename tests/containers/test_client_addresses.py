"""Clients in other languages on a real Kubernetes, with the addresses of docs/kubernetes.md."""

import re
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvraft.v1.kv_pb2 import PutRequest
from kvraft_client.testing import History, assert_linearizable
from tests.harness import tools
from tests.harness.waiting import until
from tests.interop.reference.client import CallError, ReferenceClient
from tests.interop.reference.workload import SLOWEST_S, TTL_MS, Workload
from tests.support.containers.chart import ADD_APPLICATION, APPLICATION, PAGE
from tests.support.containers.kubernetes_namespace import (
    CONTEXT,
    LIMIT_S,
    diagnosed,
    namespace,
    program,
    started_at,
    uids,
)
from tests.support.manual.guide import Page

pytestmark = [
    pytest.mark.skipif(not CONTEXT, reason="KVRAFT_TEST_KUBE_CONTEXT names no Kubernetes context"),
    pytest.mark.timeout(1_800),
]

INSTALL, _ = Page("kubernetes.md").take("Install")
*_, RESTART = Page("kubernetes.md").take("Upgrades and restarts")
ADDRESSES = re.findall(r"(?m)^\|.*\| `(.*:4379)` \| `?(\w+)`? \|$", PAGE)
(ENDPOINTS, TLS_NAME), STUB, (ETCD_ENDPOINTS, _) = ADDRESSES
CHANNEL = Page("other-languages.md").take("Channel", ["json"])
CA, PASSWORD = "/etc/kvraft/ca.crt", "a password for etcdctl"
ETCDCTL = ["/tmp/etcdctl", f"--endpoints={ETCD_ENDPOINTS}", f"--cacert={CA}"]
ETCDCTL += [f"--user=shop:{PASSWORD}", "--dial-timeout=60s", "--command-timeout=60s"]


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    with namespace(0, tmp_path_factory.mktemp("chart")) as kube:
        with diagnosed(kube):
            kube.run(INSTALL)
            kube.run(ADD_APPLICATION)
            passwd = "kvraft user passwd shop --new-password-file /dev/stdin"
            kube.run(f"kubectl exec -i deploy/kvraft-admin -- {passwd}", PASSWORD)
        yield kube


@pytest.fixture
def kube(installed):
    with diagnosed(installed):
        yield installed


class Application:
    """The manual's pod, with the Go reference client and etcdctl. Its main process is a stub."""

    def __init__(self, kube, **spec):
        self._kube, self._exec = kube, [kube.folder / "kubectl", "exec", "-i", "shop", "--"]
        kube.start_pod("shop", APPLICATION | spec, [*program("stub_writer"), *STUB, *CHANNEL])
        until(lambda: started_at(kube.get("pod shop")), LIMIT_S, "the application's pod")
        (driver,) = tools.reference_program("go", "driver")
        for name, file in {"driver": driver, "etcdctl": tools.etcdctl()}.items():
            install = [*self._exec, "install", "/dev/stdin", f"/tmp/{name}"]
            subprocess.run(install, input=Path(file).read_bytes(), check=True)

    def reference_client(self, endpoints=ENDPOINTS):
        token = (self._kube.folder / "shop.token").read_text().strip()
        command = [*self._exec, "/tmp/driver"]
        return ReferenceClient("go", endpoints, command, ca=CA, serverName=TLS_NAME, token=token)

    def etcdctl(self, *words):
        command = [*self._exec, *ETCDCTL, *words]
        return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True)

    @contextmanager
    def etcd_lease(self):
        """Let one process of etcdctl renew a lease, and check that the lease outlasts the block."""
        _, lease, *_ = self.etcdctl("lease", "grant", str(TTL_MS // 1000)).split()
        command = [*self._exec, *ETCDCTL, "lease", "keep-alive", lease]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
            try:
                yield
                assert "remaining" in self.etcdctl("lease", "timetolive", lease)
            finally:
                process.kill()

    def await_stub_at(self, pods, *, except_for=0):
        """Wait until all but `except_for` of the pods have acknowledged a new write of the stub."""

        def nodes():
            return self._kube.run("kubectl logs shop").split()

        known = len(nodes())
        what = f"the stub writes through {pods}"
        until(lambda: len({*pods} - {*nodes()[known:]}) <= except_for, LIMIT_S, what)


@contextmanager
def frozen(kube, pod):
    """Stop the node, which is the only child of the container's shell."""
    send = f"kubectl exec {pod} -- sh -c 'kill -{{}} $(cat /proc/1/task/1/children)'"
    kube.run(send.format("STOP"))
    try:
        yield
    finally:
        kube.run(send.format("CONT"))


def test_clients_work_through_a_rolling_restart_and_with_a_frozen_pod(kube, show):
    application, history, pods = Application(kube), History(), uids(kube.pods())
    application.await_stub_at(pods)
    with application.reference_client() as client:
        with Workload(client, "shop/", history) as workload:
            with application.etcd_lease():
                kube.run(RESTART)
            assert not pods.items() & uids(kube.pods()).items()
            # gRPC's last DNS query may have come while the last pod had no address.
            application.await_stub_at(pods, except_for=1)
            workload.await_progress()
            show(f"rolling restart: slowest call {workload.slowest}")

            with frozen(kube, victim := workload.node()):
                end = time.monotonic() + TTL_MS / 1000 + 1
                workload.await_progress()
                assert workload.node() != victim
                application.await_stub_at(pods.keys() - {victim}, except_for=1)
                application.etcdctl("put", "shop/etcd", "v")
                time.sleep(max(0, end - time.monotonic()))  # the freeze must outlast the leases
            workload.await_progress()
        show(f"frozen pod: {len(workload.increments)} increments; slowest call {workload.slowest}")
        workload.check()

    assert_linearizable(history)
    assert workload.slowest[0] < SLOWEST_S


def test_the_lists_of_endpoints_work_while_dns_has_only_old_addresses(kube):
    names = ["kvraft-peers", *(f"{pod}.kvraft-peers" for pod in kube.pods())]
    application = Application(kube, hostAliases=[{"ip": "127.0.0.1", "hostnames": names}])
    request = PutRequest(key=b"shop/stale", value=b"written")

    with application.reference_client("kvraft-peers:4379") as client, pytest.raises(CallError):
        client.call(request, timeout_s=2)
    with application.reference_client() as client:
        client.call(request)

    assert application.etcdctl("get", "shop/stale", "--print-value-only") == "written\n"
