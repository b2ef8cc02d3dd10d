"""etcd's API through each proxy's usual gRPC configuration, and the manual's TCP load balancer."""

import os
import subprocess
from contextlib import contextmanager

import grpc
import pytest

from kvraft.etcd import kv_pb2, kv_pb2_grpc, watch_pb2, watch_pb2_grpc
from kvraft_chaos.machine import free_ports
from tests.compat.access import issue_certificates
from tests.compat.programs import environment
from tests.compat.workloads import check_watches, check_writes, running
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.net import nginx
from tests.support.net.peer_links import relayed_peers
from tests.support.net.tcp_balancer import tcp_balancer

CADDY = """{{
    admin off
    auto_https off
    servers {{
        protocols h1 h2c
    }}
}}
http://:{port} {{
    bind 127.0.0.1
    reverse_proxy {upstream}
}}
"""
CADDY_TLS = """https://{node} {{
        transport http {{
            tls_trust_pool file {ca}
        }}
    }}"""
HAPROXY = """
defaults
    mode http
    timeout connect 30s
    timeout client 5m
    timeout server 5m
listen kvraft
    bind 127.0.0.1:{port} proto h2
    server n1 {upstream}
"""
NGINX = """
daemon off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    {paths}
    server {{
        listen 127.0.0.1:{port} http2;
        client_max_body_size 0;
        location / {{
            grpc_pass {upstream};
        }}
    }}
}}
"""
PROXIES = {
    "caddy": (CADDY, "h2c://{node}", CADDY_TLS, "run --adapter caddyfile --config"),
    "haproxy": (HAPROXY, "{node} proto h2", "{node} ssl ca-file {ca} alpn h2,http/1.1", "-f"),
    "nginx": (NGINX, "grpc://{node}", "grpcs://{node}", "-p . -e stderr -c"),
}
"""The settings, the upstream without and with TLS, and the arguments before the settings file."""


@pytest.fixture(scope="module", params=["plain", "tls"])
def node(request, new_cluster, tmp_path_factory):
    """Yield the address of a node that also serves HTTP, and the file of its CA if it has TLS."""
    tls, options = None, ()
    if request.param == "tls":
        tls = issue_certificates(tmp_path_factory.mktemp("tls"))
        options = ("--client-tls-auth", "none")
    with new_cluster("kvraft", 1, options, tls) as cluster:
        yield cluster[0].endpoint, tls and tls / "ca.pem"


@contextmanager
def proxy_before(name, node, folder):
    settings, plain, secure, arguments = PROXIES[name]
    program = tools.caddy() if name == "caddy" else tools.require(name)
    (port,), (address, ca) = free_ports(1), node
    paths = " ".join(f"{each}_temp_path {folder}/{each};" for each in nginx.PATHS)
    upstream = (secure if ca else plain).format(node=address, ca=ca)
    (file := folder / "settings").write_text(
        settings.format(port=port, upstream=upstream, paths=paths)
    )
    home = environment(HOME=folder, XDG_DATA_HOME=folder, XDG_CONFIG_HOME=folder)
    with subprocess.Popen([program, *arguments.split(), file], cwd=folder, env=home) as process:
        try:
            until(lambda: process.poll() is not None or nginx.is_open(port))
            assert process.poll() is None
            yield f"127.0.0.1:{port}"
        finally:
            process.terminate()


@pytest.mark.parametrize("name", PROXIES)
def test_puts_large_ranges_and_watches(node, tmp_path, name):
    prefix, values = f"{name}/".encode(), [bytes([n]) * 1_000_000 for n in range(8)]
    keys = {"key": prefix, "range_end": f"{name}0".encode()}
    options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
    with (
        proxy_before(name, node, tmp_path) as address,
        grpc.insecure_channel(address, options) as channel,
    ):
        create = watch_pb2.WatchRequest(create_request=watch_pb2.WatchCreateRequest(**keys))
        watch = watch_pb2_grpc.WatchStub(channel).Watch(iter([create]), timeout=120)
        assert next(watch).created
        kv, seen = kv_pb2_grpc.KVStub(channel), []
        for number, value in enumerate(values):
            kv.Put(kv_pb2.PutRequest(key=prefix + b"%d" % number, value=value), timeout=60)
            seen += [event.kv.value for event in next(watch).events]
        listed = kv.Range(kv_pb2.RangeRequest(**keys), timeout=60)
        watch.cancel()

    assert seen == [each.value for each in listed.kvs] == values


def test_the_go_client_leaves_an_isolated_node_behind_a_tcp_balancer(tmp_path):
    def connections(node):
        return node.metric('kvraft_listener_connections{listener="client"}')

    program, cluster = tools.etcd_client("failover"), Cluster(tmp_path / "nodes", metrics=True)
    with (
        relayed_peers(cluster) as isolate,
        cluster,
        tcp_balancer(cluster.start(), tmp_path) as address,
        running(program, *[address] * len(cluster)) as workload,
    ):
        victim = max(cluster, key=connections)
        workload.burst()
        isolate(victim)
        until(lambda: connections(victim) == 0, what="the balancer closes the connections")
        workload.burst()
        report = workload.finish()

    check_writes(report["calls"], check_watches(report))
    assert report["overlaps"] == []


def test_curl_gets_the_console_and_the_http_api_over_http2(node):
    address, ca = node
    protocol = ["--cacert", ca] if ca else ["--http2-prior-knowledge"]

    def curl(path, *more):
        url = f"{'https' if ca else 'http'}://{address}{path}"
        output = ("-o", os.devnull, "-w", "%{http_version} %{http_code}")
        command = [tools.require("curl"), "-sS", "--noproxy", "*", *protocol, *output, *more, url]
        return subprocess.check_output(command, text=True)

    assert curl("/") == curl("/version") == "2 200"
    assert curl("/v1/kv/curl", "-X", "PUT", "-d", "v") == "2 201"
    assert curl("/v3/kv/range", "-d", '{"key": "YQ=="}') == "2 200"
