"""Refuses the keys of an outbox or a work queue that could belong to a nested recipe."""

from kvraft_client.errors import InvalidRequest


def check_new_id(parameter: str, given: object) -> None:
    """Raise InvalidRequest if an ID would give its key the depth of a nested recipe's keys."""
    if "/" in str(given):
        raise InvalidRequest(
            f"{parameter} {given!r} contains '/', so its key would look like that of a nested "
            "recipe: use another separator, or pass nested_ids=True to all producers and consumers "
            "if no other data is under the prefix"
        )


def check_depth(key: bytes, prefix: str) -> None:
    """Raise InvalidRequest unless a stored key is directly under a prefix that ends with "/"."""
    if b"/" in key.removeprefix(prefix.encode()):
        raise InvalidRequest(
            f"the key {key.decode(errors='backslashreplace')!r} was not handled, because it is "
            f"more than one level below {prefix!r}. If it belongs to a nested recipe, give the two "
            "recipes separate prefixes. If it has an ID with '/', pass nested_ids=True"
        )
