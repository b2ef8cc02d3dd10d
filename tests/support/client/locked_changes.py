"""Makes one change under a lock in each of the three forms, with either client."""

from kvraft_client import Client

FORMS = ("modify", "transaction", "run_transaction")


def increment(old):
    return b"%d" % (int(old or b"0") + 1)


def change(driver, form, function=increment, *, lock="l", **options):
    """Replace the key "k" by `function(value)`. `driver` comes from the fixture `connect`."""
    if isinstance(driver.kv, Client):
        return change_with(driver.kv, form, function, lock=lock, **options)
    return driver.runner.run(change_async(driver.kv, form, function, lock=lock, **options))


def change_with(kv, form, function=increment, **options):
    def body(t):
        _write(t, function, t.get("k"))

    if form == "modify":
        return kv.modify("k", function, **options)
    if form == "run_transaction":
        return kv.run_transaction(body, read="k", **options)
    with kv.transaction(read=["k"], **options) as t:
        body(t)
    return t.result


async def change_async(kv, form, function=increment, **options):
    async def body(t):
        _write(t, function, await t.get("k"))

    if form == "modify":
        return await kv.modify("k", function, **options)
    if form == "run_transaction":
        return await kv.run_transaction(body, read="k", **options)
    async with kv.transaction(read=["k"], **options) as t:
        await body(t)
    return t.result


def _write(t, function, entry):
    if (value := function(None if entry is None else entry.value)) is not None:
        t.put("k", value)
