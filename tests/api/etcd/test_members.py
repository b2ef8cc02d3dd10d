"""etcd's Cluster and Maintenance services on real nodes, through the JSON gateway."""

import json
import ssl
from base64 import b64decode
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection, HTTPSConnection

import pytest

from kvraft_chaos.machine import free_ports
from tests.harness.waiting import LIMIT_S, until
from tests.support.net.certificate_files import certificates

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def http_option():
    return "--http-listen", f"127.0.0.1:{free_ports(1)[0]}"


def post(address, path, tls=None, **fields):
    """Return the JSON lines of the response; none if the node does not listen yet."""
    options = {"timeout": LIMIT_S} | ({"context": tls} if tls else {})
    connection = (HTTPSConnection if tls else HTTPConnection)(address, **options)
    with closing(connection), suppress(ConnectionRefusedError):
        connection.request("POST", f"/v3/{path}", json.dumps(fields))
        return [json.loads(line) for line in connection.getresponse().read().splitlines()]
    return []


def call(address, path, tls=None, **fields):
    """Return the first response other than UNAVAILABLE."""

    def answered():
        return [it for it in post(address, path, tls, **fields) if it.get("code") != 14]

    return until(answered)[0]


def members(address, tls=None):
    return {it["name"]: it for it in call(address, "cluster/member/list", tls)["members"]}


def client_urls(address, tls=None):
    return {name: it.get("clientURLs") for name, it in members(address, tls).items()}


def test_members_that_are_down_are_listed_with_their_urls_after_a_restart(machines, tmp_path):
    n1, n2, n3 = machines.of("n1 n2 n3")
    files, own, separate = certificates(tmp_path), http_option(), http_option()
    tls = [f"--client-tls-{part}={path}" for part, path in files.items()]
    n1.start(*own)
    n2.start(*separate, "--grpc-server", "grpcio")
    n3.start(*http_option(), *tls, "--client-tls-auth", "none")
    expected = {
        "n1": [f"http://{n1.endpoint}"],
        "n2": [f"http://{separate[1]}"],
        "n3": [f"https://{n3.endpoint}"],
    }
    until(lambda: client_urls(n1.endpoint) == expected)
    before, trust = members(n1.endpoint), ssl.create_default_context(cafile=files["ca"])
    until(lambda: members(separate[1]) == members(n3.endpoint, trust) == before)
    assert before["n2"]["peerURLs"] == [f"http://{n2.peer}"]

    stored = n1.data / "snapshots/client_urls"
    until(lambda: stored.exists() and stored.read_bytes().count(b"://") == 4)
    n1.stop()
    machines.kill()
    n1.start(*own)
    assert members(n1.endpoint) == before

    n1.kill()
    stored.write_bytes(b"damaged")
    n1.start(*own)
    assert client_urls(n1.endpoint) == {**expected, "n2": None, "n3": None}


def test_a_member_is_added_promoted_made_leader_and_removed(machines, tmp_path):
    tls = [f"--peer-tls-{part}={path}" for part, path in certificates(tmp_path).items()]
    everyone = machines.of("n1 n2 n3")
    for each in everyone:
        each.start(*http_option(), *tls, "--rejoin", "false")
    machines.wait_ready()
    n1, n2, _ = everyone
    n4 = machines.add("n4")
    new = {"peerURLs": [f"https://{n4.peer}"]}
    call(n1.endpoint, "kv/put", key="YQ==", value="MQ==")
    assert "kvraft member add" in call(n1.endpoint, "cluster/member/add", **new)["message"]

    n4.join(n2, *http_option(), *tls)
    n4.logged("serving clients")
    added = until(lambda: call(n1.endpoint, "cluster/member/add", **new).get("member"))
    assert (added["name"], added["peerURLs"]) == ("n4", new["peerURLs"])
    until(lambda: "members" in call(n1.endpoint, "cluster/member/promote", ID=added["ID"]))
    machines.wait_ready()  # a hash describes the node's own state, which may lag
    hashes = [call(each.endpoint, "maintenance/hashkv", revision=2) for each in machines]
    assert len({each["hash"] for each in hashes}) == 1
    assert hashes[-1]["header"]["member_id"] == added["ID"]

    def leads():
        for each in everyone:
            post(each.endpoint, "maintenance/transfer-leadership", targetID=added["ID"])
        return call(n1.endpoint, "maintenance/status").get("leader") == added["ID"]

    until(leads)
    remove = partial(call, n4.endpoint, "cluster/member/remove", ID=added["ID"])
    assert len(until(lambda: remove().get("members"))) == 3
    assert n4.exit_status() == 4


@pytest.mark.tier("release")
def test_a_snapshot_is_restored(machines, tmp_path):
    n1, n2 = machines.of("n1 n2")
    n1.serve("--single", *http_option())
    call(n1.endpoint, "kv/put", key="YQ==", value="MQ==")
    parts = post(n1.endpoint, "maintenance/snapshot")
    saved = tmp_path / "saved.db"
    saved.write_bytes(b"".join(b64decode(part["result"]["blob"]) for part in parts))

    n2.serve("--single", "--restore", str(saved), *http_option())
    assert call(n2.endpoint, "kv/range", key="YQ==")["kvs"][0]["value"] == "MQ=="
