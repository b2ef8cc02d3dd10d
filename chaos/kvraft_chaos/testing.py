"""Tools for testing users' programs; the public name of this module is `kvraft_client.testing`."""

import asyncio
import functools
import inspect
import json
import os
import threading
import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Literal, ParamSpec, Self, TypeVar, cast

from kvraft import platforms
from kvraft_chaos.checkers.specification import Model
from kvraft_chaos.checkers.user_histories import judge, not_compared, not_judged
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.cluster.access import Access
from kvraft_chaos.cluster.local import ChaosCluster
from kvraft_chaos.cluster.observer import ClusterError
from kvraft_chaos.cluster.target import Target
from kvraft_chaos.cluster.topology import NODES, client_link, peer_link, peer_links
from kvraft_chaos.history.events import Event, HistoryError, Recorder, load
from kvraft_chaos.nemesis.fault import ReversibleFault
from kvraft_chaos.proxy.toxiproxy_client import embedded_server
from kvraft_chaos.verdict.violations import explained
from kvraft_client import Client, Outcome
from kvraft_client._config.credential import VARIABLES

__all__ = ["Call", "Fault", "History", "LocalCluster", "Model", "assert_linearizable"]

# -- Recording the calls of a user's program


Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class Call:
    """A context manager that records one operation. `History.call` creates it.

    Entering the `with` block records the invocation, and leaving it records the outcome:

    - `ok`, with `result`, if the block raises no exception;
    - `fail`, if the block raises an error whose `outcome` is NOT_APPLIED;
    - `info` (unknown), if the block raises any other exception.

    If the `with` block sends several requests, set the outcome yourself by calling `ok`, `fail` or
    `unknown`. The automatic outcome could be wrong in that case, because an error says nothing
    about the block's earlier requests.
    """

    def __init__(self, history: "History", f: str, key: str | None, argument: Any) -> None:
        self._history, self._f, self._key, self._argument = history, f, key, argument
        self._said: Literal["ok", "fail", "info"] | None = None
        self._process = -1
        self.result: Any = None
        """The result to record: any value that JSON can represent. Bytes are recorded as text."""

    def ok(self, result: Any = None) -> None:
        """Record the operation as successful.

        Args:
            result: The result of the operation. It replaces the attribute `result`.
        """
        self._said, self.result = "ok", result

    def fail(self) -> None:
        """Record that the operation certainly had no effect."""
        self._said = "fail"

    def unknown(self) -> None:
        """Record that the operation may have taken effect, or may take effect later."""
        self._said = "info"

    def __enter__(self) -> Self:
        self._process = self._history.begin(self._f, self._key, self._argument)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        said = self._said
        if said is None and error is None:
            said = "ok"
        elif said is None:
            certain = getattr(error, "outcome", None) == Outcome.NOT_APPLIED
            said = "fail" if certain else "info"
        words = None if error is None else _words(error)
        self._history.end(self._process, said, self._f, self._key, result=self.result, error=words)


