"""Nodes with the real service on a loop of their own, for clients that name their cluster."""

import asyncio
import threading
from contextlib import closing, suppress

from kvraft.api.services import Services
from kvraft.frontends.grpc.server import Nghttp2Server
from tests.support.nodes.scripted_node import ScriptedNode


class NamedNodes:
    """Serves nodes, and addresses that can be led to other nodes."""

    def __init__(self, frontend=Nghttp2Server):
        self._frontend = frontend
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        self._servers, self._relays = [], []

    def run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(30)

    def start(self, cluster_name, cluster_id=0x1234, limits=None):
        """Start a node; return it, with its `server` and `endpoint`."""
        return self.run(self._start(cluster_name, cluster_id, limits))

    async def _start(self, cluster_name, cluster_id, limits):
        node = ScriptedNode()
        node.form()
        node.machine.cluster_id, node.cluster_name = cluster_id, cluster_name
        server = self._frontend(Services(node, limits=limits), "127.0.0.1:0")
        await server.start()
        self._servers.append(server)
        node.server, node.endpoint = server, server.address
        return node

    def address(self, endpoint):
        """Return an address that leads to a node, and can lead elsewhere later."""
        return self.run(self._relay(endpoint))

    async def _relay(self, endpoint):
        relay = Relay(endpoint, self._loop)
        server = await asyncio.start_server(relay.accept, "127.0.0.1", 0)
        self._relays.append(server)
        relay.endpoint = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        return relay

    def stop(self):
        """End all of them."""
        self.run(self._end())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _end(self):
        for relay in self._relays:
            relay.close()
        for server in self._servers:
            await server.stop(0)
        left = asyncio.all_tasks() - {asyncio.current_task()}
        for task in left:
            task.cancel()
        await asyncio.gather(*left, return_exceptions=True)


class Relay:
    """An address whose connections lead to `target`."""

    def __init__(self, target, loop):
        self.target = target
        self._loop = loop
        self._open = set()

    async def accept(self, reader, writer):
        host, _, port = self.target.rpartition(":")
        with closing(writer), suppress(OSError):  # as nobody may listen there
            there = await asyncio.open_connection(host, int(port))
            self._open |= {writer, there[1]}
            await asyncio.gather(self._pass_on(reader, there[1]), self._pass_on(there[0], writer))

    async def _pass_on(self, reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    def lead_to(self, target):
        """Let the address lead to another node from now on, and break all connections."""
        self.target = target
        done = threading.Event()

        def cut():
            for writer in self._open:
                writer.transport.abort()
            self._open.clear()
            done.set()

        self._loop.call_soon_threadsafe(cut)
        done.wait(30)
