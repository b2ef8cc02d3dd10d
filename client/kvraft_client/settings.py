"""A local cache of the keys under a prefix, kept up to date by a watch."""

import logging
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from contextvars import copy_context
from math import inf, isfinite
from os import getpid
from threading import Condition, RLock, Thread, local
from typing import Any, overload
from weakref import WeakValueDictionary

from kvraft_client import shared
from kvraft_client._arguments.conversions import SWITCH_WORDS
from kvraft_client._backends import runtime
from kvraft_client._config.connection import DEFAULT_TIMEOUT_S
from kvraft_client._process.clocks import boot_time
from kvraft_client._process.forks import detect_fork, reset_in_child
from kvraft_client._process.telemetry import mark_as_background
from kvraft_client._process.uwsgi import is_uwsgi_master
from kvraft_client._results.events import Event
from kvraft_client._sync.client import Client
from kvraft_client._sync.watching import Watch
from kvraft_client._wire.requests import Data, as_prefix
from kvraft_client.errors import (
    AccessDenied,
    ClientClosed,
    InvalidRequest,
    KvraftError,
    Unavailable,
    WrongType,
)

_LOG = logging.getLogger("kvraft_client")
OUTAGE_S = 1.0
"""The cache counts as stale after an outage of this length. A leader election is usually
shorter.
"""
RETRY_S = 1.0
"""Delay before retrying a failed watch. Without it, a node that rejects the watch immediately would
cause a busy loop.
"""
HEARTBEAT_S = 0.5
"""How often an idle watch thread records that it is running."""
STALL_S = 5.0
"""A watch thread that has not run for this long counts as stalled."""
POLL_S = 1.0
"""Maximum age of the cached values in a uWSGI master process, which polls instead of watching."""
_REQUIRED = sentinel("_REQUIRED")


class InvalidSetting(WrongType, ValueError):  # noqa: N818 - like the client's other errors
    """The value of a setting cannot be converted to the requested type."""


class _Listing(local):
    """The names that this thread's latest iteration over a `Settings` object has yielded.

    `dict(settings)` first lists the names and then looks each one up, so a setting can be deleted
    in between. The lookup then returns the value that the setting had when the iteration began.
    This works only once per name, and only for the very string object that the iteration yielded,
    so any other lookup of a deleted setting still fails. The saved values expire after `STALL_S`,
    the age up to which the cache itself counts as up to date.
    """

    def __init__(self) -> None:
        self.owner = 0
        """The `id` of the `Settings` object."""
        self.expires_at = -inf
        self.unread: dict[int, tuple[str, str]] = {}
        """The settings that the iteration has listed and that have not been looked up yet. Maps the
        `id()` of each name string to the name and its value.
        """


_listing = _Listing()


