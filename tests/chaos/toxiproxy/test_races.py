"""Race conditions that only the embedded Toxiproxy can have."""

import asyncio
import contextlib
import socket
from random import Random

import pytest

from kvraft_chaos.toxiproxy.proxy import Proxy, split_address
from kvraft_chaos.toxiproxy.server import ITERATIONS_TO_CLOSE


@pytest.mark.asyncio
@pytest.mark.parametrize("turns", range(6))
async def test_a_proxy_stopped_while_accepting_leaves_no_connection(turns):
    """The listener hands over a connection some turns of the loop after it has accepted it."""
    with socket.create_server(("127.0.0.1", 0)) as upstream:
        port = upstream.getsockname()[1]
        proxy = Proxy("p", "127.0.0.1:0", f"127.0.0.1:{port}", Random(1))
        proxy.start()
        client = socket.create_connection(split_address(proxy.listen))
        for _ in range(turns):
            await asyncio.sleep(0)
        proxy.stop()
        for _ in range(ITERATIONS_TO_CLOSE):
            await asyncio.sleep(0)
        assert not proxy.connections
        client.settimeout(5)
        with contextlib.suppress(ConnectionResetError):
            assert client.recv(1) == b""
        client.close()
