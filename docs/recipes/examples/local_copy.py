"""Keep a local copy of some settings up to date, and roll back a bad change."""

import os

from kvraft_client import Client, Event

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")
PREFIX = "example/settings/"


def apply(event: Event, copy: dict[str, str]) -> None:
    """Apply one watch event to the copy. Existing keys arrive as put events."""
    key = event.key.decode()
    if event.type == "put":
        copy[key] = event.entry.value.decode()
    else:
        del copy[key]


with Client(ENDPOINTS) as kv:
    kv.delete_prefix(PREFIX)
    kv.put(PREFIX + "colour", "blue")
    good = kv.put(PREFIX + "size", "10").mod_revision

    copy: dict[str, str] = {}
    with kv.watch(prefix=PREFIX, current=True) as watch:
        while watch.revision is None:  # until the copy is complete
            apply(next(watch), copy)
        print(copy)
        kv.put(PREFIX + "size", "9000")
        kv.put(PREFIX + "beta", "on")

        before = {each.key.decode(): each.value.decode() for each in kv.list(PREFIX, revision=good)}
        with kv.transaction() as back:  # the rollback is atomic
            for entry in back.list(PREFIX):
                if entry.key.decode() not in before:
                    back.delete(entry.key)
            for key, value in before.items():
                back.put(key, value)

        for event in watch:
            apply(event, copy)
            print(event.type, event.key.decode())
            if copy == before:
                break

# Output:
# {'example/settings/colour': 'blue', 'example/settings/size': '10'}
# put example/settings/size
# put example/settings/beta
# delete example/settings/beta
# put example/settings/colour
# put example/settings/size
