"""`kvraft chaos proxy`: a fault-injecting proxy between an application and an existing cluster."""

import asyncio
import contextlib
import json
import os
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Any

from kvraft.formats.text_file import text_in
from kvraft_chaos.cluster.observer import ObservedCluster
from kvraft_chaos.cluster.target import Links, Target, Unsupported
from kvraft_chaos.cluster.topology import client_link
from kvraft_chaos.history.run_directory import Mark, RunError
from kvraft_chaos.machine import free_ports
from kvraft_chaos.nemesis import links
from kvraft_chaos.nemesis.fault import (
    LONGEST_MS,
    Choice,
    Fault,
    ReversibleFault,
    Stream,
    links_of,
    taking,
)
from kvraft_chaos.nemesis.plan import HealError, Plan, Step, execute_plan
from kvraft_chaos.proxy.call_proxy import CallFaults, CallProxy
from kvraft_chaos.proxy.toxiproxy_client import Proxies, ProxySpec, ToxiproxyError, found_server
from kvraft_chaos.run.event_loops import Loops

# -- The proxy: one local port for each node of an existing cluster


HOST = "127.0.0.1"
DIAL_SECONDS = 2.0
"""Timeout for the connection attempts that check at startup whether a node is reachable."""


class FaultProxy(ObservedCluster):
    """A fault injection target that controls only the connections from clients, not the nodes."""

    def __init__(self, proxies: Proxies, addresses: dict[str, str]) -> None:
        """`addresses` maps each node name to the node's real address."""
        super().__init__(tuple(addresses))
        self.server = proxies
        self.proxies: Links = proxies
        self.addresses = addresses
        self._listening: dict[str, str] = {}

    def link(self, name: str) -> str:
        return f"front-{os.getpid()}-{name}"

    def endpoint(self, name: str) -> str:
        return self._listening[self.link(client_link(name))]

    def open(self, ports: Sequence[int], upstreams: dict[str, str]) -> None:
        """Listen on the given ports, and forward each port to a node's address in `upstreams`."""
        self._listening = self.server.populate(
            ProxySpec(self.link(client_link(name)), f"{HOST}:{port}", upstreams[name])
            for name, port in zip(self.names, ports, strict=True)
        )
        self.observe(self.addresses)  # status requests bypass the proxies and their faults

    def close(self) -> None:
        """Delete the proxies from the Toxiproxy server, which also removes their faults."""
        self.stop_observing()
        for name in self.names:  # try every node, as startup may have created only some proxies
            with contextlib.suppress(ToxiproxyError):
                self.server.delete(self.link(client_link(name)))
        self._listening = {}

    def repair(self) -> None:
        self.holds.forget()
        self.server.heal(*self._listening)

    def running(self, name: str) -> bool:
        del name
        return True

    def check_alive(self) -> None:
        """Do nothing, because the node processes are managed elsewhere."""

    def log_tail(self, name: str) -> str:
        return f"(the log of {name} is not available)"

    def out_of_reach(self, name: str) -> None:
        raise Unsupported(f"the proxy can affect only client links, not the node {name}")

    start = kill = pause = resume = out_of_reach


@contextlib.contextmanager
def open_proxy(
    endpoints: Sequence[str], first_port: int | None, calls: CallFaults, seed: int
) -> Iterator[FaultProxy]:
    """Start a fault proxy for these endpoints, and remove it when the block exits."""
    addresses = {f"n{number}": each for number, each in enumerate(endpoints, 1)}
    _check_reachable(endpoints)
    with contextlib.ExitStack() as stack:
        front = FaultProxy(stack.enter_context(found_server(os.environ)), addresses)
        upstreams = dict(addresses)
        if calls.lost_replies or calls.repeated_requests:
            upstreams = stack.enter_context(_call_proxies(addresses, calls, seed))
        stack.callback(front.close)
        count = len(addresses)
        if first_port is None:
            ports = free_ports(count)
        else:
            ports = list(range(first_port, first_port + count))
        try:
            front.open(ports, upstreams)
        except ToxiproxyError as error:
            if "address already in use" not in str(error):
                raise
            words = f"--listen {ports[0]}: cannot listen on ports {ports[0]} to {ports[-1]}"
            raise RunError(f"{words} (address already in use)") from error
        yield front


def _check_reachable(endpoints: Sequence[str]) -> None:
    """Raise RunError if no node is reachable."""
    problem: OSError | None = None
    for each in endpoints:
        host, _, port = each.rpartition(":")
        try:
            socket.create_connection((host.strip("[]"), int(port)), DIAL_SECONDS).close()
        except OSError as error:
            problem = error
        else:
            return
    raise RunError(f"no node is reachable at {','.join(endpoints)}: {problem}")


