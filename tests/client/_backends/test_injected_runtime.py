"""Network, clock and chance are arguments."""

import re
from random import Random

import grpc
import grpc.aio
import trustme

from kvraft_client import Client
from tests.harness.paths import ROOT

MANUAL = ROOT / "docs/reference/client-runtime.md"


def test_an_endpoint_is_reached_as_the_program_says(start, connect):
    node, asked = start(), []

    def network(endpoint, credentials, options):
        asked.append((endpoint, credentials))
        library = grpc if isinstance(kv.kv, Client) else grpc.aio
        return library.insecure_channel(node.endpoint, options)

    kv = connect("db1:4379", network=network)
    assert kv.put("k", "v").version == 1
    assert asked == [("db1:4379", None)]


def test_the_tunnel_of_the_manual_leads_to_the_node(start):
    ca = trustme.CA()
    server, own = ca.issue_cert("db1"), ca.issue_cert("client")
    pair = (server.private_key_pem.bytes(), server.cert_chain_pems[0].bytes())
    trusted = ca.cert_pem.bytes()
    node = start(credentials=grpc.ssl_server_credentials([pair], trusted, require_client_auth=True))
    (shown,) = re.findall(r"```python\n(def through_a_tunnel.*?)```", MANUAL.read_text(), re.DOTALL)
    names = {
        "grpc": grpc, "Client": Client, "ca": trusted,
        "cert": own.cert_chain_pems[0].bytes(), "key": own.private_key_pem.bytes(),
    }  # fmt: skip
    exec(shown.replace("127.0.0.1:14379", node.endpoint), names)
    with names["kv"] as kv:
        assert kv.put("k", "v").version == 1


def test_a_seeded_client_generates_the_same_ids(start):
    def drawn():
        node = start()
        with Client(node.endpoint, sessions=False, random=Random(7)) as kv:
            kv.put("k", "v")
            kv.lock("a").acquire().release()
        (put,), (acquired,) = node.named("Put"), node.named("Acquire")
        return put.identity.idempotency_key, acquired.key

    assert drawn() == drawn()
