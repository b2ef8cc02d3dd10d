"""A host name that leads to another address while a client runs, as with containers."""

import os
import sys

import pytest

from tests.harness.commands import captured
from tests.support.namespaces import unshared

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

SCRIPT = """
import asyncio, sys, time
from pathlib import Path
from tests.support.client.fake_node import FakeNode
from kvraft_chaos.machine import free_ports
from kvraft_client import AsyncClient, Client, KvraftError

usual = Path("/etc/hosts").read_text()

def leads_to(address):
    Path(sys.argv[1]).write_text(f"{usual}\\n{address} kvraft-node\\n")

async def tried(call):
    try:
        await call
    except KvraftError:
        pass

async def main():
    leads_to("127.0.0.2")
    node = FakeNode(host="127.0.0.2", port=free_ports(1)[0])
    where = f"kvraft-node:{node.port}"
    with Client(where) as kv, Client(where) as idle:
        async with AsyncClient(where) as other, AsyncClient(where) as quiet:
            for each in (kv, idle):
                each.status()
                each.put("a", "1")
            for each in (other, quiet):
                await each.status()
                await each.put("a", "1")
            node.stop()
            for _ in range(15):
                await tried(other.put("a", "2", timeout=0.1))
                await tried(asyncio.to_thread(kv.put, "a", "2", timeout=0.1))
            leads_to("127.0.0.3")
            node = FakeNode(host="127.0.0.3", port=node.port, store=node.store)
            for each in (kv, idle):
                each.put("a", "3", timeout=10)
            for each in (other, quiet):
                await each.put("a", "3", timeout=10)
            node.stop()

asyncio.run(main())
"""

SEVERAL_ADDRESSES = """
import asyncio, sys
from pathlib import Path
from tests.support.client.fake_node import NO_QUORUM, FakeNode, FakeStore
from kvraft_chaos.machine import free_ports
from kvraft_client import AsyncClient, Client

hosts = ("127.0.0.2", "127.0.0.3")
Path(sys.argv[1]).write_text("".join(f"{each} kvraft-nodes\\n" for each in hosts))
(port,), store = free_ports(1), FakeStore()
nodes = [FakeNode(f"n{each[-1]}", store, port, host=each) for each in hosts]

async def main():
    with Client(f"kvraft-nodes:{port}", timeout=50) as kv:
        async with AsyncClient(f"kvraft-nodes:{port}", timeout=50) as other:
            kv.put("a", "1")
            await other.put("a", "1")
            (first,) = (each for each in nodes if each.named("Put"))
            first.has_quorum, first.script["Put"] = False, [NO_QUORUM] * 10_000
            kv.put("a", "2")
            await other.put("a", "2")

try:
    asyncio.run(main())
finally:
    for each in nodes:
        each.stop()
"""


@pytest.mark.tier("release")
def test_a_client_follows_a_name_to_its_new_address(tmp_path):
    """It would take gRPC alone 30 s."""
    run_with_own_hosts(SCRIPT, tmp_path)


def test_a_client_tries_the_other_addresses_of_a_name(tmp_path):
    """gRPC alone always connects to the first address that accepts the connection."""
    run_with_own_hosts(SEVERAL_ADDRESSES, tmp_path)


def run_with_own_hosts(script, tmp_path):
    hosts = tmp_path / "hosts"
    hosts.write_text("")
    apart = unshared(
        "--mount", "--propagation", "private", setup=f"mount --bind {hosts} /etc/hosts"
    )
    hosts.write_text("127.0.0.1 localhost\n")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    done = captured([*apart, sys.executable, "-c", script, str(hosts)], env=environment)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
