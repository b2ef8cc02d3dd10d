"""One machine's network path to a cluster, which a test can cut while other machines go on."""

import asyncio
import threading
from contextlib import closing, suppress
from enum import Enum


class Cut(Enum):
    """The ways in which a network fails."""

    STALL = "everything is delivered when the outage ends"
    RESET = "connections break, and new ones too"
    DROP = "connections that were open during the outage stay silent forever"


class CutNetwork:
    """`with CutNetwork(endpoints) as network:` relays `network.endpoints` to the nodes."""

    def __init__(self, endpoints):
        self._nodes = endpoints.split(",")
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._servers, self._writers, self._silent = [], set(), set()
        self._cut = None
        self._is_up, self._has_answer = asyncio.Event(), asyncio.Event()
        self._is_up.set()

    def __enter__(self):
        self._thread.start()
        self.endpoints = ",".join(self._run(self._listen(node)) for node in self._nodes)
        return self

    def __exit__(self, *_):
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def cut(self, how):
        """Start an outage that does not end."""
        self._run(self._begin(how))

    def outage(self, how, seconds, *, after_answer_s):
        """Wait for an answer from a node, then for `after_answer_s`, then for a whole outage."""
        self._run(self._outage(how, seconds, after_answer_s))

    def _run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(60)

    async def _outage(self, how, seconds, after_answer_s):
        self._has_answer.clear()
        await self._has_answer.wait()
        await asyncio.sleep(after_answer_s)
        await self._begin(how)
        await asyncio.sleep(seconds)
        self._cut = None
        self._is_up.set()

    async def _begin(self, how):
        self._cut = how
        if how is Cut.STALL:
            self._is_up.clear()
        elif how is Cut.DROP:
            self._silent |= self._writers
        else:
            for writer in self._writers:
                writer.transport.abort()

    async def _listen(self, node):
        host, _, port = node.rpartition(":")

        async def accept(reader, writer):
            with closing(writer), suppress(OSError):
                node_reader, node_writer = await asyncio.open_connection(host, int(port))
                with closing(node_writer):
                    await self._relay(reader, writer, node_reader, node_writer)

        self._servers.append(await asyncio.start_server(accept, "127.0.0.1", 0))
        return f"127.0.0.1:{self._servers[-1].sockets[0].getsockname()[1]}"

    async def _relay(self, reader, writer, node_reader, node_writer):
        if self._cut is Cut.RESET:
            return
        if self._cut is Cut.DROP:
            self._silent |= {writer, node_writer}
        self._writers |= {writer, node_writer}
        await asyncio.gather(
            self._pass_on(reader, node_writer, is_answer=False),
            self._pass_on(node_reader, writer, is_answer=True),
        )
        self._writers -= {writer, node_writer}

    async def _pass_on(self, reader, writer, *, is_answer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                await self._is_up.wait()
                if writer not in self._silent and not writer.is_closing():
                    writer.write(data)
                    if is_answer:
                        self._has_answer.set()

    async def _close(self):
        """Let every connection end by itself: one that is cancelled while it is being accepted, or
        whose server closes meanwhile, leaves its socket open."""
        for server in self._servers:
            for listener in server.sockets:
                self._loop.remove_reader(listener.fileno())
        await self._begin(Cut.RESET)
        self._is_up.set()
        while left := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(left)
        for server in self._servers:
            server.close()
