"""The curl commands of the manual, as a newcomer would type them."""

import re
import shutil
import socket
import subprocess

import pytest

from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.processes.dev_clusters import start

pytestmark = pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")


def shown(page):
    """The curl lines of a page."""
    text = (ROOT / page).read_text()
    return re.findall(r"^\$ (curl .*?)(?: {2,}#.*)?$", text, re.MULTILINE)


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


def test_every_line_of_the_manual(dev_cluster):
    start(dev_cluster, http=True)
    lines = shown("docs/http.md")
    assert len(lines) == 11
    for number, line in enumerate(lines):
        told = run(line, dev_cluster.nodes[number % 3])
        assert not told.startswith("failed"), (line, told)


def test_a_node_starts_although_its_http_port_is_in_use(dev_cluster):
    first, second, _ = dev_cluster.nodes
    host, _, port = first.http.rpartition(":")
    with socket.create_server((host, int(port))):
        start(dev_cluster, http=True)
    until(second.serves_http)  # a probe gives up after a second
    assert not first.serves_http()


def test_a_node_answers_probes_at_a_port_of_their_own(machines):
    """It needs neither the port for HTTP nor other nodes."""
    node = machines["n1"]
    node.start("--metrics-listen", node.metrics)
    node.logged("serving metrics")
    alive, ready = (
        subprocess.check_output(["curl", "-sS", f"{node.metrics}/{path}"], text=True)
        for path in ("livez", "readyz")
    )
    assert (alive, ready[:10]) == ("alive\n", "not ready:")
