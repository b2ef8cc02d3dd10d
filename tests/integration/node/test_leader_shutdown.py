"""A leader that shuts down responds to every write that a follower has forwarded to it."""

import json
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection

from tests.harness.cluster import Cluster
from tests.harness.relay import Relay
from tests.harness.waiting import LIMIT_S, until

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
        cluster = stack.enter_context(Cluster(tmp_path, http=True))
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
