"""The I/O primitives for asyncio and for threads, with the same interface.

The async client uses `aio`, and the generated sync client uses `threads`. Both modules are written
by hand, and implement the interface that `_async/backend_interface.py` declares.
"""
