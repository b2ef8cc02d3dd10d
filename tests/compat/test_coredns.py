"""CoreDNS 1.8.4, whose etcd client sends an `:authority` that is not a host name."""

import json
import socket
import struct
import subprocess
from contextlib import suppress

from kvraft_chaos.machine import free_ports
from kvraft_client import Client
from tests.compat.programs import LIMIT_S, environment
from tests.harness import tools
from tests.harness.waiting import until

SETTINGS = """shop.test:{port} {{
    bind 127.0.0.1
    errors
    etcd {{
        endpoint http://{endpoint}
    }}
}}
"""
NO_ERROR, NO_SUCH_NAME = 0, 3


def resolve(port, name):
    """Return the response code and the last IPv4 address, or None if the server does not answer."""
    labels = b"".join(bytes([len(each)]) + each.encode() for each in name.split("."))
    query = struct.pack(">6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack(">B2H", 0, 1, 1)
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), LIMIT_S) as server:
        server.sendall(struct.pack(">H", len(query)) + query)
        if length := server.recv(2, socket.MSG_WAITALL):
            with server.makefile("rb") as stream:
                response = stream.read(int.from_bytes(length, "big"))
            _, flags, _, answers = struct.unpack_from(">4H", response)
            return flags & 15, socket.inet_ntoa(response[-4:]) if answers else None
    return None


def test_records_are_resolved_changed_and_removed(start_cluster, tmp_path):
    program, cluster, (port,) = tools.old_coredns(), start_cluster("kvraft", 1), free_ports(1)
    endpoint, key = cluster.endpoints, "/skydns/test/shop/web"
    (file := tmp_path / "Corefile").write_text(SETTINGS.format(port=port, endpoint=endpoint))
    with (
        Client(endpoint, timeout=LIMIT_S) as kv,
        subprocess.Popen([program, "-conf", file], env=environment()) as process,
    ):
        try:
            until(lambda: process.poll() is not None or resolve(port, "shop.test"), LIMIT_S)
            for address in ("192.0.2.1", "192.0.2.2"):
                kv.put(key, json.dumps({"host": address}))
                assert resolve(port, "web.shop.test") == (NO_ERROR, address)
            kv.delete(key)
            assert resolve(port, "web.shop.test") == (NO_SUCH_NAME, None)
        finally:
            process.kill()
