"""Hundreds of simultaneous calls change one key of a real cluster, also across releases."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from kvraft_client import Client
from tests.harness.cluster import Cluster
from tests.harness.releases import environment_of

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

BURST = """
import asyncio, sys
from kvraft_client import AsyncClient, actions
from kvraft_client.conditions import number
from kvraft_client.idempotency import idempotent, this_run

async def main(kind, calls):
    runs = []
    async with AsyncClient.from_env(timeout=60) as kv:
        @idempotent(kind, key="order", retry=True)
        async def buy(order):
            runs.append(order)
            t = this_run().transaction(kv)
            if kind == "guarded":
                t.require(number("stock") >= 1)
                t.update("stock", actions.add(-1))
            else:
                t.put("stock", str(int((await t.get("stock")).value) - 1))

        print(flush=True)
        sys.stdin.readline()
        await asyncio.gather(*(buy(f"{sys.argv[3]}-{each}") for each in range(calls)))
    print(len(runs))

asyncio.run(main(sys.argv[1], int(sys.argv[2])))
"""
WEB = """
import sys
from kvraft_client import Client
from kvraft_client.idempotency import this_run
from kvraft_client.idempotency.wsgi import IdempotencyMiddleware
from werkzeug.test import Client as Browser

kv, runs = Client.from_env(timeout=60), []

def app(environ, start_response):
    runs.append(1)
    with this_run().transaction(kv) as t:
        t.put("stock", str(int(t.get("stock").value) - 1))
    start_response("201 Created", [])
    return []

browser = Browser(IdempotencyMiddleware(app, caller=None, retry=True))
kv.get("stock")
print(flush=True)
sys.stdin.readline()
for each in range(int(sys.argv[2])):
    response = browser.post("/buy", headers={"Idempotency-Key": f"{sys.argv[3]}-{each}"})
    assert response.status_code == 201, response.status
print(len(runs))
"""


def runs_per_call(cluster, program, kind, calls, releases=(None,)):
    """Let one process for each release sell its share of a stock, all at the same time."""
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with Client(cluster.endpoints, timeout=60) as kv, ExitStack() as stack:
        kv.put("stock", str(calls * len(releases)))
        sellers = []
        for number, release in enumerate(releases):
            command = [sys.executable, "-c", program, kind, str(calls), str(number)]
            variables = environment_of(release) | {"KVRAFT_ENDPOINTS": cluster.endpoints}
            seller = subprocess.Popen(command, env=variables, cwd=cluster.folder, **options)
            sellers.append(stack.enter_context(seller))
            stack.callback(seller.kill)
        for seller in sellers:
            seller.stdout.readline()
        for seller in sellers:
            print(file=seller.stdin, flush=True)
        runs = sum(int(seller.communicate()[0]) for seller in sellers)
        assert kv.get("stock").value == b"0"
    print(f"{kind}: {runs} runs for {calls * len(releases)} calls")  # noqa: T201
    return runs / (calls * len(releases))


@pytest.mark.parametrize(
    "calls", [40, pytest.param(400, marks=[pytest.mark.tier("release"), pytest.mark.exclusive])]
)
def test_simultaneous_calls_queue_or_need_no_read(cluster, calls):
    assert runs_per_call(cluster, BURST, "reading", calls) <= 2.5
    assert runs_per_call(cluster, BURST, "guarded", calls) == 1


@pytest.mark.tier("release")
@pytest.mark.exclusive
def test_16_processes_behind_the_middleware_take_turns(cluster):
    assert runs_per_call(cluster, WEB, "web", 25, [None] * 16) <= 2.5


@pytest.mark.tier("release")
def test_the_line_alone_serves_a_burst_on_nodes_of_release_2_0(tmp_path):
    with Cluster(tmp_path, release="2.0") as cluster:
        assert runs_per_call(cluster.start(), BURST, "reading", 80) <= 2.5
        assert runs_per_call(cluster, BURST, "guarded", 20) == 1


@pytest.mark.tier("release")
def test_a_client_of_release_2_0_commits_beside_queued_calls(cluster):
    runs_per_call(cluster, BURST, "reading", 8, [None, None, "2.0"])
