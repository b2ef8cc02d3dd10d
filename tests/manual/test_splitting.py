"""Splits a cluster by prefix, as docs/sizing.md describes."""

import pytest

from kvraft.config.table import PORT_STEP
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client
from tests.harness.waiting import LIMIT_S
from tests.support.manual.reader import new_reader, section

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

ORDERS = {f"orders/{number}": f"order {number}" for number in range(20)}
BILLING = {"billing/ann": "100"}
RUNS = {"kvraft/once/report/monday": "{}"}


def contents(kv):
    return {each.key.decode(): each.value.decode() for each in kv.list("")}


def next_token(kv):
    with kv.lock("orders/lock") as lock:
        return lock.token


@pytest.mark.tier("release")
def test_a_split_keeps_keys_ttls_and_the_order_of_fencing_tokens(tmp_path):
    with new_reader(tmp_path) as reader, Client(reader.cluster.endpoints, timeout=LIMIT_S) as old:
        reader.run("kvraft cluster start")
        for key, value in (ORDERS | BILLING | RUNS).items():
            old.put(key, value)
        old.put("orders/hold", "ann", ttl=3_600)
        token = next_token(old)
        port = free_base_port(3, PORT_STEP)
        steps = section("docs/sizing.md", "Splitting by prefix").replace("5379", str(port))

        try:
            reader.follow(steps)
            with Client(f"127.0.0.1:{port}", timeout=LIMIT_S) as new:
                assert contents(old) == BILLING | RUNS
                assert contents(new) == ORDERS | RUNS | {"orders/hold": "ann"}
                assert new.get("orders/hold").lease_id
                reader.run("kvraft cluster stop")
                assert next_token(new) > token
        finally:
            reader.run("kvraft cluster stop --dir orders")
