"""The tests of this directory run on a node's event loop.

Other tests in one process use the loop of `asyncio`, whose timers can follow `own_time`.
"""

from kvraft.node.loop import NodeLoop


def pytest_asyncio_loop_factories():
    return {"node": NodeLoop}