class History:
    """Records operations in real-time order, for `assert_linearizable` and `kvraft verify`.

    A history is thread-safe, but only the operating system process that created the history can add
    events to it. A history holds at most 2,000,000 events.

    As in Jepsen, each event has a `process` number that identifies a logical client. Each thread or
    asyncio task has its own number, and gets a new number after an operation with an unknown
    outcome.

    Args:
        path: A file that receives each event immediately, as one line of JSON, so that the history
            survives a crash. An existing file is overwritten. By default, events are kept only in
            memory.
    """

    def __init__(self, path: Path | str | None = None) -> None:
        self.path = None if path is None else Path(path)
        self._recorder = Recorder(self.path)
        self._lock = threading.Lock()
        self._processes: dict[object, int] = {}
        self._busy: set[int] = set()
        self._pid = os.getpid()

    @property
    def events(self) -> Sequence[Event]:
        """The events recorded so far."""
        return self._recorder.events

    def call(self, f: str, key: str | bytes | None = None, argument: Any = None) -> Call:
        """Return a context manager that records one operation.

        Use it as `with history.call("get", "seat") as call:`, and set `call.result` in the block.

        Args:
            f: The name of the operation, such as `get`, `put` or `cas`. `assert_linearizable` lists
                the operations of each model.
            key: The key or lock name that the operation uses. Each key is checked separately.
            argument: The argument of the operation: any value that JSON can represent.

        Returns:
            A `Call`. Nothing is recorded until its `with` block is entered.
        """
        if isinstance(key, bytes | bytearray):
            key = _text(key)
        return Call(self, f, None if key is None else str(key), argument)

    def recorded(
        self,
        f: str,
        *,
        key: Callable[..., str | bytes] | str | bytes | None = None,
        argument: Callable[..., Any] | None = None,
        result: Callable[[Any], Any] = lambda value: value,
    ) -> Callable[[Callable[Arguments, Result]], Callable[Arguments, Result]]:
        """Return a decorator that records every call of a synchronous or asynchronous function.

        Args:
            f: The name of the operation, as for `call`.
            key: The key, or a function that computes the key from the arguments of each call.
            argument: A function that computes the recorded argument from the arguments of each
                call. By default, no argument is recorded.
            result: A function that computes the recorded result from the return value. By default,
                the return value itself is recorded.

        Returns:
            The decorator. The decorated function returns and raises the same as the original.
        """

        def begun(*given: Any, **named: Any) -> Call:
            said = argument(*given, **named) if argument else None
            return self.call(f, key(*given, **named) if callable(key) else key, said)

        def decorate(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
            if inspect.iscoroutinefunction(function):

                @functools.wraps(function)
                async def awaited(*given: Any, **named: Any) -> Any:
                    with begun(*given, **named) as call:
                        value = await function(*given, **named)
                        call.result = result(value)
                    return value

                return cast("Callable[Arguments, Result]", awaited)

            @functools.wraps(function)
            def called(*given: Arguments.args, **named: Arguments.kwargs) -> Result:
                with begun(*given, **named) as call:
                    value = function(*given, **named)
                    call.result = result(value)
                return value

            return called

        return decorate

    def close(self) -> None:
        """Close the history file, if there is one. The events remain available in memory."""
        self._recorder.close()

    def begin(self, f: str, key: str | None, argument: Any) -> int:
        """Record an invocation. Most programs use `call` instead of `begin` and `end`.

        Args:
            f: The name of the operation.
            key: The key that the operation uses, or None.
            argument: The argument of the operation: any value that JSON can represent.

        Returns:
            The process number to pass to `end`.

        Raises:
            HistoryError: The history is full, or was created by another operating system process.
            TypeError: JSON cannot represent the type of the argument.
        """
        # Reject a forked child process, whose events would go only to its own copy of the history.
        if os.getpid() != self._pid:
            raise HistoryError("a forked process cannot add to its parent's history: use threads")
        caller, value = _caller(), _json(argument)
        with self._lock:
            process = self._processes.get(caller, -1)
            # A call nested in another call gets its own process number, because a process in a
            # history can have only one open call.
            if process < 0 or process in self._busy:
                process = self._recorder.process()
                self._processes.setdefault(caller, process)
            self._busy.add(process)
        self._recorder.record(process, "invoke", f, key=key, value=value)
        return process

    def end(
        self,
        process: int,
        said: Literal["ok", "fail", "info"],
        f: str,
        key: str | None,
        *,
        result: Any,
        error: str | None,
    ) -> None:
        """Record the completion of an operation that `begin` recorded.

        Args:
            process: The process number that `begin` returned.
            said: The outcome: `ok` (succeeded), `fail` (certainly had no effect) or `info`
                (unknown).
            f: The operation name that was passed to `begin`.
            key: The key that was passed to `begin`.
            result: The result of the operation. It is recorded only if the outcome is `ok`.
            error: The text of the error, or None.

        Raises:
            TypeError: JSON cannot represent the type of the result. The outcome is recorded as
                unknown.
        """
        try:
            value = _json(result) if said == "ok" else None
        except (TypeError, ValueError):
            self.end(process, "info", f, key, result=None, error="its result is not JSON")
            raise
        self._recorder.record(process, said, f, key=key, value=value, error=error)
        with self._lock:
            if said != "info":
                self._busy.discard(process)
                return
            for caller in [each for each, number in self._processes.items() if number == process]:
                del self._processes[caller]


def _json(value: Any) -> Any:
    """Return the value after a round trip through JSON, with bytes converted to text.

    Raises TypeError or ValueError if JSON cannot represent the value.
    """
    return json.loads(json.dumps(value, default=_text, allow_nan=False))


def _words(error: BaseException) -> str:
    """Format an error for the history, including the reason code that the checkers search for."""
    reason = getattr(error, "reason", None)
    return f"{type(error).__name__}{f' ({reason})' if reason else ''}: {error}"


def _text(value: Any) -> str:
    if isinstance(value, bytes | bytearray):
        return bytes(value).decode("utf-8", "backslashreplace")
    raise TypeError(f"a history holds only JSON values, not {type(value).__name__}: {value!r}")


def _caller() -> object:
    """Return the current asyncio task, or the thread ID if no task is running."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    return threading.get_ident() if task is None else task


# -- Checking a history


def assert_linearizable(
    history: "History | Sequence[Event] | str | Path", model: str | Model = "register"
) -> None:
    """Assert that a history is linearizable.

    A history is linearizable if its operations can be put into one order that respects real time
    and explains every result. An operation with an unknown outcome may take effect at any later
    time, or never.

    There are three built-in models. Their operations are listed below as `argument -> result`.

    The `register` model treats each key as a register that holds a string, a number or null. Each
    key is initially absent.

    - `get`: `-> {"value", "mod_revision"}`
    - `put`: `{"value"} -> {"mod_revision"}`
    - `cas`: `{"value", "expect"} -> {"succeeded", "mod_revision", "current"}`
    - `delete`: `-> {"deleted", "revision"}`

    For `cas`, the argument `expect` contains `absent`, `value` or `mod_revision`, and the result
    must include `succeeded`.

    The `bank` model treats each key as a set of accounts that cannot be overdrawn.

    - `open`: `{"balances"}`
    - `transfer`: `{"from", "to", "amount"} -> {"done"}`
    - `read`: `-> {"balances"}`

    The `lock` model treats each key as an exclusive lock. A client holds the lock from the moment
    its `acquire` returns until it sends a `release` that succeeds.

    - `acquire`: `-> {"token"}`, or false
    - `release`: `{"token"}`
    - `fenced_put`: `{"value", "token", "lock"} -> {"mod_revision"}`

    The checker compares only the result fields that you record. It ignores fields and operations
    that the model does not define. It warns about each unknown field, and about each unknown
    operation on a key that it checks.

    The checker searches for a valid order of the operations, using at most 10 s and 256 MiB per
    key, and 60 s in total. Both time limits grow by 1 s for every 5,000 operations. The search is
    much faster if the recorded results include the store's revision numbers.

    Args:
        history: A `History`, a sequence of events, or the path of a history file in kvraft's or
            Jepsen's format.
        model: `register`, `bank`, `lock`, or your own `Model`.

    Raises:
        AssertionError: The history is not linearizable, and the message shows the conflicting
            calls. Also raised if the verdict is unknown, for example because the search
            reached a limit or no operation succeeded.
        HistoryError: The history is malformed or does not fit the model, or the model name is
            unknown.
    """
    __tracebackhide__ = True  # hides this frame, so that pytest shows the line in the user's test
    events = _events(history)
    name = model if isinstance(model, str) else model.name
    findings = judge(events, model)
    strange = not_judged(events, model, on_judged_keys=True) if isinstance(model, str) else {}
    for f, times in strange.items():
        text = f"not judged: {times} of {f!r}, which is not an operation of the {name} model"
        warnings.warn(text, stacklevel=2)
    for each in not_compared(events, model) if isinstance(model, str) else ():
        warnings.warn(each.sentence, stacklevel=2)
    wrong = [each for each in findings if each.verdict is Verdict.INVALID]
    if wrong:
        raise AssertionError("\n".join(_invalid(wrong, events, name, _path(history))))
    doubtful = [each for each in findings if each.verdict is Verdict.UNKNOWN]
    if doubtful:
        words = "; ".join(each.sentence for each in doubtful)
        raise AssertionError(f"the verdict for this {name} history is unknown: {words}")


def _events(history: "History | Sequence[Event] | str | Path") -> Sequence[Event]:
    if isinstance(history, History):
        return history.events
    if isinstance(history, str | Path):
        return load(Path(history))
    return history


def _path(history: object) -> str | None:
    if isinstance(history, History):
        return None if history.path is None else str(history.path)
    return str(history) if isinstance(history, str | Path) else None


def _invalid(
    wrong: Sequence[Finding], events: Sequence[Event], model: str, path: str | None
) -> list[str]:
    lines = [f"no order of the operations explains this {model} history:"]
    for finding, shown in zip(wrong, explained(wrong, events, events[0].time_ns), strict=True):
        lines.append(f"  {finding.checker}: {finding.sentence}")
        lines += [f"    {call}" for call in shown.calls]
    if path is not None:
        lines.append(f"  full history: {path}")
    return lines


# -- A local cluster of three nodes, and faults for it


LEADER_SECONDS = 10.0
"""Timeout for finding a leader. It covers several elections, so reaching it means that the cluster
has no quorum.
"""


class _Links(ReversibleFault):
    """Tracks the network changes that one injected fault has made, so that they can be undone."""

    name = "test"
    sentence = "whatever the test asks for"

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        """Do nothing, because the methods of `LocalCluster` apply the network changes
        themselves.
        """
        del cluster, arguments
        return ""


class Fault:
    """An injected fault, returned by `partition`, `lose_replies`, `delay` and `pause`.

    The fault is active from its creation until `heal` is called or its `with` block exits. The
    attribute `nodes` is a tuple with the names of the affected nodes.
    """

    def __init__(self, undo: Callable[[], None], *nodes: str) -> None:
        self.nodes = nodes
        self._undo = ExitStack()
        self._undo.callback(undo)

    def heal(self) -> None:
        """Remove the fault. Further calls have no effect."""
        self._undo.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exc: object) -> None:
        self.heal()


class LocalCluster:
    """A cluster of three node processes on this machine, with fault injection.

    Use `with LocalCluster(folder) as cluster:`, or the pytest fixture `kvraft_cluster`. Entering
    the block starts the nodes and waits for a leader. Leaving the block kills the nodes.

    The nodes are named `n1`, `n2` and `n3`. In every method except `log`, you can also pass
    `"leader"` as the node name to select the current leader. An unknown name raises `ClusterError`.

    All connections, between nodes and from clients to nodes, go through a proxy in this process.
    The methods block and are not thread-safe. In an asyncio test, call them with
    `asyncio.to_thread`.

    Args:
        folder: The directory for the nodes' data and log files. It is not deleted afterwards.
    """

    def __init__(self, folder: Path | str) -> None:
        self.folder = Path(folder)
        """The directory that contains each node's data directory and log file."""
        self._stack = ExitStack()
        self._started: ChaosCluster | None = None

    def __enter__(self) -> Self:
        if not platforms.IS_UNIX:
            raise ClusterError(platforms.NO_NODES)
        with ExitStack() as stack:
            proxies = stack.enter_context(embedded_server(seed=os.getpid()))
            self._started = stack.enter_context(ChaosCluster(self.folder, proxies))
            # Kill the nodes, because the test no longer needs their data and a clean shutdown is
            # slower.
            stack.callback(self._kill_all)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_exc: object) -> None:
        self._stack.close()

    @property
    def _nodes(self) -> ChaosCluster:
        if self._started is None:
            raise ClusterError("not started: use `with LocalCluster(folder) as cluster:`")
        return self._started

    def _kill_all(self) -> None:
        for name in self.names:
            if self._nodes.running(name):
                self._nodes.kill(name)

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the nodes."""
        return NODES

    @property
    def endpoints(self) -> str:
        """The proxied addresses of all nodes, for `Client`, `AsyncClient` or `KVRAFT_ENDPOINTS`."""
        return ",".join(self.endpoint(name) for name in self.names)

    def endpoint(self, name: str) -> str:
        """Return the proxied address of one node, for a client that must use only that node.

        Args:
            name: The name of the node, or `"leader"`.
        """
        return self._nodes.endpoint(self._named(name))

    def client(self, **options: Any) -> Client:
        """Create a `Client` for all nodes. The client is closed when the cluster stops.

        Args:
            **options: Keyword arguments for `Client`. If they include no credential, the client
                uses the token that `enable_access` created, if that method has been called.
        """
        if options.keys().isdisjoint(VARIABLES):
            options["token"] = self._nodes.access.given.get("token", "")
        return self._stack.enter_context(Client(self.endpoints, **options))

    def enable_access(self) -> str:
        """Create the user `admin`, switch access control on, and return that user's token.

        The cluster's own methods use the token from then on. Repeating the call has no effect.
        """
        if not self._nodes.access.given:
            with Client(self.endpoints, token="", timeout=LEADER_SECONDS) as kv:
                kv.access.add_user("admin", roles="admin")
                self._nodes.use(Access({"token": kv.access.create_token("admin").secret}))
            with self._nodes.access.client(self.endpoints, timeout=LEADER_SECONDS) as kv:
                what = "every node has reported on its peer port"
                self._nodes.wait(lambda: not kv.access.status().obstacles, LEADER_SECONDS, what)
                kv.access.set_mode("on")
        return str(self._nodes.access.given["token"])

    def log(self, name: str) -> str:
        """Return the text that a node has logged so far.

        Args:
            name: The name of the node.
        """
        return self._nodes.nodes[name].log.read_text(errors="replace")

    def leader(self, *, other_than: str | None = None) -> str:
        """Wait until the cluster has a leader, and return the leader's name.

        Args:
            other_than: The name of a node to ignore, such as a former leader that is partitioned.

        Raises:
            ClusterError: No leader was found within 10 seconds.
        """
        among = [name for name in self.names if name != other_than]
        found: list[str] = []

        def leads() -> bool:
            leader = self._nodes.leader(among)
            if leader is not None:
                found.append(leader)
            return bool(found)

        self._nodes.wait(leads, LEADER_SECONDS, f"one of {', '.join(among)} is leader")
        return found[-1]

    def wait_ready(self) -> None:
        """Wait until all running nodes follow the same leader.

        Raises:
            ClusterError: The nodes did not agree within 60 seconds, or a node exited unexpectedly.
        """
        self._nodes.wait_ready()

    def partition(self, *sides: str | Sequence[str], clients: bool = False) -> Fault:
        """Partition the network between groups of nodes.

        The nodes that you do not name form one more group, so `partition("n1")` isolates n1. Data
        between groups is dropped silently.

        Args:
            *sides: The groups. Each group is a node name or a sequence of node names.
            clients: Whether to cut the named nodes off from clients too. By default, clients can
                still reach every node.

        Returns:
            The active fault.

        Raises:
            ClusterError: No node was named.
        """
        named = [[self._named(n) for n in ([s] if isinstance(s, str) else s)] for s in sides]
        side_of = {name: number for number, side in enumerate(named) for name in side}
        if not side_of:
            raise ClusterError("a partition needs at least one node's name")
        cut = [
            peer_link(a, b)
            for a, b in peer_links(self.names)
            if side_of.get(a, -1) != side_of.get(b, -1)
        ]
        cut += [client_link(name) for name in side_of if clients]
        links = _Links()
        fault = Fault(lambda: links.heal(self._nodes), *side_of)
        links.cut(self._nodes, cut)
        return fault

    def lose_replies(self, *names: str) -> Fault:
        """Drop the responses that nodes send to clients.

        The requests of a client that has already made a write still arrive and take effect. A new
        client gets no response when it connects, and so never sends its write. To test a function
        that opens its own client, use `MemoryStore.lose_answer`.

        The affected connections hang while the fault is active, and are closed when it is healed.

        Args:
            *names: The nodes whose responses are dropped. The default is all nodes.

        Returns:
            The active fault.
        """
        chosen = [self._named(name) for name in names or self.names]
        links = _Links()
        fault = Fault(lambda: links.heal(self._nodes), *chosen)
        for name in chosen:
            links.toxic(self._nodes, client_link(name), "timeout", "downstream", {"timeout": 0})
        return fault

    def delay(
        self, latency_ms: int, *names: str, where: Literal["clients", "peers"] = "clients"
    ) -> Fault:
        """Add latency to the connections of some nodes.

        Args:
            latency_ms: The added latency in milliseconds.
            *names: The affected nodes. The default is all nodes.
            where: `"clients"` delays the requests that clients send to these nodes. `"peers"`
                delays the messages between these nodes and their peers, in both directions.

        Returns:
            The active fault.
        """
        chosen = [self._named(name) for name in names or self.names]
        links = _Links()
        fault = Fault(lambda: links.heal(self._nodes), *chosen)
        slow = [client_link(name) for name in chosen]
        if where == "peers":
            slow = [
                peer_link(a, b) for a, b in peer_links(self.names) if a in chosen or b in chosen
            ]
        for link in slow:
            links.toxic(self._nodes, link, "latency", "upstream", {"latency": latency_ms})
        return fault

    def kill(self, name: str) -> str:
        """Kill a node with SIGKILL. The node stays down until `restart` or `heal` is called.

        Args:
            name: The name of the node, or `"leader"`.

        Returns:
            The name of the killed node.

        Raises:
            ClusterError: The node is not running.
        """
        name = self._named(name)
        self._nodes.kill(name)
        return name

    def kill_leader(self) -> str:
        """Kill the current leader with SIGKILL, and return its name."""
        return self.kill("leader")

    def restart(self, name: str) -> None:
        """Start a node with its existing data. If the node is running, kill it first.

        This method does not wait until the node serves requests. Call `wait_ready` for that.

        Args:
            name: The name of the node, or `"leader"`.
        """
        self._nodes.restart(self._named(name))

    def pause(self, name: str) -> Fault:
        """Suspend a node with SIGSTOP. Its connections stay open, but it does not respond.

        Args:
            name: The name of the node, or `"leader"`.

        Returns:
            The active fault. Healing it resumes the node.

        Raises:
            ClusterError: The node is not running.
        """
        name = self._named(name)
        self._nodes.pause(name)
        return Fault(lambda: self._resume(name), name)

    def _resume(self, name: str) -> None:
        if self._nodes.running(name):
            self._nodes.resume(name)

    def heal(self) -> None:
        """Remove all faults, restart killed nodes, and wait until all nodes follow one leader."""
        self._nodes.repair()
        self.wait_ready()

    def _named(self, name: str) -> str:
        if name == "leader":
            return self.leader()
        if name not in self.names:
            raise ClusterError(f"unknown node {name!r}: use {', '.join(self.names)} or leader")
        return name
