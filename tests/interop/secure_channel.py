"""Calls three nodes that have the manual's certificates, and stops each of them in turn.

`python -m tests.interop.secure_channel FOLDER CLIENT` needs a network namespace of its own, in
which the guide's DNS name resolves to the nodes. Their addresses are 127.0.0.1 to 127.0.0.3.
"""

import json
import re
import sys
from contextlib import closing
from pathlib import Path

from kvraft.v1.kv_pb2 import GetRequest
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.harness.waiting import until
from tests.interop.drivers import Driver, Target
from tests.interop.reference.client import ReferenceClient
from tests.support.manual.guide import Page
from tests.support.manual.reader import section

CHANNEL = section("docs/other-languages.md", "Channel").replace("10.0.0.", "127.0.0.")
DNS_NAME = re.search(r"dns:///([\w.]+)", CHANNEL)[1]
SERVER_NAME = re.search(r"share a DNS name,\s+such as `(\w+)`", CHANNEL)[1]
READ = GetRequest(key=b"k")


def start(cluster: Cluster, folder: Path) -> None:
    (script,) = Page("tls.md").take("Certificates")
    captured(["sh", "-ec", script.replace("10.0.0.", "127.0.0.")], cwd=folder, check=True)
    for own, shown in {"ca": "clients-ca", "client": "alice"}.items():
        for suffix in "pem", "key":
            (folder / f"{own}.{suffix}").symlink_to(f"{shown}.{suffix}")
    for number, node in enumerate(cluster, 1):
        node.endpoint = f"127.0.0.{number}:4379"
        files = {"ca": "ca.pem", "cert": f"n{number}.pem", "key": f"n{number}.key"}
        node.options += [f"--client-tls-{name}={folder / file}" for name, file in files.items()]
    cluster.start()


def fail_over(cluster: Cluster, responder) -> None:
    """`responder` makes a read, and returns the name of the node that has served it, or None."""
    for node in cluster:
        node.kill()
        until(lambda stopped=node.name: responder() not in (None, stopped))
        node.start()
        cluster.wait_ready()


def with_plain_stubs(cluster: Cluster, folder: Path, name: str) -> None:
    library = re.match(r"grpcio|grpc-\w+", name)[0]
    address = re.search(rf"^\|[^|]*\b{library}\b[^|]*\| `(\S+)`", CHANNEL, re.MULTILINE)[1]
    config, options = re.findall(r"```json\n(.*?)```", CHANNEL, re.DOTALL)
    channel = frozendict(serverName=SERVER_NAME, serviceConfig=config, options=json.loads(options))
    target, reached = Target(address, folder, channel), set()
    with closing(Driver(name, tools.grpc_client(name))) as driver:

        def responder():
            call = driver.start(target, "kvraft.v1.KVService/Get", READ, timeout_s=5)
            response = call.response_or_none()
            return response and response.header.node

        until(lambda: reached.add(responder()) or reached >= {node.name for node in cluster})
        fail_over(cluster, responder)


def with_a_reference_client(cluster: Cluster, folder: Path, language: str) -> None:
    files = {"ca": "ca.pem", "cert": "client.pem", "key": "client.key"}
    tls = {name: str(folder / file) for name, file in files.items()}
    with ReferenceClient(language, cluster.endpoints, **tls) as client:
        fail_over(cluster, lambda: client.call(READ).header.node)
    with ReferenceClient(language, cluster[0].endpoint, serverName="127.0.0.2", **tls) as client:
        assert "127.0.0.2" in str(client.start(READ, timeout_s=3).error())


def main(folder: Path, name: str) -> None:
    with Cluster(folder / "nodes", metrics=True) as cluster:
        start(cluster, folder)
        use = with_a_reference_client if name in tools.REFERENCE_CLIENTS else with_plain_stubs
        use(cluster, folder, name)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