@contextlib.contextmanager
def _call_proxies(
    addresses: dict[str, str], faults: CallFaults, seed: int
) -> Iterator[dict[str, str]]:
    """Start a gRPC proxy that drops responses and duplicates requests in front of each node.

    Yields the proxy addresses. The proxies run on their own event loop.
    """
    stack, endpoints = contextlib.AsyncExitStack(), {}

    async def start() -> None:
        for name, where in addresses.items():
            proxy = await stack.enter_async_context(CallProxy(where, faults, f"{seed} {name}"))
            endpoints[name] = proxy.endpoint

    with contextlib.closing(Loops(own=False)) as loops:
        try:
            asyncio.run_coroutine_threadsafe(start(), loops.get()).result()
            yield endpoints
        finally:
            asyncio.run_coroutine_threadsafe(stack.aclose(), loops.get()).result()


# -- Faults that are possible with client links only


CLIENTS = Choice(("clients",))
EVERY_MS = 2_000
"""Average interval between faults. Faults last 1 to 5 s, so they both overlap and leave gaps."""


def to_clients(fault: type[Fault]) -> type[Fault]:
    """Return the fault, with its argument `where` restricted to the clients' connections."""
    if "where" not in fault.takes:
        return fault
    return type(fault.__name__, (fault,), {"takes": {**fault.takes, "where": CLIENTS}})


def _links(cluster: Target, node: str) -> list[str]:
    return links_of(cluster, node, "clients")


class _ToNode(ReversibleFault):
    """A fault on the client links of one node or of all nodes."""

    takes = taking(node=links.ANY)


class Cut(_ToNode):
    name = "cut"
    sentence = "all data is dropped: open connections stall, and new ones hang"

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        self.cut(cluster, _links(cluster, node))
        return node


class OneWay(_ToNode):
    name = "one-way"
    sentence = "either requests are dropped, or they are processed and responses are dropped"
    takes = taking(node=links.ANY, lost=Choice(("requests", "answers")))

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        lost = arguments["lost"]
        stream: Stream = "upstream" if lost == "requests" else "downstream"
        for link in _links(cluster, node):
            self.toxic(cluster, link, "timeout", stream, {"timeout": 0})
        return f"{lost} of {node} are lost"


class Refuse(_ToNode):
    name = "refuse"
    sentence = "connections are closed at once, and new ones refused"

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        for link in _links(cluster, node):
            self.switch_off(cluster, link)
        return node


class Flapping(links.Flapping):
    sentence = "the link alternates between refusing and accepting connections every 0.3 s"
    takes = _ToNode.takes
    where = "clients"


FAULTS: dict[str, type[Fault]] = {
    fault.name: to_clients(fault)
    for fault in (
        *(Cut, OneWay, Refuse, Flapping),
        *(links.Resets, links.Delay, links.Bandwidth, links.Slicing),
    )
}


def random_plan(faults: Sequence[str], seed: str, duration_ms: int, names: tuple[str, ...]) -> Plan:
    """Return a random plan of these faults. The same seed gives the same plan."""
    rng = Random(seed)
    steps: list[Step] = []
    at_ms = 0.0
    while True:
        at_ms += rng.expovariate(1 / EVERY_MS)
        fault = FAULTS[rng.choice(faults)]
        for_ms = rng.randint(fault.shortest_ms, LONGEST_MS)
        arguments = fault.draw(rng, names)
        if at_ms + for_ms > duration_ms:
            return Plan("", 0, duration_ms, names, tuple(steps))
        steps.append(Step(int(at_ms), for_ms, fault.name, arguments))


# -- Interactive faults: one command per line of input


HELP = "FAULT [NODE] [NAME=VALUE ...] | heal [NUMBER] | list | help | quit"
TICK_SECONDS = 0.3
"""Interval at which a flapping link toggles, and at which the proxy checks whether to stop."""


class CommandError(Exception):
    """A line that is not a valid command."""


class ManualFaults:
    """Starts and heals faults as the user types commands, which refer to faults by number."""

    def __init__(self, front: FaultProxy, say: Callable[[str], None]) -> None:
        self._front, self._say = front, say
        self._numbers = count(1)
        self._active: dict[int, Fault] = {}
        self._ticks: dict[int, int] = {}
        self._rng = Random()

    def execute(self, line: str) -> bool:
        """Execute one command, and return False if it was `quit`.

        Raise CommandError if it is invalid.
        """
        match line.split():
            case ["quit" | "exit"]:
                return False
            case ["help", *_]:
                self._say(f"{HELP}; faults: {', '.join(FAULTS)}")
            case ["list"]:
                self._list()
            case ["heal"] | ["heal", "all"]:
                self._heal([str(each) for each in self._active])
            case ["heal", *numbers]:
                self._heal(numbers)
            case [name, *words]:
                self._inject(name, words)
        return True

    def _list(self) -> None:
        for number, fault in self._active.items():
            self._say(f"{number}: {fault.name} of {' '.join(fault.affected)}")

    def tick(self) -> None:
        """Advance the periodic faults, such as `flapping`, by one step."""
        for number, fault in self._active.items():
            if fault.tick_ms is not None:
                self._ticks[number] += 1
                fault.tick(self._front, self._ticks[number])

    def _inject(self, name: str, words: list[str]) -> None:
        if name not in FAULTS:
            raise CommandError(f"unknown command {name!r}: use {', '.join(FAULTS)} or help")
        fault = FAULTS[name]()
        arguments = self._arguments(fault, words)
        number = next(self._numbers)
        self._active[number], self._ticks[number] = fault, 0
        self._say(f"{number}: {name}: {fault.inject(self._front, arguments)}")

    def _heal(self, numbers: list[str]) -> None:
        for each in numbers:
            if not each.isdigit() or int(each) not in self._active:
                raise CommandError(f"no active fault has the number {each}")
            fault = self._active.pop(int(each))
            fault.heal(self._front)
            self._say(f"{each}: {fault.name} is healed")

    def _arguments(self, fault: Fault, words: list[str]) -> dict[str, Any]:
        """Parse the arguments of a fault, and choose random values for the missing ones."""
        given = dict(fault.draw(self._rng, self._front.names))
        for word in words:
            name, equals, text = word.partition("=")
            if not equals:
                name, text = "node", word
            if name not in fault.takes:
                raise CommandError(
                    f"unknown argument {name!r}: use one of {', '.join(fault.takes)}"
                )
            given[name] = int(text) if text.lstrip("-").isdigit() else text
            problem = fault.takes[name].problem(given[name], self._front.names)
            if problem is not None:
                raise CommandError(f"{name}: {problem}, not {json.dumps(given[name])}")
        return given


