"""Keeps a synchronous class from calling the store through an `AsyncClient`, and the reverse."""

from inspect import iscoroutinefunction
from typing import NoReturn, cast


class _WrongClient:
    """Stands for a client of the wrong kind, and raises TypeError at any use."""

    def __init__(self, fault: str) -> None:
        self._fault = fault

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):  # `copy` and debuggers look for optional special methods
            raise AttributeError(name)
        raise TypeError(self._fault)


def checked_client[Kind](kv: Kind, expected: type[Kind], name: str) -> Kind:
    """Return the client through which a recipe calls the store.

    For a client of the wrong kind, the result raises TypeError at any use, so the recipe can only
    build operations. Otherwise a synchronous recipe would drop the coroutines of an `AsyncClient`.

    Args:
        kv: The client that the recipe was given.
        expected: `Client` or `AsyncClient`.
        name: The name of the recipe's synchronous class, such as "Outbox".
    """
    given, wanted = (getattr(each, "close", None) for each in (kv.__class__, expected))
    if given is wanted or given is None:
        return kv
    is_async = iscoroutinefunction(given)
    if is_async == iscoroutinefunction(wanted):
        return kv
    fault = (
        f"{name} cannot call the store through an AsyncClient: use Async{name}, or pass a Client"
        if is_async
        else f"Async{name} cannot call the store through a Client: use {name}, or pass an "
        "AsyncClient"
    )
    return cast("Kind", _WrongClient(fault))
