"""The examples of the guides on the core features, the client and the shell run as shown."""

import json
import os
import re
import subprocess
import sys
import warnings

import pytest

import kvraft_client
from kvraft_client import Client
from tests.harness.paths import ROOT
from tests.support.manual.doc_examples import (
    DEFAULT_ENDPOINTS,
    blocks,
    commands,
    run_python,
    run_shell,
    run_watch,
)
from tests.support.manual.reader import new_reader, section
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

DOCS = ROOT / "docs"
CONDITIONS = (DOCS / "conditions.md").read_text()
CLIENT = (DOCS / "client.md").read_text()
LOCKS = (DOCS / "locks.md").read_text()
_, SERVICE = blocks(section("docs/locks.md", "Elections"), "python")
SHELL, _ = (DOCS / "shell.md").read_text().split("\n## Importing and exporting keys\n")
"""`tests/cli/data/test_import.py` runs the examples of the second part."""


def test_the_examples_of_cas_watches_and_leases_after_make_up(tmp_path):
    with new_reader(tmp_path) as reader:
        reader.run("make up")
        for name in ("cas", "watches", "leases"):
            reader.follow((DOCS / f"{name}.md").read_text())


def test_the_examples_of_conditions(module_cluster, tmp_path):
    with Client(module_cluster.endpoints) as kv:
        kv.delete("sold")
    printed = [run_shell(each, module_cluster, tmp_path) for each in commands(CONDITIONS, "kvraft")]
    assert "sold = 2 (version 1, " in printed[-1]

    outputs = [run_python(code, module_cluster) for code in blocks(CONDITIONS, "python")]
    assert outputs == ["", "bob alice\n"]


def test_the_first_example_of_the_client(module_cluster):
    assert run_python(blocks(CLIENT, "python")[0], module_cluster).splitlines() == [
        "not applied, value is 500",
        "sold",
        "put free",
        "put alice",
        "1 worker",
    ]


def test_the_snippets_of_the_client(module_cluster):
    _, strict, _ = blocks(CLIENT, "python")  # test_opentelemetry.py runs the last block
    (child,) = blocks(section("docs/reference/client-runtime.md", "Processes"), "python")
    exec(child.replace('"nobody"', str(os.getuid())), {"subprocess": subprocess, "command": "true"})
    with warnings.catch_warnings(), Client(module_cluster.endpoints) as kv:
        exec(strict, {"warnings": warnings, "kvraft_client": kvraft_client})
        kv.put("seat", "free")
        for line, result in ('kv.get(key) == "free"', True), ('kv.get(key).value == "free"', False):
            assert f"`{line}`" in CLIENT
            assert eval(line, {"kv": kv, "key": "seat"}) is result
        with pytest.raises(kvraft_client.MisleadingUse):
            kv.put("seat", "free", ttl=30_000)


def test_the_examples_of_locks(module_cluster, tmp_path):
    examples = [code for code in blocks(LOCKS, "python") if code != SERVICE]
    changed, fenced, elected = (run_python(code, module_cluster) for code in examples)
    assert changed == "50\n"
    assert fenced == "rejected: STALE_FENCE\nrejected: FENCE_REQUIRED\n"
    assert elected == "True\nNone\n"

    (locked,) = commands(section("docs/cron.md", "Commands under a lock"), "kvraft")
    run_shell(locked, module_cluster, tmp_path)
    with Client(module_cluster.endpoints) as kv:
        assert kv.get("report/today") == "done"


IN_ASYNCIO = f"""
import asyncio, contextlib, signal
from kvraft_client import AsyncClient

async def main():
    {re.search("`(asyncio.get_running_loop.*)`", LOCKS)[1]}
    async with AsyncClient("{DEFAULT_ENDPOINTS}") as kv, kv.election("scheduler") as election:
        print("elected", flush=True)
        await election.lost.wait()

with contextlib.suppress(asyncio.CancelledError):
    asyncio.run(main())
"""


@pytest.mark.parametrize("code", [SERVICE, IN_ASYNCIO], ids=["sync", "asyncio"])
def test_an_elected_service_hands_over_on_sigterm(module_cluster, code):
    command = [sys.executable, "-c", code.replace(DEFAULT_ENDPOINTS, module_cluster.endpoints)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as service:
        try:
            assert service.stdout.readline() == "elected\n"
        finally:
            service.terminate()
    with Client(module_cluster.endpoints) as kv, kv.election("scheduler", wait=0) as successor:
        assert (service.returncode, successor.is_leader) == (0, True)


def test_the_examples_of_the_shell(module_cluster, tmp_path):
    *shown, watch = commands(SHELL, "kvraft")
    *_, listed = [run_shell(each, module_cluster, tmp_path) for each in shown]
    run_shell(shown[0], module_cluster, tmp_path)  # the idempotency key prevents a second write
    run_watch(watch, module_cluster)

    assert [each["value"] for each in json.loads(listed)["entries"]] == ["575"]
    with Client(module_cluster.endpoints) as kv:
        assert (kv.get("stock/chairs"), kv.get("seat/14C")) == ("575", "alice")
    for status, words in (
        (1, ["update", "stock/chairs", "value -= 576"]),
        (2, ["get", "stock/tables"]),
        (2, ["put", "stock/chairs", "1", "--if", "value > 575"]),
    ):
        assert kvraft(*words, KVRAFT_ENDPOINTS=module_cluster.endpoints).exit_code == status