def execute_lines(
    front: FaultProxy, stop: threading.Event, say: Callable[[str], None], source: int
) -> None:
    """Execute commands from the file descriptor `source` until `quit`, end of input or `stop`."""
    manual = ManualFaults(front, say)
    say(HELP)
    for line in _lines(source, stop):
        try:
            if line is None:
                manual.tick()
            elif not manual.execute(line):
                return
        except CommandError as error:
            say(str(error))


def _lines(source: int, stop: threading.Event) -> Iterator[str | None]:
    """Yield each input line as it arrives, and yield None periodically while there is no input."""
    rest = b""
    while not stop.is_set():
        ready, _, _ = select.select([source], [], [], TICK_SECONDS)
        if not ready:
            yield None
            continue
        data = os.read(source, 4_096)
        *whole, rest = (rest + (data or b"\n")).split(b"\n")  # the last line may lack its newline
        yield from map(text_in, whole)
        if not data:
            return


# -- Running the proxy with interactive or random faults


ROUND_MS = 60_000
"""Duration of one round of random faults. Each round's faults are derived from the seed and the
round number.
"""
PORTS_MAX = 65_535


@dataclass(frozen=True, slots=True)
class ProxyOptions:
    """The options of `kvraft chaos proxy`."""

    endpoints: Sequence[str]
    first_port: int | None
    faults: Sequence[str]
    seed: int
    calls: CallFaults
    seconds: float | None
    """How long the proxy runs, or None to run until it is stopped."""
    commands: int | None
    """The file descriptor to read fault commands from, or None for random faults."""

    def check(self) -> None:
        """Raise RunError if an option is invalid."""
        for each in self.faults:
            if each not in FAULTS:
                raise RunError(f"unknown fault {each!r}: use one of {', '.join(FAULTS)}")
        last = (self.first_port or 1) + len(self.endpoints) - 1
        if last > PORTS_MAX:
            raise RunError(f"--listen {self.first_port}: port {last} is out of range")


def play(
    options: ProxyOptions,
    stop: threading.Event,
    opening: Callable[[FaultProxy], None],
    say: Callable[[str], None],
) -> None:
    """Start the proxy and inject the faults.

    All faults are removed on exit, also after an error.
    """
    options.check()
    try:
        _play(options, stop, opening, say)
    except (ToxiproxyError, HealError) as error:
        raise RunError(str(error)) from error


def _play(
    options: ProxyOptions,
    stop: threading.Event,
    opening: Callable[[FaultProxy], None],
    say: Callable[[str], None],
) -> None:
    with open_proxy(options.endpoints, options.first_port, options.calls, options.seed) as front:
        opening(front)
        if options.seconds is not None:
            timer = threading.Timer(options.seconds, stop.set)
            timer.daemon = True
            timer.start()
        if options.commands is not None:
            execute_lines(front, stop, say, options.commands)
        elif options.faults:
            _by_seed(front, options, stop, say)
        else:
            stop.wait()
        front.repair()


def _by_seed(
    front: FaultProxy, options: ProxyOptions, stop: threading.Event, say: Callable[[str], None]
) -> None:
    begun = time.monotonic_ns()

    def on_mark(mark: Mark) -> None:
        seconds = (mark.time_ns - begun) / 1e9
        say(f"{seconds:7.1f} s  {mark.verb:<6} {mark.name:<9} {mark.detail}".rstrip())

    for number in count():
        if stop.is_set():
            return
        seed = f"{options.seed} {number}"
        plan = random_plan(options.faults, seed, ROUND_MS, front.names)
        execute_plan(plan, front, on_mark, stop, faults=FAULTS)
