"""The curl commands of the manual, as a newcomer would type them."""

import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from waiting import until

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.readiness import wait_until_ready
from kvraft.config import PORT_STEP
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client

ROOT = Path(__file__).resolve().parents[2]

pytestmark = pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")


def shown(page):
    """The curl lines of a page."""
    text = (ROOT / page).read_text()
    return re.findall(r"^\$ (curl .*?)(?: {2,}#.*)?$", text, re.MULTILINE)


@pytest.fixture
def cluster(tmp_path):
    """What `make up` leaves: three nodes with HTTP, and alice on seat 14C."""
    found = local_cluster.describe(tmp_path / ".kvraft", 3, free_base_port(3, PORT_STEP))
    try:
        wait_until_ready(found, local_cluster.start(found, http=True))
        with Client(found.endpoints) as kv:
            kv.put("seat/14C", "free")
            kv.cas("seat/14C", "alice", expect_value="free")
        yield found
    finally:
        local_cluster.stop(list(found.nodes))


def run(command, node):
    """Run a line in a shell; of one that never ends, all that comes up to its first event."""
    assert "localhost:4381" in command
    command = command.replace("localhost:4381", node.http).replace(
        "curl ", "curl -sS --fail-with-body ", 1
    )
    with subprocess.Popen(
        ["sh", "-c", f"exec {command}"], stdout=subprocess.PIPE, text=True
    ) as process:
        if not command.startswith("curl -sS --fail-with-body -N "):
            out, _ = process.communicate(timeout=30)
            return out if process.returncode == 0 else f"failed: {out}"
        lines = []
        while not lines or not lines[-1].startswith("data:"):
            lines.append(process.stdout.readline())
        process.terminate()
        return "".join(lines)


def test_every_line_of_the_manual(tmp_path):
    cluster = local_cluster.describe(tmp_path / ".kvraft", 3, free_base_port(3, PORT_STEP))
    try:
        wait_until_ready(cluster, local_cluster.start(cluster, http=True))
        lines = shown("docs/http.md")
        assert len(lines) == 11
        for number, line in enumerate(lines):
            told = run(line, cluster.nodes[number % 3])
            assert not told.startswith("failed"), (line, told)
    finally:
        local_cluster.stop(list(cluster.nodes))


def test_a_node_starts_although_its_http_port_is_in_use(tmp_path):
    cluster = local_cluster.describe(tmp_path / ".kvraft", 3, free_base_port(3, PORT_STEP))
    first, second, _ = cluster.nodes
    host, _, port = first.http.rpartition(":")
    try:
        with socket.create_server((host, int(port))):
            wait_until_ready(cluster, local_cluster.start(cluster, http=True))
        until(second.serves_http)  # a probe gives up after a second
        assert not first.serves_http()
    finally:
        local_cluster.stop(list(cluster.nodes))


def test_a_node_answers_probes_at_a_port_of_their_own(tmp_path):
    """It needs neither the port for HTTP nor other nodes."""
    port = free_base_port(1, PORT_STEP)
    address = f"127.0.0.1:{port + 1}"
    words = ["--name", "n1", "--data-dir", tmp_path / "d", "--listen", f"127.0.0.1:{port}"]
    words += ["--peers", ",".join(f"n{n}=127.0.0.1:{port + n + 1}" for n in (1, 2, 3))]
    command = [sys.executable, "-m", "kvraft", "serve", *words, "--metrics-listen", address]
    ask = ["curl", "-sS"]
    patiently = ["--retry-connrefused", "--retry", "60", "--retry-delay", "1"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as node:
        try:
            alive = subprocess.check_output([*ask, *patiently, f"{address}/livez"], text=True)
            ready = subprocess.check_output([*ask, f"{address}/readyz"], text=True)
        finally:
            node.terminate()
    assert (alive, ready[:10]) == ("alive\n", "not ready:")
