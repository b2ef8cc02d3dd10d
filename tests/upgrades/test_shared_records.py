"""During a deployment, workers of the last release and of this code continue each other's work."""

import json

import pytest

from tests.harness.cluster import Cluster
from tests.harness.commands import run_python
from tests.harness.releases import LAST_RELEASE, environment_of
from tests.harness.waiting import LIMIT_S

pytestmark = pytest.mark.tier("release")

WORKER = """
import json, os, threading
from kvraft_client import Client
from kvraft_client.idempotency import idempotent
from kvraft_client.recipes import Outbox, Queue

kv = Client(os.environ["KVRAFT_ENDPOINTS"], timeout=60)
queue, outbox = Queue(kv, "mails", pause=1), Outbox(kv, "events")

@idempotent("charge", key="order")
def charge(order, cents):
    return {"cents": cents, "run": kv.put("charges", "").version}
"""
BEGIN = """
class Down(Exception):
    pass

def fail(body):
    raise Down

queue.add("", "dead")
Queue(kv, "mails", tries=1).work(fail)
queue.add("", "interrupted")
try:
    queue.work(fail, stop_on=Down)
except Down:
    pass
kv.txn(then=[queue.item("", "ready"), outbox.message("first"), outbox.message("second")])
charge("order-1", 990)
"""
FINISH = """
attempts, messages, stop = {}, [], threading.Event()

def send(item):
    attempts[item.item_id] = item.attempt
    if len(attempts) == 3:
        stop.set()

assert queue.revive("dead")
queue.run(send, stop=stop, with_item=True)
outbox.drain(lambda _, body: messages.append(body.decode()))
print(json.dumps([attempts, messages, charge("order-1", 990)]))
"""


@pytest.mark.parametrize("nodes", [None, LAST_RELEASE])
@pytest.mark.parametrize(("first", "second"), [(None, LAST_RELEASE), (LAST_RELEASE, None)])
def test_a_worker_finishes_the_work_of_the_other_release(tmp_path, nodes, first, second):
    def run(release, program):
        variables = environment_of(release) | {"KVRAFT_ENDPOINTS": cluster.endpoints}
        done = run_python("-c", WORKER + program, env=variables, cwd=tmp_path, timeout=2 * LIMIT_S)
        assert done.returncode == 0, done.stderr
        return done.stdout

    with Cluster(tmp_path, 1, release=nodes) as cluster, cluster.start().client() as kv:
        run(first, BEGIN)
        attempts, messages, charge = json.loads(run(second, FINISH))

        assert attempts == {"dead": 1, "interrupted": 2, "ready": 1}
        assert messages == ["first", "second"]
        assert charge == {"cents": 990, "run": 1}
        assert (kv.count("mails/"), kv.count("events/"), kv.get("charges").version) == (0, 0, 1)
