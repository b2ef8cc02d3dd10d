"""The curl commands of the manual, as a newcomer would type them."""

import json
import os
import re
import shutil
import socket
import subprocess

import pytest

from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.manual.reader import new_reader
from tests.support.processes.dev_clusters import start

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed"),
    pytest.mark.usefixtures("forked_nodes"),
]


def shown(page):
    """The shell commands of a page."""
    return re.findall(r"^\$ (.*?)(?: +#.*)?$", (ROOT / page).read_text(), re.MULTILINE)


def run(command, node, variables):
    """Run a line in a shell; of one that never ends, all that comes up to its first event.

    An assignment is stored in `variables`.
    """
    command = command.replace("localhost:4381", node.http).replace(
        "curl ", "curl -sS --fail-with-body ", 1
    )
    if assigned := re.fullmatch(r"(\w+)=\$\((.*)\)", command):
        told = subprocess.check_output(["sh", "-c", assigned[2]], env=variables, text=True)
        variables[assigned[1]] = told.strip()
        return told
    with subprocess.Popen(
        ["sh", "-c", f"exec {command}"], stdout=subprocess.PIPE, env=variables, text=True
    ) as process:
        if not command.startswith("curl -sS --fail-with-body -N "):
            out, _ = process.communicate(timeout=30)
            return out if process.returncode == 0 else f"failed: {out}"
        lines = []
        while not lines or not lines[-1].startswith("data:"):
            lines.append(process.stdout.readline())
        process.terminate()
        return "".join(lines)


@pytest.fixture
def nodes(tmp_path):
    """The nodes of `make up`, with the keys that it writes."""
    with new_reader(tmp_path) as reader:
        reader.run("make up")
        yield reader.cluster.nodes


@pytest.mark.tier("release")
def test_every_line_of_the_manual_works_after_make_up(nodes):
    lines, variables = shown("docs/http.md"), dict(os.environ)
    run("curl -X PUT -d free 'localhost:4381/v1/kv/seat?ttl=1h'", nodes[0], variables)
    assert len(lines) == 13
    for number, line in enumerate(lines):
        told = run(line, nodes[number % 3], variables)
        assert not told.startswith("failed"), (line, told)
        if "KeepAlive" in line:
            assert json.loads(told)["ttlMs"] == json.loads(variables["GRANT"])["ttlMs"]


@pytest.mark.tier("release")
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
