"""grpcurl works with a real node, and learns all types through reflection."""

import json
import subprocess
from base64 import b64encode
from uuid import uuid4

import pytest

from kvraft.api.services import SERVICES
from tests.harness import tools
from tests.harness.waiting import LIMIT_S
from tests.interop.servers import NODES, PROXIES

pytestmark = pytest.mark.timeout(900)  # the first test downloads and compiles grpcurl


@pytest.fixture(params=[*NODES, *PROXIES])
def grpcurl(request, target_of):
    """Run grpcurl with the requests as its input; return its output."""
    address, folder, _ = target_of(request.param)
    options = ["-plaintext"]
    if folder is not None:
        files = {"cacert": "ca.pem", "cert": "client.pem", "key": "client.key"}
        options = [f"-{option}={folder / name}" for option, name in files.items()]

    def run(words, *requests, status=0):
        done = subprocess.run(
            [
                tools.grpcurl(),
                *options,
                *(["-d", "@"] if requests else []),
                address,
                *words.split(),
            ],
            input="".join(map(json.dumps, requests)),
            capture_output=True,
            encoding="utf-8",
            timeout=LIMIT_S,
            check=False,
        )
        assert done.returncode == status, done.stderr
        return done.stderr if status else done.stdout

    return run


def test_services_are_listed_and_described(grpcurl):
    assert {*SERVICES, "grpc.health.v1.Health"} <= set(grpcurl("list").split())
    described = grpcurl("describe")
    for service in SERVICES.values():
        for method in service.methods:
            assert f"rpc {method.name} (" in described


def test_calls_and_streams(grpcurl):
    key = b64encode(uuid4().bytes).decode()
    grpcurl("kvraft.v1.KVService/Put", {"key": key, "value": "aGk="})
    assert json.loads(grpcurl("kvraft.v1.KVService/Get", {"key": key}))["entry"]["value"] == "aGk="
    assert json.loads(grpcurl("grpc.health.v1.Health/Check")) == {"status": "SERVING"}

    granted = json.loads(grpcurl("kvraft.v1.LeaseService/Grant", {"ttl_ms": 600_000}))
    renewed = grpcurl("kvraft.v1.LeaseService/KeepAlive", *[{"lease_id": granted["lease_id"]}] * 3)
    assert renewed.count('"ttl_ms": "600000"') == 3


def test_an_error_is_shown_with_its_details(grpcurl):
    request = {"key": "aw==", "must_understand": ["größe"]}
    shown = grpcurl("kvraft.v1.KVService/Put", request, status=64 + 3)  # INVALID_ARGUMENT

    assert "größe" in shown
    assert '"reason": "INVALID"' in shown
    assert '"outcome": "NOT_APPLIED"' in shown
