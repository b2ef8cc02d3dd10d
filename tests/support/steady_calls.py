"""Measures the longest wait in a queue to which every caller returns at once."""

import asyncio


async def most_overtaken(calls, total):
    """Repeat each of the async functions `calls` in its own task, until `total` calls have ended.

    Return the highest number of other calls that ended during one call. A starved call ends only
    after the arrivals have stopped, so its number is close to `total`.
    """
    waits = []

    async def keep_calling(call):
        while len(waits) < total:
            ended = len(waits)
            await call()
            waits.append(len(waits) - ended)

    await asyncio.gather(*map(keep_calling, calls))
    return max(waits)
