"""The reference clients keep their guarantees while the node that they use fails."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import cycle, permutations, product
from uuid import uuid4

import pytest
import trustme

from kvraft_client.testing import History, assert_linearizable
from tests.harness.cluster import Cluster, Tls
from tests.harness.commands import captured
from tests.harness.relay import Cut, Relay
from tests.harness.tools import REFERENCE_CLIENTS, reference_client
from tests.harness.waiting import until
from tests.interop.reference.client import ReferenceClient
from tests.interop.reference.workload import SLOWEST_S, TTL_MS, Workload
from tests.support.namespaces import unshared
from tests.support.processes.closable import wait_until_closable

# The first test of a client downloads and compiles it.
pytestmark = pytest.mark.timeout(900)


class Site:
    """A cluster whose links can be cut, and the settings of its clients."""

    def __init__(self, stack: ExitStack, folder, kind: str) -> None:
        """A `closed` site has TLS and access control. A `balanced` site has a TCP balancer."""
        self._is_balanced = kind == "balanced"
        tls = issue_certificate(folder) if kind == "closed" else None
        self.cluster = Cluster(folder / "nodes", tls=tls, metrics=True)
        self._links = {}
        for source, target in permutations(self.cluster, 2):
            self._links[source, target] = link = stack.enter_context(Relay(target.peer))
            source.options += ["--dial", f"{target.name}={link.endpoint}"]
        stack.enter_context(self.cluster).start()
        self._routes, self._settings = {}, {}
        if tls:
            self._close({name: str(file) for name, file in tls._asdict().items()})

    def _close(self, files) -> None:
        wait_until_closable(self.cluster.endpoints, **files)
        with self.cluster.client(**files) as kv:
            kv.access.add_user("admin", roles="admin")
            kv.access.set_role("shop", ["read,write shop/", "lock shop/"])
            kv.access.add_user("shop", roles="shop")
            admin = files | {"token": kv.access.create_token("admin").secret}
            token = kv.access.create_token("shop").secret
            self._settings = files | {"token": token, "serverName": "kvraft"}
        with self.cluster.client(**admin) as kv:
            kv.access.set_mode("on")

    def clients(self, stack: ExitStack, **settings) -> list[ReferenceClient]:
        clients = []
        for language in REFERENCE_CLIENTS:
            self._routes[language] = route = stack.enter_context(Relay(self.cluster.endpoints))
            if self._is_balanced:
                route.offer(*(node.endpoint for node in self.cluster))
            endpoints = route.endpoint if self._is_balanced else route.endpoints
            client = ReferenceClient(language, endpoints, **self._settings, **settings)
            clients.append(stack.enter_context(client))
        return clients

    def node_of(self, workload: Workload, role: str):
        """Break a client's connections until it uses a node of this role, and return that node."""

        def arrived():
            node = self.cluster[workload.node()]
            if (self.cluster.leader() is node) == (role == "leader"):
                return node
            for state in (Cut.RESET, None):
                self._routes[workload.client.language].cut(state)
            return None

        return until(arrived)

    @contextmanager
    def _cut(self, links):
        for link in links:
            link.cut(Cut.STALL)
        try:
            yield
        finally:
            for link in links:
                link.cut(None)

    def isolated(self, node):
        return self._cut([link for ends, link in self._links.items() if node in ends])

    def deaf(self, node):
        """A one-way cut: the node passes writes on, but never learns that they were applied."""
        return self._cut([link for (_, target), link in self._links.items() if target is node])

    @contextmanager
    def frozen(self, node):
        node.pause()
        try:
            yield
        finally:
            node.resume()

    @contextmanager
    def killed(self, node):
        node.kill()
        yield
        node.start()


FAULTS = (
    (Site.isolated, "leader"),
    (Site.isolated, "follower"),
    (Site.deaf, "leader"),
    (Site.frozen, "follower"),
    (Site.frozen, "leader"),
    (Site.killed, "leader"),
)


def issue_certificate(folder) -> Tls:
    authority, files = trustme.CA(), Tls(*(folder / name for name in Tls._fields))
    issued = authority.issue_cert("kvraft", "127.0.0.1")
    parts = authority.cert_pem, issued.cert_chain_pems[0], issued.private_key_pem
    for part, file in zip(parts, files, strict=True):
        part.write_to_path(file)
    return files