class Settings(Mapping[str, str]):
    """A read-only mapping that caches the keys under a prefix.

    `Settings("shop/")["colour"]` returns the value of the key `shop/colour` as a string. Each
    process loads all values on its first read, and a background thread then keeps them up to date
    with a watch.

    If a setting's key does not exist, the value comes from `defaults`, if it is listed there.

    A concurrent deletion does not break `dict(settings)` or a loop over the names. If a setting is
    deleted after the iteration has begun, the first `settings[name]` with a name that the iteration
    yielded still returns the setting's last value. This applies only in the same thread, for at
    most 5 s, and only until `refresh()` is called.

    The cached values can be a few milliseconds older than the values in the store. If you need the
    latest values, call `refresh()`.

    If the process has forked or the background thread has died, the next read starts a new thread
    and waits for it to reload the values.

    If the cluster becomes unavailable, reads return the last known values, and the `cut_off_s`
    property gives their age in seconds. The background thread logs a warning and keeps trying to
    reload the values.

    If the settings have never been loaded and the cluster is unavailable, reads block until 5
    seconds after the first attempt to load them. After that, reads immediately return the
    `fallback` values, or raise `Unavailable` if you did not pass `fallback`.

    While access control is on, the client's user needs the right `read` on the prefix. Without that
    right, a read that would raise `Unavailable` during an outage raises `AccessDenied` instead.
    """

    _copy: _Copy

    def __init__(
        self,
        prefix: Data,
        *,
        endpoints: str | None = None,
        defaults: Mapping[str, str] | None = None,
        fallback: Mapping[str, str] | None = None,
    ) -> None:
        """Creating the object does not contact the cluster.

        Args:
            prefix: The key prefix, including its separator, as in "shop/".
            endpoints: The cluster's endpoints. Defaults to `KVRAFT_ENDPOINTS`.
            defaults: Values of the settings whose keys do not exist in the store.
            fallback: Values to use until the process has loaded the settings once, in addition to
                `defaults`. With `{}`, reads use only the defaults instead of raising Unavailable.

        Raises:
            InvalidRequest: `prefix` ends with a letter or digit instead of a separator.
            TypeError: A name or value in `defaults` or `fallback` is not a string.
        """
        self._copy = _Copy(as_prefix(prefix), _strings("defaults", defaults or {}))
        text = self._copy.prefix.decode(errors="replace")
        if text[-1:].isalnum():
            raise InvalidRequest(
                f"the prefix {text!r} must end with a separator, or the separator would become "
                f"part of each setting's name: write {text + '/'!r}"
            )
        self._endpoints = endpoints
        self._fallback = (
            None
            if fallback is None
            else frozendict(self._copy.defaults | _strings("fallback", fallback))
        )
        _every[id(self)] = self

    def __del__(self) -> None:
        """Stop the watch when the object is garbage-collected."""
        if hasattr(self, "_copy"):  # the constructor may have failed
            self._copy.close()

    # The read methods repeat the check for a running watch thread, to save a function call per
    # read.

    def __getitem__(self, name: str) -> str:
        copy = self._copy
        values = copy.values if copy.watched_by == getpid() else self._values()
        if _listing.unread and _listing.owner == id(self):
            listed = _listing.unread.pop(id(name), None)
            if listed is not None and name not in values and boot_time() < _listing.expires_at:
                return listed[1]
        return values[name]

    def __contains__(self, name: object) -> bool:
        copy = self._copy
        return name in (copy.values if copy.watched_by == getpid() else self._values())

    @overload
    def get(self, name: str, /) -> str | None: ...
    @overload
    def get[Default](self, name: str, /, default: Default) -> str | Default: ...
    @overload
    def get(self, *, name: str) -> str | None: ...
    @overload
    def get[Default](self, *, name: str, default: Default) -> str | Default: ...
    def get(self, name: str, default: Any = None) -> Any:
        """Return one setting from the cache, as a string.

        Every non-empty string is true, including "false", so use `get_bool` for a switch.

        Args:
            name: The key without the prefix.
            default: The value to return if the setting does not exist.

        Raises:
            Unavailable: The settings were never loaded, and there is no `fallback`.
        """
        copy = self._copy
        return (copy.values if copy.watched_by == getpid() else self._values()).get(name, default)

    @overload
    def get_bool(self, name: str) -> bool: ...
    @overload
    def get_bool[Default](self, name: str, default: Default) -> bool | Default: ...
    def get_bool(self, name: str, default: Any = _REQUIRED) -> Any:
        """Return one setting as a bool.

        `true`, `yes`, `on` and `1` are true, and `false`, `no`, `off` and `0` are false. Case and
        surrounding white space are ignored.

        Args:
            name: The key without the prefix.
            default: The value to return if the setting does not exist.

        Raises:
            KeyError: The setting does not exist, and there is no `default`.
            InvalidSetting: The setting is not one of these words, even with a `default`.
            Unavailable: The settings were never loaded, and there is no `fallback`.
        """
        return self._parsed(name, default, _as_bool, "true, false, yes, no, on, off, 1 or 0")

    @overload
    def get_int(self, name: str) -> int: ...
    @overload
    def get_int[Default](self, name: str, default: Default) -> int | Default: ...
    def get_int(self, name: str, default: Any = _REQUIRED) -> Any:
        """Return one setting as an integer.

        Args:
            name: The key without the prefix.
            default: The value to return if the setting does not exist.

        Raises:
            KeyError: The setting does not exist, and there is no `default`.
            InvalidSetting: The setting is not a decimal integer, even with a `default`.
            Unavailable: The settings were never loaded, and there is no `fallback`.
        """
        return self._parsed(name, default, int, "an integer")

    @overload
    def get_float(self, name: str) -> float: ...
    @overload
    def get_float[Default](self, name: str, default: Default) -> float | Default: ...
    def get_float(self, name: str, default: Any = _REQUIRED) -> Any:
        """Return one setting as a float.

        Args:
            name: The key without the prefix.
            default: The value to return if the setting does not exist.

        Raises:
            KeyError: The setting does not exist, and there is no `default`.
            InvalidSetting: The setting is not a finite number, even with a `default`.
            Unavailable: The settings were never loaded, and there is no `fallback`.
        """
        return self._parsed(name, default, _as_float, "a finite number")

    def _parsed(self, name: str, default: Any, parse: Callable[[str], Any], expected: str) -> Any:
        if isinstance(default, str | bytes):  # A default of "false" would be true.
            raise TypeError(f"the default of the setting {name!r} must not be text: {default!r}")
        text = self.get(name)
        if text is None:
            if default is _REQUIRED:
                raise KeyError(name)
            return default
        try:
            return parse(text)
        except KeyError, ValueError:
            key = _text(self._copy.prefix) + name
            raise InvalidSetting(
                f"cannot use the setting {key!r}, because its value is {text[:40]!r}: set it to "
                f"{expected}"
            ) from None

    def __iter__(self) -> Iterator[str]:
        values = self.all()
        _listing.owner, _listing.unread = id(self), {id(each[0]): each for each in values.items()}
        _listing.expires_at = boot_time() + STALL_S
        return iter(values)

    def __len__(self) -> int:
        return len(self.all())

    def __repr__(self) -> str:
        return f"Settings({self._copy.prefix!r})"

    def items(self) -> ItemsView[str, str]:
        """Return the names and values of all settings at one store revision."""
        return self.all().items()

    def values(self) -> ValuesView[str]:
        """Return the values of all settings at one store revision."""
        return self.all().values()

    def all(self) -> Mapping[str, str]:
        """Return all settings at one store revision, so that related settings are consistent.

        Prefer this method to `dict(settings)`, which reads each setting separately, and can
        therefore combine values of different revisions.

        Raises:
            Unavailable: The settings were never loaded, and there is no `fallback`.
        """
        copy = self._copy
        return copy.values if copy.watched_by == getpid() else self._values()

    @property
    def cut_off_s(self) -> float:
        """The age of the cached settings in seconds, if they may be stale.

        The value is 0 while the cache is up to date, and infinity if the settings were never
        loaded. The cache counts as stale during an outage, or if its background thread has stalled
        for 5 s. A silent node counts as an outage once its heartbeat is about 2 s late.
        """
        copy = self._copy if self._copy.watched_by == getpid() else self._prepared_copy()
        age_s = boot_time() - copy.fresh_at
        return age_s if copy.is_cut_off or age_s > STALL_S else 0.0

    def refresh(self) -> Mapping[str, str]:
        """Reload the settings from the cluster, blocking the calling thread.

        Returns:
            All settings, including every change that was acknowledged before this call.

        Raises:
            Unavailable: No quorum responded in time. The cache keeps its values.
        """
        copy = self._running_copy()
        copy.refresh()
        _listing.unread.clear()
        return copy.values

    def close(self) -> None:
        """Stop the watch and discard the cached values. The next read loads them again."""
        detect_fork()
        _listing.unread.clear()
        with _lock:
            copy, self._copy = self._copy, _Copy(self._copy.prefix, self._copy.defaults)
        copy.close()

    def _values(self) -> frozendict[str, str]:
        copy = self._prepared_copy()
        if copy.fresh_at > -inf:
            return copy.values
        if self._fallback is None:
            raise copy.unavailable()
        return self._fallback

    def _prepared_copy(self) -> _Copy:
        while True:
            copy = self._running_copy()
            copy.prepare()
            # If another thread has replaced the cache, repeat the loop with the new cache.
            if copy is self._copy:
                return copy

    def _running_copy(self) -> _PolledCopy | _WatchedCopy:
        """Return the settings cache. Create a new cache first if the current one was inherited from
        a parent process or is no longer being updated.
        """
        detect_fork()
        kind = _PolledCopy if is_uwsgi_master() else _WatchedCopy
        if runtime.simulation.get() is not None:
            kind = _SimulatedCopy
        with _lock:
            copy = self._copy
            if isinstance(copy, kind) and copy.pid == getpid() and not copy.has_ended:
                return copy
            self._copy = made = kind(copy, shared.runs(self._endpoints).kv)
            return made


