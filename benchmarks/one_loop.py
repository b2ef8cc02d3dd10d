"""One event loop for a whole run, because gRPC logs an exception for each additional loop."""

import asyncio
from collections.abc import Coroutine
from functools import cache
from typing import Any


def run[Result](coroutine: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine like `asyncio.run`, but keep the loop for the next one."""
    return _runner().run(coroutine)


def close() -> None:
    """Close the event loop. This cannot wait for interpreter exit, when Python refuses to
    start threads.
    """
    _runner().close()
    _runner.cache_clear()


@cache
def _runner() -> asyncio.Runner:
    return asyncio.Runner()
