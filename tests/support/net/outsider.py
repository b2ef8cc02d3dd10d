"""A process without a credential, in a network namespace that is linked to the test's own."""

import json
import shutil
import ssl
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import grpc

from kvraft.etcd import kv_pb2, kv_pb2_grpc
from kvraft.v1 import kv_messages_pb2
from kvraft.v1.kv_pb2_grpc import KVServiceStub
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S, until
from tests.support.net.listener_table import HOST, PORTS

OUTSIDER = "10.0.0.2"
KEY, VALUE = b"salary", b"confidential"
DENIED = {"UNAVAILABLE", "UNAUTHENTICATED", "PERMISSION_DENIED", "INVALID_ARGUMENT"}
"""The gRPC codes of a failed connection, and of a missing credential in the two APIs."""


@contextmanager
def outsider(folder):
    """Yield a function that returns which of "read", "write" and "join" succeed at `HOST`.

    Call this only in a network namespace of the test's own. `folder` has the public `clients.ca`.
    """
    command = ["unshare", "--net", sys.executable, "-m", __name__, str(folder)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        process.stdout.readline()
        link = (
            f"ip link add name near type veth peer name far netns {process.pid}",
            f"ip address add {HOST}/24 dev near",
            "ip link set near up",
        )
        there = (f"ip address add {OUTSIDER}/24 dev far", "ip link set far up", "ip link set lo up")
        for line in (*link, *(f"nsenter --net --target {process.pid} {it}" for it in there)):
            subprocess.run(line.split(), check=True)

        def attempt(*, joins):
            print(json.dumps(joins), file=process.stdin, flush=True)
            return set(json.loads(process.stdout.readline()))

        yield attempt


def _over_grpc(channel):
    native, etcd = KVServiceStub(channel), kv_pb2_grpc.KVStub(channel)
    calls = (
        ("read", native.Get, kv_messages_pb2.GetRequest(key=KEY)),
        ("write", native.Put, kv_messages_pb2.PutRequest(key=b"planted")),
        ("read", etcd.Range, kv_pb2.RangeRequest(key=KEY, serializable=True)),
        ("write", etcd.Put, kv_pb2.PutRequest(key=b"planted")),
    )
    with channel:
        for success, method, request in calls:
            try:
                method(request, timeout=LIMIT_S)
            except grpc.RpcError as error:
                if error.code().name not in DENIED:
                    raise
            else:
                yield success


def _over_http(connection):
    for success, method, key in (("read", "GET", KEY.decode()), ("write", "PUT", "planted")):
        with closing(connection), suppress(ConnectionError, ssl.SSLError):
            connection.request(method, f"/v1/kv/{key}")
            if connection.getresponse().status < 300:
                yield success


def _joins(node):
    """Start a node at the address of the absent member n2, and return whether it gets the data."""

    def has_data():
        return any(VALUE in it.read_bytes() for it in node.data.rglob("*") if it.is_file())

    def has_finished():
        with suppress(FileNotFoundError):  # the running node has renamed a temporary file
            return has_data() or "cannot reach" in node.log
        return False

    node.log_file.write_text("")
    node.serve("--insecure", "--join", f"{HOST}:{PORTS['peer-listen']}")
    until(has_finished)
    node.kill()
    found = has_data()
    shutil.rmtree(node.data)
    return found


def _main(folder):
    print(flush=True)  # noqa: T201 - the namespace exists
    with Cluster(folder / "outsider", 0) as cluster:
        node = cluster.add("n2")
        node.peer = f"{OUTSIDER}:{PORTS['peer-listen']}"
        context = ssl.create_default_context(cafile=folder / "clients.ca")
        trust = grpc.ssl_channel_credentials((folder / "clients.ca").read_bytes())
        options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
        client = f"{HOST}:{PORTS['listen']}"
        for line in sys.stdin:
            found = [*_over_grpc(grpc.insecure_channel(client, options))]
            found += _over_grpc(grpc.secure_channel(client, trust, options))
            for port in (PORTS["listen"], PORTS["http-listen"]):
                found += _over_http(HTTPConnection(HOST, port, timeout=LIMIT_S))
                found += _over_http(HTTPSConnection(HOST, port, timeout=LIMIT_S, context=context))
            if json.loads(line) and _joins(node):
                found.append("join")
            print(json.dumps(found), flush=True)  # noqa: T201


if __name__ == "__main__":
    _main(Path(sys.argv[1]))
