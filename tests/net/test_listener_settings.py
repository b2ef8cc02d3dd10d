"""The client and HTTP ports of real nodes: TLS settings, HTTP on both ports, and limits."""

import re
import shutil
import ssl
import sys
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
import trustme

from kvraft_client import Client, KvraftError
from tests.harness.commands import captured
from tests.harness.waiting import LIMIT_S, until
from tests.support.net.listeners import PROBE, Site, context_of, dial, ports
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")


@pytest.fixture
def site(machines):
    return Site(machines)


def curl(url, *flags, files=None):
    """Return the body, the HTTP version and the status; or curl's error message."""
    names = {"ca": "--cacert", "cert": "--cert", "key": "--key"}
    flags += tuple(word for part, path in (files or {}).items() for word in (names[part], path))
    command = ["curl", "-sS", "--noproxy", "*", "-w", " %{http_version} %{http_code}", *flags, url]
    done = captured(command, timeout=LIMIT_S)
    return done.stderr or done.stdout


# -- HTTP on the client port


@needs_curl
@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.tier("release")
def test_the_client_port_serves_http_with_the_same_routes_and_checks(site, scheme):
    files = site.issue("alice") if scheme == "https" else {}
    site.start_single(*ports(site.node), *(site.tls if files else ()))
    client_port, http_port = (f"{scheme}://{at}" for at in (site.node.endpoint, site.node.http))
    with Client(site.node.endpoint, timeout=LIMIT_S, **files) as kv:
        kv.put("a", "from gRPC")
        version = "2" if files else "1.1"  # with TLS, the client port prefers HTTP/2
        assert curl(f"{client_port}/v1/kv/a", "--http1.1", files=files) == "from gRPC 1.1 200"
        for port, its_version in (client_port, version), (http_port, "1.1"):
            assert curl(f"{port}/v1/kv/a", files=files) == f"from gRPC {its_version} 200"
            assert curl(f"{port}/v1/kv/a", "-H", "Host: evil.test", files=files).endswith(" 421")
        (large := site.folder / "large").write_text("x" * 900_000)
        assert curl(f"{client_port}/v1/kv/b", "-T", large, files=files).endswith(f" {version} 201")
        assert curl(f"{client_port}/v1/kv/b", files=files) == f"{large.read_text()} {version} 200"


@needs_curl
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_without_http_the_client_port_names_the_setting(site, scheme):
    files = site.issue("alice") if scheme == "https" else {}
    site.start_single("--metrics-listen", site.node.metrics, *(site.tls if files else ()))
    told = curl(f"{scheme}://{site.node.endpoint}/v1/kv/a", "--http1.1", files=files)
    assert re.fullmatch(r"(?s).*--http-listen.* 1\.1 400", told)


