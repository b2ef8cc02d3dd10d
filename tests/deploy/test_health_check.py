"""The image's health check, against real nodes. tests/containers runs it in the image."""

import asyncio
import os
import resource
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvraft.node import liveness
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.waiting import LIMIT_S, until
from tests.support.namespaces import unshared
from tests.support.net.certificate_files import certificates

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

HEALTH_CHECK = ROOT / "docker/healthcheck.sh"
ENVIRONMENT = {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}"}
"""The check gets none of the node's settings."""


def checked(pid):
    """Return the check's status and output for a container that runs this process."""
    done = captured(["bash", HEALTH_CHECK, str(pid)], timeout=LIMIT_S, env=ENVIRONMENT)
    return done.returncode, (done.stdout + done.stderr).strip()


HEALTHY = 0, ""
FROZEN = 1, "the node does not respond within 3 s"


def test_a_node_is_healthy_with_and_without_a_quorum_until_it_freezes(tmp_path):
    with Cluster(tmp_path) as cluster:
        node, *others = cluster.start()
        until(lambda: checked(node.pid) == HEALTHY)
        for other in others:
            pid = other.pid
            other.kill()
            assert checked(pid) == (1, "the process has ended")
        until(lambda: not node.is_ready())
        assert checked(node.pid) == HEALTHY
        node.pause()
        assert checked(node.pid) == FROZEN
        node.resume()
        assert checked(node.pid) == HEALTHY


def processor_time(run_program):
    """Return the least processor time of several runs, in seconds."""

    def once():
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        run_program()
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    return min(once() for _ in range(8))


@pytest.mark.parametrize("server", ["nghttp2", "grpcio"])
def test_a_check_of_a_node_with_tls_logs_nothing_and_takes_little_time(tmp_path, server):
    """The start of a bare interpreter, which takes about 10 ms, is the unit on any machine."""
    tls = [f"--client-tls-{name}={path}" for name, path in certificates(tmp_path).items()]
    with Cluster(tmp_path) as (node, *_):
        node.start(f"--grpc-server={server}", *tls)
        until(lambda: checked(node.pid) == HEALTHY)
        unit_s = processor_time(lambda: captured([sys.executable, "-I", "-S", "-c", ""]))
        assert processor_time(lambda: checked(node.pid)) < 5 * unit_s
        node.stop()
        assert "TLS handshake" not in node.log
        assert "Traceback" not in node.log


@pytest.mark.tier("release")
def test_the_check_finds_a_node_below_an_init_process(tmp_path):
    """A shell is PID 1, and its script stands for Docker's checks."""
    apart = unshared("--map-root-user", "--pid", "--kill-child", "--mount-proc")
    script = f"""
        "$@" &
        until bash {HEALTH_CHECK}; do kill -0 $! || exit; sleep 0.1; done
        kill -STOP $!
        bash {HEALTH_CHECK} 2>&1
    """
    with Cluster(tmp_path, size=1) as (node,):
        serve = [*node.command, "--single", "--rejoin=false", "--disposable-data=true"]
        serve += [f"--data-dir={node.data}", f"--listen={node.endpoint}"]
        done = captured([*apart, "bash", "-c", script, "init", *serve], timeout=LIMIT_S)

    assert (done.returncode, done.stdout.strip()) == FROZEN, done.stderr


@pytest.fixture
def container():
    """Start a process that does nothing, with a given command line, and return its PID."""
    with ExitStack() as processes:

        def run(*words):
            idle = subprocess.Popen(["bash", "-c", "read", *words], stdin=subprocess.PIPE)
            processes.enter_context(idle)  # its input ends with the test, and so does it
            until(Path(f"/proc/{idle.pid}/cmdline").read_bytes, what="the end of exec")
            return idle.pid

        yield run


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("kvraft serve --name=n1", (1, "the node does not serve yet")),
        ("docker-init -- bash /opt/kvraft/entrypoint.sh serve", (1, "the node does not serve yet")),
        ("kvraft status --watch", HEALTHY),
        ("docker-init -- sleep infinity serve", HEALTHY),  # `admin` of the open Compose project
    ],
)
def test_without_the_socket_only_a_container_without_a_node_passes(container, command, expected):
    assert checked(container(*command.split())) == expected


def test_a_node_whose_queue_is_full_of_checks_is_frozen():
    with socket.socket(socket.AF_UNIX) as frozen, socket.socket(socket.AF_UNIX) as earlier:
        frozen.bind(liveness.socket_name())
        frozen.listen(0)
        earlier.connect(liveness.socket_name())

        assert checked(os.getpid()) == FROZEN


def test_a_node_runs_although_the_name_is_taken(caplog):
    async def check_with_two_listeners():
        async with liveness.answering_health_checks(), liveness.answering_health_checks():
            return await asyncio.to_thread(checked, os.getpid())

    assert asyncio.run(check_with_two_listeners()) == HEALTHY
    assert "health check cannot reach this node" in caplog.text
