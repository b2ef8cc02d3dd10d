"""Programs under `opentelemetry-instrument`, which also instruments gRPC."""

import json
import os
import socket
import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("release")

INSTRUMENTED = [Path(sys.executable).with_name("opentelemetry-instrument"), sys.executable]
LIMIT_S = 120
CALLS = ["lock.acquire", "watch", "update", "lock.release", "get"]
CLIENT_TESTS = (
    "tests/client/_config/test_cluster_name.py",
    "tests/client/_backends/test_injected_runtime.py",
    "tests/client/_backends/test_pipeline_replies.py",
    "tests/client/_async/test_watch.py",
    "tests/client/test_settings.py",
)
"""The client's tests that cover each kind of gRPC call."""


@contextmanager
def shop(endpoints):
    """Run the application, and yield a function that sends it a request."""
    variables = {
        "KVRAFT_ENDPOINTS": endpoints,
        "PYTHONPATH": str(ROOT / "tests/support/frameworks"),
    }
    with socket.create_server(("127.0.0.1", 0)) as listener:
        number, address = listener.fileno(), listener.getsockname()
        command = [*INSTRUMENTED, "-m", "uvicorn", "--fd", str(number), "traced_shop:app"]
        process = subprocess.Popen(command, env=os.environ | variables, pass_fds=[number])

    def send(method, path):
        with closing(HTTPConnection(*address, timeout=LIMIT_S)) as connection:
            connection.request(method, path)
            return json.load(connection.getresponse())

    try:
        yield send
    finally:
        process.kill()
        process.wait()


def request_of(span, spans):
    """Return the server span above a span. FastAPI may put a span for the handler in between."""
    while span["parent"] is not None:
        span = next(each for each in spans if each["id"] == span["parent"])
        assert span["scope"] != "kvraft_client"
    return span


def test_each_call_belongs_to_its_request_across_a_failover(cluster):
    with shop(cluster.endpoints) as send:
        sold = [send("POST", path) for path in ("/sync", "/async") * 2]
        (killed := cluster.leader()).kill()
        sold += [send("POST", path) for path in ("/sync", "/async")]

        def requests_in(spans):
            return [each for each in spans if not each["parent"] and "POST" in each["name"]]

        until(lambda: len(requests_in(send("GET", "/spans"))) == len(sold), LIMIT_S)
        spans = send("GET", "/spans")

    assert sold == [1, 2, 3, 4, 5, 6]
    assert [each["name"] for each in spans if "grpc" in each["scope"]] == []
    calls = [each for each in spans if each["scope"] == "kvraft_client"]
    assert len(calls) == len(CALLS) * len(sold)
    assert all(each["is_ok"] for each in calls)
    by_request = [
        [each for each in calls if request_of(each, spans) is request]
        for request in requests_in(spans)
    ]
    assert [[each["name"] for each in own] for own in by_request] == [CALLS] * len(sold)
    after = [each["attributes"] for own in by_request[-2:] for each in own]
    assert killed.endpoint not in {f"{it['server.address']}:{it['server.port']}" for it in after}
    assert sum(each["kvraft.retries"] for each in after) > 0


def test_the_tests_of_the_client_pass():
    check = "import grpc; print(type(grpc.insecure_channel('127.0.0.1:1')).__module__)"
    assert "opentelemetry" in subprocess.check_output([*INSTRUMENTED, "-c", check], text=True)

    # The instrumentation imports anyio before pytest can rewrite the assertions of anyio's plugin.
    options = ["-p", "no:cacheprovider", "-W", "ignore::pytest.PytestAssertRewriteWarning"]
    command = [*INSTRUMENTED, "-m", "pytest", "-q", *options, *CLIENT_TESTS]
    done = captured(command, cwd=ROOT)

    assert done.returncode == 0, done.stdout + done.stderr
