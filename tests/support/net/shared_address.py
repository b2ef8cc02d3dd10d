"""One address for several nodes, like a Kubernetes service: each connection stays with one node."""

import asyncio
import threading
from contextlib import closing, suppress
from itertools import cycle


class SharedAddress:
    """`with SharedAddress(endpoints) as shared:` relays `shared.endpoint` to the nodes in turn."""

    def __init__(self, endpoints):
        self.offer(*endpoints)
        self.silent = set()
        """The endpoints whose traffic is dropped."""
        self.dropped = b""
        self.dialed = []
        """The endpoint of every connection so far."""
        self.open = {}
        """The endpoint of every connection that the client has not closed."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)

    def offer(self, *endpoints):
        """Send the next connections to these endpoints, in a cycle."""
        self._next = cycle(endpoints)

    def __enter__(self):
        self._thread.start()
        self._server = self._run(asyncio.start_server(self._accept, "127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    def __exit__(self, *_):
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(60)

    async def _accept(self, reader, writer):
        endpoint = self.open[writer] = next(self._next)
        self.dialed.append(endpoint)
        host, _, port = endpoint.rpartition(":")
        with closing(writer), suppress(OSError):
            node_reader, node_writer = await asyncio.open_connection(host, int(port))
            await asyncio.gather(
                self._pass_on(reader, node_writer, endpoint),
                self._pass_on(node_reader, writer, endpoint),
            )
        del self.open[writer]

    async def _pass_on(self, reader, writer, endpoint):
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                if endpoint in self.silent:
                    self.dropped += data
                elif not writer.is_closing():
                    writer.write(data)

    async def _close(self):
        self._loop.remove_reader(self._server.sockets[0].fileno())
        while left := asyncio.all_tasks() - {asyncio.current_task()}:
            for writer in self.open:
                writer.transport.abort()
            await asyncio.wait(left, timeout=0.1)
        self._server.close()