def test_a_stopping_node_ends_http_watches_on_the_client_port_cleanly(site):
    site.start_single(*ports(site.node))
    site.machines.wait_ready()
    with dial(site.node.endpoint) as watch, dial(site.node.endpoint) as silent:
        watch.sendall(b"GET /v1/watch HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert watch.recv(12) == b"HTTP/1.1 200"
        site.node.stop()
        with watch.makefile("rb") as rest:
            assert rest.read().endswith(b"\r\n0\r\n\r\n")
        assert silent.recv(1) == b""
    assert site.node.exit_status() == 0


# -- Client certificates


def is_refused(endpoint, files):
    """Return whether a call fails for its certificate; False if it only times out."""
    with Client(endpoint, timeout=1.0, **files) as kv:
        try:
            kv.get("a")
        except KvraftError as error:
            return "certificate" in str(error).lower()
    pytest.fail("the node has served the client")


@pytest.mark.tier("release")
@needs_curl
@pytest.mark.parametrize(
    ("server", "auth", "served"),
    [
        ("nghttp2", "required", {"alice"}),
        ("nghttp2", "optional", {"alice", "anonymous"}),
        ("nghttp2", "none", {"alice", "anonymous", "stranger"}),
        ("grpcio", "required", {"alice"}),
        ("grpcio", "none", {"alice", "anonymous", "stranger"}),
    ],
)
def test_client_certificates_are_checked_alike_on_both_ports(site, server, auth, served):
    tls = site.tls[1:] if auth == "none" else site.tls
    site.start_single(*ports(site.node), *tls, "--grpc-server", server, "--client-tls-auth", auth)
    clients = {"alice": site.issue("alice"), "stranger": site.issue("stranger", trustme.CA())}
    clients["anonymous"] = site.ca
    with Client(site.node.endpoint, timeout=LIMIT_S, **clients["alice"]) as kv:
        kv.put("a", "1")
    for name, files in clients.items():
        if name in served:
            with Client(site.node.endpoint, timeout=LIMIT_S, **files) as kv:
                assert kv.get("a") is not None
        else:
            until(partial(is_refused, site.node.endpoint, files))
        told = curl(f"https://{site.node.http}/v1/kv/a", files=files)
        assert told == "1 1.1 200" if name in served else "alert" in told
    if "anonymous" in served:
        options = "--endpoints", site.node.endpoint, "--ca", site.ca["ca"], "--timeout", "60"
        assert kvraft(*options, "get", "a").exit_code == 0
    else:
        site.node.logged("TLS handshake with 127.0.0.1 failed", "PEER_DID_NOT_RETURN_A_CERTIFICATE")


def test_the_peer_port_requires_a_certificate_whatever_the_setting_for_clients(site):
    peer_tls = [flag.replace("--client-", "--peer-") for flag in site.tls]
    site.start_single(*site.tls, *peer_tls, "--client-tls-auth", "none")
    context = ssl.create_default_context(cafile=site.ca["ca"])
    with context.wrap_socket(dial(site.node.peer), server_hostname="127.0.0.1"):
        site.node.logged("PEER_DID_NOT_RETURN_A_CERTIFICATE")


@pytest.mark.parametrize("closes_grpc", [False, True])
@pytest.mark.tier("release")
def test_an_expired_certificate_ends_http_and_with_the_setting_also_grpc(site, closes_grpc):
    site.start_single(*ports(site.node), *site.tls, f"--client-tls-close-expired={closes_grpc}")
    with Client(site.node.endpoint, timeout=LIMIT_S, **site.issue("bob")) as kv:
        kv.get("a")  # the bootstrap must not use up the certificate's lifetime
    files = site.issue("alice", not_after=datetime.now(UTC) + timedelta(seconds=8))
    context = context_of(files, "http/1.1")
    with (
        Client(site.node.endpoint, timeout=LIMIT_S, **files) as kv,
        context.wrap_socket(dial(site.node.endpoint), server_hostname="127.0.0.1") as http,
    ):
        http.sendall(PROBE)
        kv.put("a", "1")
        with http.makefile("rb") as response:
            assert response.read().endswith(b"alive\n")  # returns when the node closes
        if closes_grpc:
            with pytest.raises(KvraftError, match=r"(?i)certificate"):
                until(lambda: kv.get("a", timeout=6.0) is None)
        else:
            assert kv.get("a") is not None


# -- Many connections


def test_connections_above_the_limit_are_logged_and_counted(site):
    limited = ["sh", "-c", 'ulimit -n 158 && exec "$@"', "sh", sys.executable, "-m", "kvraft"]
    site.node.command = [*limited, "serve"]
    site.start_single(*ports(site.node))
    site.node.logged("serving metrics")
    with ExitStack() as stack:
        *_, last = (stack.enter_context(dial(site.node.endpoint)) for _ in range(30))
        assert last.recv(1) == b""
        assert site.node.metric('kvraft_listener_connections{listener="client"}') == 26
        assert site.node.metric('kvraft_connections_refused_total{listener="client"}') == 4
        assert site.node.metric('kvraft_connections_refused_total{listener="http"}') == 0
    assert site.node.log.count("for clients: the limit of 26 connections is reached") == 1
    site.machines.wait_ready()