class _Copy:
    """Base class for one process's cache of the settings. Subclasses load the values."""

    def __init__(
        self, prefix: bytes, defaults: dict[str, str], previous: _Copy | None = None
    ) -> None:
        """Create a cache. Values copied from a `previous` cache count as stale until reloaded."""
        self.prefix, self.defaults, self.pid = prefix, defaults, getpid()
        self.values: frozendict[str, str] = frozendict() if previous is None else previous.values
        """The cached settings, including the defaults. Updates replace the whole dictionary, so
        readers see a single revision.
        """
        self.fresh_at: float = -inf if previous is None else previous.fresh_at
        self.is_cut_off = True
        self.watched_by = 0
        """The PID of the process whose watch thread updates `values`, or 0 if there is none."""
        self._error: BaseException | None = None
        self.has_warned: bool = previous is not None and previous.has_warned

    def close(self) -> None:
        """Stop updating the cached values."""

    def unavailable(self) -> KvraftError:
        text = f"the settings under {self.prefix!r} could not be read"
        if isinstance(self._error, AccessDenied):
            return type(self._error)(f"{text}: {self._error}", reason=self._error.reason)
        return Unavailable(f"{text}: {self._error or 'timed out'}")

    def _loaded(self, values: dict[str, str]) -> None:
        self.values, self.fresh_at = frozendict(self.defaults | values), boot_time()
        self.is_cut_off, self._error = False, None
        if self.has_warned:
            self.has_warned = False
            _LOG.warning("the settings under %r are up to date again", self.prefix)

    def _failed(self, error: BaseException) -> None:
        # An outage is detected only after a delay, so assume that it began `OUTAGE_S` seconds ago.
        if not self.is_cut_off:
            self.fresh_at = min(self.fresh_at, boot_time() - OUTAGE_S)
        self.is_cut_off, self._error = True, error
        if not self.has_warned:
            self.has_warned = True
            state = "may be stale" if self.fresh_at > -inf else "are not loaded yet"
            trace = None if isinstance(error, KvraftError) else error
            _LOG.warning("the settings under %r %s: %s", self.prefix, state, error, exc_info=trace)

    def _name(self, key: bytes) -> str:
        return _text(key.removeprefix(self.prefix))


