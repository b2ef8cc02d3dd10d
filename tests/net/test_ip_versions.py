"""Listeners on [::] serve IPv4-only, IPv6-only and dual-stack hosts, each a network namespace."""

import sys

import pytest

from tests.harness.commands import captured
from tests.harness.tiers import sampled
from tests.support.namespaces import unshared

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

IPV4, IPV6 = "192.0.2.1", "[2001:db8::1]"
ADD_IPV4 = "ip address add 192.0.2.1/32 dev lo"
ADD_IPV6 = "ip address add 2001:db8::1/128 dev lo nodad"
DISABLE_IPV6 = "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6"

SCRIPT = """
import sys, urllib.request
from pathlib import Path
from tests.harness.cluster import Cluster

folder, wildcard, *hosts = sys.argv[1:]
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

with Cluster(Path(folder), options=["--insecure"], http=True, metrics=True) as cluster:
    for n, node in enumerate(cluster, 1):
        node.peer, node.relay = f"[::]:40{n}0", f"{hosts[n % len(hosts)]}:40{n}0"
        node.endpoint = f"{wildcard}:40{n}1"
        node.http, node.metrics = f"[::]:40{n}2", f"[::]:40{n}3"
    for node in cluster:
        node.start()
    for host in hosts:
        for n, node in enumerate(cluster, 1):
            node.endpoint, node.metrics = f"{host}:40{n}1", f"{host}:40{n}3"
            cluster.wait_ready([node])
            node.logged("serving HTTP")
            opener.open(f"http://{host}:40{n}2/livez").close()
            with node.client() as kv:
                kv.put("key", host)
"""


@pytest.mark.parametrize("wildcard", sampled(["[::]", "0.0.0.0"], "[::]"))
@pytest.mark.parametrize(
    ("commands", "hosts"),
    [
        ([DISABLE_IPV6, ADD_IPV4], [IPV4]),
        ([ADD_IPV6], [IPV6]),
        ([ADD_IPV4, ADD_IPV6], [IPV4, IPV6]),
    ],
    ids=["IPv4 only", "IPv6 only", "dual stack"],
)
def test_a_cluster_that_listens_on_the_ipv6_wildcard_serves(tmp_path, commands, hosts, wildcard):
    """On the client port, 0.0.0.0 includes IPv6 too."""
    setup = " && ".join(["ip link set lo up", *commands])
    apart = unshared("--net", "--map-root-user", setup=setup)
    done = captured([*apart, sys.executable, "-c", SCRIPT, str(tmp_path), wildcard, *hosts])
    assert done.returncode == 0, done.stderr
