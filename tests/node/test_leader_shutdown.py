"""A leader that shuts down responds to every write that a follower has forwarded to it."""

import json
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection

import pytest

from kvraft_client import KvraftError
from tests.harness.cluster import Cluster
from tests.harness.relay import Relay
from tests.harness.waiting import LIMIT_S, until

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.exclusive,
    pytest.mark.usefixtures("forked_nodes"),
]
PATIENT = ("--election-timeout-ms", "5000")
"""With this setting, a former leader responds to its peers for 2.5 s."""
DELAY_S = 0.015
"""The delay of each peer message, during which a follower still forwards to the former leader."""
WRITERS = 16


def delayed(data):
    time.sleep(DELAY_S)
    return data


def write_until(is_over, node, outcomes):
    """Write over HTTP, whose clients do not retry."""
    with closing(HTTPConnection(node.http, timeout=LIMIT_S)) as connection:
        while not is_over.is_set():
            connection.request("PUT", "/v1/kv/key", b"value")
            response = connection.getresponse()
            body = response.read()
            outcomes.append("APPLIED" if response.status < 300 else json.loads(body)["outcome"])


def test_no_forwarded_write_gets_an_unknown_outcome(tmp_path):
    outcomes, is_over = [], threading.Event()
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path, http=True, options=PATIENT))
        for node in cluster:
            relay = stack.enter_context(Relay(node.peer))
            relay.mangle, node.relay = delayed, relay.endpoint
        leader = cluster.start().leader()
        followers = [node for node in cluster if node is not leader]
        pool = stack.enter_context(ThreadPoolExecutor(WRITERS))
        stack.callback(is_over.set)
        writers = [
            pool.submit(write_until, is_over, followers[number % 2], outcomes)
            for number in range(WRITERS)
        ]
        until(lambda: outcomes.count("APPLIED") > 2 * WRITERS)

        assert leader.stop() == 0
        applied = outcomes.count("APPLIED")
        until(lambda: outcomes.count("APPLIED") > applied + WRITERS)
        is_over.set()
        for writer in writers:
            writer.result()

    assert "UNKNOWN" not in outcomes, Counter(outcomes)


@pytest.mark.tier("release")
def test_a_stopping_node_that_is_made_leader_again_hands_over_again(tmp_path):
    with Cluster(tmp_path, options=PATIENT) as cluster:
        stopping = cluster.start().leader()
        stopping.send_signal(signal.SIGTERM)
        successor = cluster.leader([node for node in cluster if node is not stopping])
        before = stopping.log.count("transferring leadership")
        # The call fails if it sees only the result of the second handover.
        with successor.client(timeout=2.0) as kv, suppress(KvraftError):
            kv.transfer_leadership(stopping.name)

        assert stopping.exit_status() == 0
        assert stopping.log.count("transferring leadership") == before + 1
