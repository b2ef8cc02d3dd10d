"""Nodes with the real service on a loop of their own, for clients that name their cluster."""

import asyncio
import threading
from contextlib import ExitStack

from kvraft.api.services import Services
from kvraft.frontends.grpc.server import Nghttp2Server
from tests.harness.relay import Relay
from tests.support.core.states import alter
from tests.support.nodes.scripted_node import ScriptedNode


class NamedNodes:
    """Serves nodes, and addresses that can be led to other nodes."""

    def __init__(self, frontend=Nghttp2Server):
        self._frontend = frontend
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        self._servers, self._relays = [], ExitStack()

    def run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(30)

    def start(self, cluster_name, cluster_id=0x1234, limits=None):
        """Start a node; return it, with its `server` and `endpoint`."""
        return self.run(self._start(cluster_name, cluster_id, limits))

    async def _start(self, cluster_name, cluster_id, limits):
        node = ScriptedNode().form()
        alter(node.machine, cluster_id=cluster_id)
        node.cluster_name = cluster_name
        server = self._frontend(Services(node, limits=limits), "127.0.0.1:0")
        await server.start()
        self._servers.append(server)
        node.server, node.endpoint = server, server.address
        return node

    def address(self, endpoint):
        """Return an address that leads to a node, and can lead elsewhere later."""
        return self._relays.enter_context(Relay(endpoint))

    def stop(self):
        """End all of them."""
        self._relays.close()
        self.run(self._end())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _end(self):
        for server in self._servers:
            await server.stop(0)
        left = asyncio.all_tasks() - {asyncio.current_task()}
        for task in left:
            task.cancel()
        await asyncio.gather(*left, return_exceptions=True)