class _PolledCopy(_Copy):
    """The settings cache for a uWSGI master process, which must not start threads. A read reloads
    the values if they are outdated.
    """

    def __init__(self, previous: _Copy, kv: Client) -> None:
        super().__init__(previous.prefix, previous.defaults, previous)
        self._kv, self._lock = kv, RLock()
        self._due_at = -inf

    @property
    def has_ended(self) -> bool:
        return self._kv.is_closed

    def prepare(self) -> None:
        """Reload the cached settings if the polling interval has passed."""
        with self._lock:
            if boot_time() >= self._due_at:
                self._load(DEFAULT_TIMEOUT_S if self._due_at == -inf else OUTAGE_S)

    def refresh(self) -> None:
        with self._lock:
            self._load(DEFAULT_TIMEOUT_S)
            if self.is_cut_off:
                raise self.unavailable()

    def _load(self, timeout_s: float) -> None:
        try:
            entries = list(self._kv.list(self.prefix, timeout=timeout_s))
        except KvraftError as error:
            self._due_at = boot_time() + DEFAULT_TIMEOUT_S
            self._failed(error)
        else:
            self._due_at = boot_time() + POLL_S
            self._loaded({self._name(each.key): _text(each.value) for each in entries})


class _SimulatedCopy(_PolledCopy):
    """The cache in the race finder. Every read reloads it, as if a watch had no delay."""

    def prepare(self) -> None:
        context = copy_context()
        context.run(mark_as_background)
        context.run(self._load, DEFAULT_TIMEOUT_S)

    refresh = prepare