@pytest.fixture
def site(request, tmp_path):
    with ExitStack() as stack:
        yield Site(stack, tmp_path, request.param)


def await_progress(workloads) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(Workload.await_progress, workloads))


@pytest.mark.exclusive
@pytest.mark.parametrize(
    ("site", "form"),
    [
        ("closed", "short"),
        ("closed", "full"),
        ("balanced", "short"),
        pytest.param("open", "full", marks=pytest.mark.long),
    ],
    indirect=["site"],
)
def test_the_clients_keep_their_guarantees(site, form):
    """The full form aims each fault at each client, and for longer than the TTL of the leases."""
    prefix, history, is_full = f"shop/{uuid4().hex}/", History(), form == "full"
    with ExitStack() as stack:
        workloads = [Workload(client, prefix, history) for client in site.clients(stack)]
        with ExitStack() as running:
            for workload in workloads:
                running.enter_context(workload)
            plan = product(FAULTS, workloads) if is_full else zip(FAULTS, cycle(workloads))
            for (fault, role), target in plan:
                with fault(site, site.node_of(target, role)):
                    end = time.monotonic() + is_full * (TTL_MS / 1000 + 1)
                    await_progress(workloads)
                    time.sleep(max(0, end - time.monotonic()))
                site.cluster.wait_ready()
            for node in site.cluster:
                assert node.stop() == 0
                site.cluster.start()
                await_progress(workloads)
            while is_full and min(len(each.increments) for each in workloads) < 5_000:
                await_progress(workloads)
        for each in workloads:
            print(each.client.language, len(each.increments), "increments; slowest:", each.slowest)
            each.check()

    assert_linearizable(history)
    numbers = [number for _, number in sorted(hold for each in workloads for hold in each.holds)]
    assert numbers == list(range(1, len(numbers) + 1))
    assert max((*each.slowest, each.client.language) for each in workloads)[0] < SLOWEST_S


@pytest.mark.parametrize("site", ["closed"], indirect=True)
def test_a_client_without_request_ids_is_convicted(site):
    """After the cut, the leader may replicate only one more entry, which must have an increment."""
    with ExitStack() as stack:
        for client in site.clients(stack, withoutRequestIds=True):
            prefix = f"shop/{uuid4().hex}/"
            with Workload(client, prefix, History(), only_increments=True) as workload:
                workload.await_progress()
                with site.deaf(site.node_of(workload, "leader")):
                    workload.await_progress()
                site.cluster.wait_ready()

            assert workload.surplus() > 0
            with pytest.raises(AssertionError, match="lost or repeated"):
                workload.check()


ONE_NAME = """
import sys
from kvraft.v1.kv_pb2 import PutRequest
from tests.harness.cluster import Cluster
from tests.interop.reference.client import ReferenceClient

with Cluster() as cluster:
    for number, node in enumerate(cluster, 1):
        node.endpoint = f"127.0.0.{number}:4379"
    cluster.start()
    with ReferenceClient(sys.argv[1], "nodes.test:4379") as client:
        node = cluster[client.call(PutRequest(key=b"k")).header.node]
        for _ in range(3):
            node.pause()
            successor = cluster[client.call(PutRequest(key=b"k")).header.node]
            node.resume()
            cluster.wait_ready()
            node = successor
"""


@pytest.mark.parametrize("language", REFERENCE_CLIENTS)
def test_one_name_leads_to_all_nodes(language, tmp_path):
    reference_client(language)  # the namespace has no network
    (tmp_path / "hosts").write_text("".join(f"127.0.0.{it} nodes.test\n" for it in (1, 2, 3)))
    setup = f"ip link set lo up && mount --bind {tmp_path}/hosts /etc/hosts"
    apart = unshared("--net", "--mount", "--map-root-user", setup=setup)

    done = captured([*apart, "env", "RESOLV_MULTI=on", sys.executable, "-c", ONE_NAME, language])

    assert done.returncode == 0, done.stderr
