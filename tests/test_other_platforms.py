"""kvraft on a Python that lacks the names, modules and files that macOS or Windows lacks.

These tests do not run on those systems themselves.
"""

import json
import os
import shutil
import signal
import subprocess
import sys

import pytest

from kvraft.config.table import PORT_STEP
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client
from tests.harness.paths import ROOT
from tests.harness.tiers import sampled

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.skipif(not shutil.which("ps"), reason="macOS has ps, so the tests need it"),
    pytest.mark.usefixtures("forked_nodes"),
]

SYSTEMS = ROOT / "tests/support/systems"
LIMIT_S = 120
PATIENT = ("--timeout", "60")
LIBRARY = """
import asyncio, importlib, pkgutil, kvraft_client, kvraft.pytest_plugin
from kvraft_client import AsyncClient, Client
from kvraft_client.idempotency import idempotent
from kvraft_client.recipes import Queue
from kvraft_client.settings import Settings
from kvraft_client.testing import History, assert_linearizable

for module in pkgutil.walk_packages(kvraft_client.__path__, "kvraft_client."):
    importlib.import_module(module.name)

@idempotent("charge", key="order")
def charge(order):
    return kv.update("charged", "value += 1").entry.value.decode()

async def main():
    async with AsyncClient.from_env(timeout=60) as kv, kv.lock("a") as lock, kv.watch("k") as watch:
        await kv.put("k", "v", fence=lock)
        print((await watch.next(60)).entry.value.decode())

with Client.from_env(timeout=60) as kv:
    kv.delete("charged")
    with kv.lock("a") as lock:
        kv.put("shop/open", "false", fence=lock)
    print(Settings("shop/").get_bool("open"), charge(sys.platform), charge(sys.platform))
    Queue(kv, "mails").add("a")
    kv.snapshot("backup")
    asyncio.run(main())
"""


class System:
    """Runs programs as if on another system."""

    def __init__(self, name, folder, endpoints=""):
        self.folder, self.syncs = folder, folder / "syncs"
        self.environment = os.environ | {
            "KVRAFT_ENDPOINTS": endpoints,
            "KVRAFT_TEST_SYNCS": str(self.syncs),
            "KVRAFT_TEST_SYSTEM": name,
            "PYTHONPATH": os.pathsep.join(filter(None, [str(SYSTEMS), os.getenv("PYTHONPATH")])),
            "PYTHONIOENCODING": "cp1252" if name == "win32" else "utf-8",
        }

    def python(self, *words, given=b"", status=0):
        """Run Python, and return its output followed by its errors."""
        done = subprocess.run(
            [sys.executable, *words], input=given, env=self.environment, cwd=self.folder,
            capture_output=True, timeout=LIMIT_S, check=False,
        )  # fmt: skip
        output = (done.stdout + done.stderr).decode(errors="replace")
        assert done.returncode == status, output
        assert "Traceback" not in output
        assert "sitecustomize" not in output
        return output

    def kvraft(self, *words, **options):
        return self.python("-m", "kvraft", *words, **options)


@pytest.fixture(scope="module")
def mac(tmp_path_factory):
    """A system like macOS, on which a cluster of three nodes is running."""
    port = free_base_port(3, PORT_STEP)
    endpoints = ",".join(f"127.0.0.1:{port + number * PORT_STEP}" for number in range(3))
    system = System("darwin", tmp_path_factory.mktemp("mac"), endpoints)
    try:
        system.kvraft("cluster", "start", "--base-port", str(port))
        yield system
    finally:
        system.kvraft("cluster", "stop")
    for log in system.folder.glob(".kvraft/*/log"):
        assert "Traceback" not in log.read_text()


@pytest.fixture(params=sampled(["darwin", "win32"], "win32"))
def system(request, mac, tmp_path):
    """A system whose clients use the cluster of `mac`."""
    return System(request.param, tmp_path, mac.environment["KVRAFT_ENDPOINTS"])


def test_nodes_on_macos_make_writes_durable_with_f_fullfsync(mac):
    with Client(mac.environment["KVRAFT_ENDPOINTS"], timeout=LIMIT_S) as kv:
        kv.put("first", "a")
        before = mac.syncs.read_text()
        kv.put("second", "b")

    assert len(mac.syncs.read_text()) > len(before)
    assert set(mac.syncs.read_text()) == {"F"}


@pytest.mark.long
def test_the_partition_test_runs_on_macos(tmp_path):
    assert "no split brain" in System("darwin", tmp_path).kvraft(
        "chaos", "run", "--faults=partition"
    )


def test_a_stale_pid_file_on_macos_stops_no_other_process(tmp_path):
    (tmp_path / ".kvraft/n1").mkdir(parents=True)
    (tmp_path / ".kvraft/cluster.json").write_text('{"nodes": 1, "base_port": 4379}')
    with subprocess.Popen(["sleep", "300"]) as other:
        try:
            (tmp_path / ".kvraft/n1/pid").write_text(f"{other.pid}\n")
            System("darwin", tmp_path).kvraft("cluster", "stop")
            assert other.poll() is None
        finally:
            other.kill()


@pytest.mark.parametrize("in_memory", [False, True])
@pytest.mark.tier("release")
def test_the_client_and_its_integrations_work(system, in_memory):
    system.environment["KVRAFT_TEST_LIBRARIES"] = "apscheduler.schedulers.base celery.beat"
    if in_memory:
        system.environment["KVRAFT_ENDPOINTS"] = "memory:"

    assert system.python("-c", f"import sys\n{LIBRARY}").startswith("False 1 1\nv\n")
    del system.environment["KVRAFT_TEST_LIBRARIES"]
    assert "revision" in system.kvraft("snapshot", "check", "backup")


@pytest.mark.tier("release")
def test_the_client_commands_work(system):
    key = f"{system.environment['KVRAFT_TEST_SYSTEM']}/日本"
    assert "snapshot" in system.kvraft("--help")
    export = json.dumps([{"key": key, "flags": 0, "value": "YQ0KYg=="}]).encode()
    system.kvraft(*PATIENT, "import", "-", given=export)
    assert system.kvraft(*PATIENT, "get", key, "--raw") == "a\r\nb"
    assert "version" in system.kvraft(*PATIENT, "get", key)
    # The command fails if no write finishes in its time, which must therefore outlast an election.
    system.kvraft("bench", "--workload", "put", "--callers", "1", "--seconds", "4")

    words = [sys.executable, "-m", "kvraft", *PATIENT, "watch", key, "--current"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(words, env=system.environment, **pipes) as watch:
        line = watch.stdout.readline()
        watch.send_signal(signal.SIGINT)
        _, errors = watch.communicate(timeout=LIMIT_S)
    assert (b" put " in line, b"Traceback" in errors, watch.returncode) == (True, False, 0)


@pytest.mark.parametrize("words", [("lock", "job"), ("once", "job", "--for", "today")])
def test_commands_do_not_run_under_a_lock(system, words):
    told = system.kvraft(*words, "--", "touch", "ran", status=126)

    assert "could not stop the command's descendants" in told
    assert not (system.folder / "ran").exists()


@pytest.mark.parametrize("words", [("serve", "--single"), ("cluster", "start")])
def test_windows_runs_no_nodes(tmp_path, words):
    told = System("win32", tmp_path).kvraft(*words, status=1)

    assert "nodes need Linux or macOS" in told
    assert list(tmp_path.iterdir()) == []