class _WatchedCopy(_Copy):
    """A cache that a background thread updates from a watch."""

    def __init__(self, previous: _Copy, kv: Client) -> None:
        super().__init__(previous.prefix, previous.defaults, previous)
        self._kv, self._started_at = kv, boot_time()
        self._news = Condition()
        self._requested, self._served = 1, 0
        """Sequence numbers of the latest requested reload and of the latest completed reload."""
        self._watch: Watch | None = None
        self._is_closed = self._is_thread_over = False
        try:
            Thread(target=self._run, name="kvraft-settings", daemon=True).start()
        except RuntimeError as error:  # the process can start no more threads
            self._is_thread_over = True
            self._failed(error)

    @property
    def has_ended(self) -> bool:
        """Whether the watch thread has exited and a new thread should be started.

        If the thread exited without loading the settings, this stays False for `RETRY_S` seconds
        after its start, to avoid restarting threads in a busy loop.
        """
        is_due = self._served > 0 or boot_time() >= self._started_at + RETRY_S
        return self._is_thread_over and is_due

    def prepare(self) -> None:
        """Block until the settings are loaded, or until the timeout expires.

        The timeout starts when the cache is created, so an outage does not delay every read. If
        loading fails and older values are cached, the wait ends immediately.
        """
        with self._news:
            self._news.wait_for(
                lambda: (
                    self._served
                    or self._is_thread_over
                    or (self._error and self.fresh_at > -inf)
                    or isinstance(self._error, AccessDenied)
                ),
                max(0.0, self._started_at + DEFAULT_TIMEOUT_S - boot_time()),
            )

    def refresh(self) -> None:
        mine = self._interrupt()
        with self._news:
            self._news.wait_for(
                lambda: self._served >= mine or self._is_thread_over, DEFAULT_TIMEOUT_S
            )
            if self._served < mine:
                raise self.unavailable()

    def close(self) -> None:
        if self.pid == getpid():  # after a fork, the thread and the watch belong to the parent
            self._is_closed = True
            self._interrupt()

    def _interrupt(self) -> int:
        """Close the current watch, which makes the watch thread reload the settings. Return a
        sequence number with which the caller can wait for that reload.
        """
        with self._news:
            self._requested += 1
            self._news.notify_all()
            mine, watch = self._requested, self._watch
        if watch is not None:
            watch.close()
        return mine

    def _run(self) -> None:
        mark_as_background()
        try:
            while not self._is_closed:
                self._watch_once(self._requested)
        except BaseException as error:  # noqa: BLE001 - the next read starts another thread
            self._failed(error)
        finally:
            with self._news:
                self.watched_by, self.is_cut_off, self._is_thread_over = 0, True, True
                self._news.notify_all()

    def _watch_once(self, request: int) -> None:
        try:
            with self._kv.watch(prefix=self.prefix, current=True, patience=OUTAGE_S) as watch:
                self._load(watch, request)
                self._follow(watch, request)
        except Exception as error:
            if self._is_closed:
                return
            if isinstance(error, ClientClosed):
                raise
            self._failed(error)
            with self._news:
                self._news.notify_all()
                self._news.wait_for(lambda: self._is_closed or request != self._requested, RETRY_S)

    def _load(self, watch: Watch, request: int) -> None:
        values: dict[str, str] = {}
        # Read the existing keys. The watch sets its revision after it has delivered the last one.
        while watch.revision is None:
            self._apply(next(watch), values)
        self._loaded(values)
        with self._news:
            self._watch, self._served, self.watched_by = watch, request, self.pid
            self._news.notify_all()

    def _follow(self, watch: Watch, request: int) -> None:
        changes: list[Event] = []
        while request == self._requested and not self._is_closed:
            try:
                event = watch.next(timeout=HEARTBEAT_S)
            finally:
                if stale_s := watch._stale_s:
                    self.fresh_at = min(self.fresh_at, boot_time() - stale_s)
            if stale_s and (outage := watch.outage) is not None:
                self._failed(outage)
                continue
            if self.is_cut_off:  # The watch has recovered, but may still be catching up.
                return
            if boot_time() - self.fresh_at > STALL_S:
                # The watch thread has not run for several seconds, so the watch may have missed
                # events. Reload all settings.
                self.is_cut_off = True
                return
            if event is not None:
                changes.append(event)
                # Wait for all events of this revision, so that readers see its changes atomically.
                if (watch.revision or 0) < event.revision:
                    continue
                values = dict(self.values)
                for each in changes:
                    self._apply(each, values)
                self.values = frozendict(self.defaults | values)
                changes.clear()
            self.fresh_at = boot_time()

    def _apply(self, event: Event, values: dict[str, str]) -> None:
        if event.type == "put":
            values[self._name(event.key)] = _text(event.entry.value)
        else:
            values.pop(self._name(event.key), None)


def _strings(argument: str, given: Mapping[str, str]) -> dict[str, str]:
    for name, value in given.items():
        if not (isinstance(name, str) and isinstance(value, str)):
            raise TypeError(f"{argument} must map strings to strings, not {name!r} to {value!r}")
    return dict(given)


def _as_bool(text: str) -> bool:
    return SWITCH_WORDS[text.strip().lower()]


def _as_float(text: str) -> float:
    number = float(text)
    if not isfinite(number):
        raise ValueError(text)
    return number


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


_lock = RLock()
"""Held while a Settings object replaces its cache."""
_every: WeakValueDictionary[int, Settings] = WeakValueDictionary()


def _reset() -> None:
    global _lock  # noqa: PLW0603 - a thread of the parent may have held it
    _lock = RLock()


def _close_all() -> None:
    for each in [*_every.values()]:
        each.close()


reset_in_child(_reset)
shared.closing.append(_close_all)
