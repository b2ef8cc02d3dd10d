"""The manual's configurations for nginx, in the system's version and in a current one."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import grpc
import pytest

from kvraft.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster import Cluster
from tests.harness.relay import Relay
from tests.support.net import nginx
from tests.support.net.grpc_proxies import grpc_proxy

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

WRITES = 12
TIMEOUT_S = 30
"""Far above the configurations' connect timeouts, and far below their read timeouts."""


@pytest.fixture(scope="module")
def node():
    """One node stands for all three machines, because nginx cannot tell the difference."""
    with Cluster(size=1, http=True) as cluster:
        yield cluster.start()[0]


@contextmanager
def over_http(addresses, folder, version):
    def put(key):
        with closing(HTTPConnection(fronts.shown, timeout=TIMEOUT_S)) as connection:
            connection.request("PUT", f"/v1/kv/{key}", "v")
            assert connection.getresponse().status == 201

    with nginx.in_front_of(addresses, folder, version) as fronts:
        yield put


@contextmanager
def over_grpc(addresses, folder, version):
    with (
        grpc_proxy(f"{version}-nginx", ",".join(addresses), folder) as address,
        grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel,
    ):
        kv = kv_pb2_grpc.KVServiceStub(channel)
        yield lambda key: kv.Put(kv_pb2.PutRequest(key=key.encode()), timeout=TIMEOUT_S)


@pytest.mark.parametrize("version", nginx.VERSIONS)
@pytest.mark.parametrize("through", [over_http, over_grpc])
@pytest.mark.tier("release")
def test_writes_skip_a_lost_machine(node, tmp_path, version, through):
    address = node.http if through is over_http else node.endpoint
    keys = [f"{tmp_path.name}/{number}" for number in range(2 * WRITES)]
    with (
        ThreadPoolExecutor(WRITES) as pool,
        Relay(address) as machine,
        through([machine.endpoint, address, address], tmp_path, version) as put,
    ):
        list(pool.map(put, keys[:WRITES]))
        assert machine.dialed
        machine.power_off()
        list(pool.map(put, keys[WRITES:]))

    with node.client() as kv:
        assert [kv.get(key).version for key in keys] == [1] * len(keys)
