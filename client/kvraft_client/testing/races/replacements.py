"""Takes control of randomness and of other libraries' threads for the duration of a run."""

import asyncio
import random
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AsyncExitStack, ExitStack, contextmanager
from functools import cache, partial
from importlib import import_module
from typing import Any
from unittest.mock import patch

from kvraft_client.testing.races.loop import AWAITED_THREAD, is_on_loop
from kvraft_client.testing.races.scheduler import Scheduler


@contextmanager
def replacements(scheduler: Scheduler) -> Iterator[None]:
    """Seed `random`, and replace the functions for which their libraries offer no hook."""
    with ExitStack() as stack:
        stack.callback(random.setstate, random.getstate())
        random.seed(0)
        wrap_future = partial(_wrap_future, asyncio.wrap_future, scheduler)
        stack.enter_context(patch.object(asyncio, "wrap_future", wrap_future))
        if (anyio := _anyio()) is not None:
            run_sync = partial(_run_sync, anyio.to_thread.run_sync, scheduler)
            stack.enter_context(patch.object(anyio.to_thread, "run_sync", run_sync))
            for name in ("run", "run_sync"):  # Their caller may catch the error.
                original = getattr(anyio.from_thread, name)
                refusing = _refusing_from_thread(scheduler)(original)
                stack.enter_context(patch.object(anyio.from_thread, name, refusing))
        yield


@contextmanager
def _refusing_from_thread(scheduler: Scheduler) -> Iterator[None]:
    """Turn the error that `anyio.from_thread` raises on a fiber into a refusal."""
    try:
        yield
    except _anyio().NoEventLoopError as error:
        if scheduler.actor() is None:
            raise
        raise scheduler.refuse(
            "the race finder does not support anyio.from_thread, because it replaces AnyIO's "
            "worker threads: make the calling function async, and await the coroutine directly"
        ) from error


@cache
def _anyio() -> Any:
    try:
        import_module("anyio.from_thread")
        import_module("anyio.to_thread")
    except ImportError:
        return None
    return import_module("anyio")


def _wrap_future(
    original: Callable[..., Any], scheduler: Scheduler, future: Any, **more: Any
) -> Any:
    """Refuse the future of a new thread, whether or not it is done yet. Any other future may be
    completed by a function, so the loop refuses it only if another thread completes it.
    """
    if not isinstance(future, Future) or not is_on_loop():
        return original(future, **more)
    if scheduler.new_threads():
        raise scheduler.refuse(AWAITED_THREAD)
    wrapped = original(future, **more)
    scheduler.awaited_futures.add(future)
    future.add_done_callback(scheduler.awaited_futures.discard)
    return wrapped


async def _run_sync(
    original: Callable[..., Any],
    scheduler: Scheduler,
    func: Callable[..., Any],
    *args: Any,
    **options: Any,
) -> Any:
    """Run a function on a fiber instead of one of anyio's threads, on which Starlette and FastAPI
    run regular dependencies and endpoints.
    """
    if not is_on_loop():
        return await original(func, *args, **options)
    async with AsyncExitStack() as stack:
        if (limiter := options.get("limiter")) is not None:
            await stack.enter_async_context(limiter)
        is_abandoned = options.get("abandon_on_cancel") or options.get("cancellable")
        stack.enter_context(_anyio().CancelScope(shield=not is_abandoned))
        return await asyncio.to_thread(_refusing_from_thread(scheduler)(func), *args)
