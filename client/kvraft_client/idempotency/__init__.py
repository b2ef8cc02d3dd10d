"""Functions whose effect happens once, however often they are called with one key.

    @idempotent("charge", key="order")
    def charge(order: str, cents: int) -> str: ...

The middleware in `asgi` and `wsgi` does the same for HTTP requests with an `Idempotency-Key`. The
cluster is found by `KVRAFT_ENDPOINTS`, unless you give `endpoints`.
"""

from collections.abc import Callable, Sequence
from functools import partial, wraps
from inspect import (
    Parameter,
    isasyncgenfunction,
    iscoroutinefunction,
    isgeneratorfunction,
    signature,
)
from typing import Any, ParamSpec, TypeVar, cast

from kvraft_client import shared
from kvraft_client._async.runs import AsyncRuns
from kvraft_client._sync.runs import Runs
from kvraft_client.errors import InvalidRequest, KeyReused
from kvraft_client.idempotency.fingerprints import changed_fingerprint, digests_of
from kvraft_client.idempotency.results import AnnotatedResults
from kvraft_client.marks import (
    KEEP_S,
    AnswerNotKept,
    Job,
    Plan,
    Running,
    StillRunning,
    Unfinished,
    as_keep,
    running,
    text_of,
)
from kvraft_client.requests import as_wait_s

__all__ = [
    "AnswerNotKept",
    "AsyncRuns",
    "Job",
    "KeyReused",
    "Runs",
    "StillRunning",
    "Unfinished",
    "idempotent",
    "this_run",
]

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")
Errors = type[BaseException] | tuple[type[BaseException], ...]


def idempotent(
    name: str,
    *,
    key: str | Sequence[str] | Callable[..., object],
    ignore: Sequence[str] = (),
    retry: bool | Errors = False,
    wait: float | None = None,
    keep: float | None = KEEP_S,
    endpoints: str | None = None,
    typed: bool | None = None,
) -> Callable[[Callable[Arguments, Result]], Callable[Arguments, Result]]:
    """Let a function or coroutine take effect once for each key; later calls get its result.

    `name` identifies the function in the cluster at `endpoints` (default: `KVRAFT_ENDPOINTS`).
    `key` names one or several parameters, or is a function of the arguments. A repeated call must
    have the same objects in its key and equal arguments, except those in `ignore` (KeyReused). It
    waits at most `wait` seconds for a call that is still running (StillRunning).

    The result is kept for `keep` seconds (None: permanently), unless it would come back altered
    (AnswerNotKept). It comes back as the annotated type if that is one pydantic model, if it has no
    JSON form (a dataclass), or with `typed=True`. Otherwise every call gets its JSON form.

    A call that raised an error, or whose process died, is not repeated (Unfinished). `retry` names
    the errors that mean that nothing was done. `retry=True` repeats after all errors and crashes,
    which is safe if all effects are committed by `this_run().write(...)`.
    """
    store, keep_s, wait_s = text_of("the name", name), as_keep(keep), as_wait_s(wait)
    harmless = _harmless_errors(retry)

    def decorate(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
        read, results = _Reader(function, key, ignore), AnnotatedResults(function, typed=typed)

        def plan(*given: Any, **named: Any) -> Plan:
            results.check()
            found, parts, others = read(*given, **named)
            request, fingerprint, arguments = digests_of(parts, others)
            options = harmless, retry is True, wait_s, keep_s
            final = partial(changed_fingerprint, fingerprint, parts, others)
            return Plan(store, found, request, *options, fingerprint, arguments, results, final)

        return cast("Callable[Arguments, Result]", _wrapped(function, plan, endpoints))

    return decorate


def _harmless_errors(retry: object) -> tuple[type[BaseException], ...]:
    """Return the errors that `retry` names. TypeError: one is no exception class."""
    harmless = () if isinstance(retry, bool) else retry if isinstance(retry, tuple) else (retry,)
    for each in harmless:
        if not (isinstance(each, type) and issubclass(each, BaseException)):
            raise TypeError(f"retry={retry!r}: give True, an exception class or a tuple of them")
    return harmless


def _wrapped(
    function: Callable[..., Any], plan: Callable[..., Plan], endpoints: str | None
) -> Callable[..., Any]:
    """Return a function or coroutine that runs `function` as `plan` says for its arguments."""

    @wraps(function)
    def call(*given: Any, **named: Any) -> Any:
        planned = plan(*given, **named)
        return shared.runs(endpoints).call(planned, partial(function, *given, **named))

    @wraps(function)
    async def call_async(*given: Any, **named: Any) -> Any:
        planned = plan(*given, **named)
        return await shared.async_runs(endpoints).call(planned, partial(function, *given, **named))

    return call_async if iscoroutinefunction(function) else call


def this_run() -> Running:
    """Return the run that the calling function is part of.

    `this_run().write(operation, ...)` commits changes with its end, and `fence=this_run()` is for
    other writes.
    """
    found = running.get()
    if found is None:
        raise InvalidRequest(
            "this_run() was called outside an @idempotent function, a scheduled job or a request "
            "with an Idempotency-Key. To refuse requests without a key, give the middleware "
            "required=True"
        )
    return found


class _Reader:
    """Reads the key of a call: its text, the values behind that text, and the other arguments."""

    def __init__(
        self,
        function: Callable[..., Any],
        key: str | Sequence[str] | Callable[..., object],
        ignore: Sequence[str],
    ) -> None:
        """Refuse names that the function does not have."""
        if isgeneratorfunction(function) or isasyncgenfunction(function):
            raise TypeError(f"{function.__qualname__} yields, and only a return value can be kept")
        self._signature = signature(function)
        self._make = key if callable(key) else None
        keys = () if callable(key) else (key,) if isinstance(key, str) else tuple(key)
        self._keys = keys
        self._ignored = {*keys, *((ignore,) if isinstance(ignore, str) else ignore)}
        parameters = self._signature.parameters
        unknown = self._ignored - parameters.keys()
        if unknown or not (keys or self._make):
            told = f"has no parameter {', '.join(sorted(unknown))}" if unknown else "needs a key"
            raise TypeError(f"{getattr(function, '__qualname__', function)} {told}")
        for each in keys:
            if parameters[each].kind in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD):
                raise TypeError(f"{each!r} is no single argument: give a function as key=")

    def __call__(self, /, *given: Any, **named: Any) -> tuple[str, list[Any], dict[str, Any]]:
        bound = self._signature.bind(*given, **named)
        bound.apply_defaults()
        if self._make is not None:
            values = [self._make(*given, **named)]
            key = text_of("the key", values[0])
        else:
            values = [bound.arguments[each] for each in self._keys]
            parts = [text_of(each, bound.arguments[each]) for each in self._keys]
            key = parts[0] if len(parts) == 1 else "/".join(map(_without_slash, parts))
        others = {
            name: value for name, value in bound.arguments.items() if name not in self._ignored
        }
        return key, values, others


def _without_slash(part: str) -> str:
    return part.replace("%", "%25").replace("/", "%2F")
