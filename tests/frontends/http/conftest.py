"""A node behind the HTTP frontend."""

import pytest_asyncio

from tests.support.nodes.http_node import serving


@pytest_asyncio.fixture
async def http():
    async with serving() as running:
        yield running
