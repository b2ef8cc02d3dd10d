"""The client's debug log, and its behavior with interceptors and without OpenTelemetry's SDK."""

import logging
import subprocess
import sys
import threading

import grpc
import pytest

from kvraft_client import Client
from tests.harness.waiting import be_patient

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def test_retries_and_failovers_are_logged(start, connect, caplog, monkeypatch):
    be_patient(monkeypatch)
    nodes = start(2)
    kv = connect(*nodes, timeout=60)
    kv.put("k", "v")
    caplog.set_level(logging.DEBUG, "kvraft_client")
    nodes[0].stop()
    kv.get("k")

    assert f"because an attempt at {nodes[0].endpoint} failed" in caplog.text
    assert f"calls now go to {nodes[1].endpoint} instead of {nodes[0].endpoint}" in caplog.text
    # The leases of earlier tests can expire meanwhile, and their threads then log warnings.
    own = [each for each in caplog.records if each.thread == threading.get_ident()]
    assert {each.levelname for each in own if each.name == "kvraft_client"} == {"DEBUG"}


class AsGenerator(grpc.UnaryStreamClientInterceptor):
    """Replaces a stream by a generator, which has no `cancel`, as tracing libraries do."""

    def intercept_unary_stream(self, continuation, client_call_details, request):
        yield from continuation(client_call_details, request)


def test_a_watch_behind_an_interceptor_can_be_closed(start):
    def network(endpoint, _credentials, options):
        return grpc.intercept_channel(grpc.insecure_channel(endpoint, options), AsGenerator())

    with Client(start().endpoint, network=network) as kv, kv.watch("k") as watch:
        assert watch.next(timeout=0.01) is None  # the reader thread now waits in the generator
        watch.close()
        assert list(watch) == []


def test_opentelemetry_is_neither_imported_nor_used_unless_the_application_does():
    program = """
import sys
from kvraft_client import Client
from kvraft_client._process import telemetry
with Client("memory:") as kv:
    with kv.lock("a"):
        kv.put("a", "b")
    assert "opentelemetry" not in sys.modules
    import opentelemetry.trace
    assert kv.get("a") == "b"
    assert telemetry.of_run("a") is telemetry.UNOBSERVED
"""
    subprocess.run([sys.executable, "-E", "-c", program], check=True)  # -E: no instrumentation
