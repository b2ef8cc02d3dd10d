"""The register workload, with clients that never retry and never switch nodes.

The clients of `kvraft chaos run` follow the leader instead.
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from random import Random

from kvraft_chaos.cluster.observer import NodeError
from kvraft_chaos.run.clients import PAUSE_SECONDS, Process
from kvraft_chaos.run.probes import failed
from kvraft_chaos.workloads.keys import Register
from kvraft_chaos.workloads.perform import CALL_SECONDS
from kvraft_chaos.workloads.script import Answer


class PinnedClient:
    """Sends `get`, `put` and `cas` to one node, and records the calls."""

    def __init__(self, client, recorder, timeout_s=CALL_SECONDS):
        self._client, self._timeout_s = client, timeout_s
        self._process = Process(self, recorder, lambda: client.node)
        self.last_error = None

    def call(self, call):
        return asyncio.run(self._process.call(call))

    async def perform(self, call):
        method, arguments = getattr(self._client, call.f), call.argument or {}
        try:
            return Answer("ok", method(call.key, *arguments.values(), self._timeout_s))
        except NodeError as error:
            self.last_error = error
            return failed(error)


class RegisterWorkload:
    """Runs clients that read and write a few shared keys, until the `with` block exits.

    Each client has its own thread, so the clients of a healthy node never wait for another node.
    """

    def __init__(self, nodes, connect, recorder):
        """`nodes` has the node of each client."""
        self._nodes, self._connect, self.recorder = nodes, connect, recorder
        self._stop, self._pool = threading.Event(), ThreadPoolExecutor(len(nodes))
        self.register = Register()
        self._accepted_by = []

    def accepted_cas(self, names=()):
        """Count the successful swaps of these nodes, or raise the error of a failed client."""
        self._raise_errors()
        return sum(map(self._accepted_by.count, set(names or self._nodes)))

    def __enter__(self):
        self._clients = [self._pool.submit(self._run, *each) for each in enumerate(self._nodes)]
        return self

    def __exit__(self, *_exc):
        self._stop.set()
        self._pool.shutdown()
        self._raise_errors()

    def _raise_errors(self):
        for client in self._clients:
            if client.done():
                client.result()

    def _run(self, number, node):
        script, answer = self.register.script(number, Random(number)), None
        with self._connect(node) as connection:
            client = PinnedClient(connection, self.recorder)
            while not self._stop.wait(PAUSE_SECONDS):
                call = script.send(answer)
                if call.f != "cas":
                    answer = client.call(call)
                elif call.argument["value"] is None:  # these clients have no conditional delete
                    answer = Answer("fail")
                else:
                    plain = {name: call.argument[name] for name in ("value", "expect")}
                    answer = client.call(replace(call, argument=plain))
                    if answer.ok and answer.result["succeeded"]:
                        self._accepted_by.append(node)
