"""The environment of a drill: a cluster, concurrent clients, and a simulated payment provider."""

import contextlib
import os
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import grpc

from kvraft.v1 import kv_pb2, kv_pb2_grpc
from kvraft_chaos.cluster.local import ChaosCluster
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from kvraft_chaos.cluster.topology import around, client_link, peer_link, peer_links
from kvraft_chaos.machine import free_ports
from kvraft_chaos.proxy.toxiproxy_client import Proxies, ProxySpec, embedded_server
from kvraft_client import Client

# -- The cluster: three nodes in a temporary folder, with a proxy on every link


ELECTION_SECONDS = 5.0
"""Timeout for a leader election, which normally takes much less time."""

COMMIT_MS = 250
"""Latency that drills add to the leader's messages to slow down commits. This latency plus the
heartbeat interval of 100 ms is below the shortest election timeout, so no election starts.
"""


class Environment:
    """A drill's cluster, with methods that inject faults and start child processes."""

    def __init__(self, cluster: ChaosCluster) -> None:
        self.cluster = cluster
        self._children: list[subprocess.Popen[str]] = []
        self._lock, self._is_over = threading.Lock(), False

    @property
    def proxies(self) -> Proxies:
        """The Toxiproxy controller for the cluster's links. It is not thread-safe."""
        return self.cluster.proxies

    def client(self, *, timeout: float = 5.0) -> Client:
        """Create a client that connects to all nodes, as an application would."""
        return Client(self.cluster.endpoints, timeout=timeout, token="")

    def leader(self) -> str:
        """Wait for a leader and return its name."""
        self.cluster.wait_ready()
        return self.cluster.wait_for_leader(within_s=ELECTION_SECONDS)

    @contextlib.contextmanager
    def replies_lost(self, first: str) -> Iterator[None]:
        """Drop all responses to clients within the `with` block.

        The fault is applied to the node named `first` before the other nodes.
        """
        links = sorted(self._client_links(), key=self.cluster.link(client_link(first)).__ne__)
        for link in links:
            self.proxies.add_toxic(link, "timeout", "downstream", {"timeout": 0})
        with self._healed(links):
            yield

    @contextlib.contextmanager
    def slow_commits(self) -> Iterator[str]:
        """Delay the leader's messages to its peers, and yield the leader's name.

        Writes then commit slowly, which leaves time to drop a response after its request has
        arrived.
        """
        leader = self.leader()
        links = [self.cluster.link(peer_link(a, b)) for a, b in peer_links() if a == leader]
        self.proxies.latency(*links, latency_ms=COMMIT_MS)
        with self._healed(links):
            yield leader

    @contextlib.contextmanager
    def isolated(self, name: str) -> Iterator[None]:
        """Cut a node off from the other nodes, but not from its clients."""
        links = [self.cluster.link(each) for each in around(name, self.cluster.names)]
        self.proxies.cut_silent(*links)
        with self._healed(links):
            yield

    def elected_without(self, name: str) -> tuple[str, float]:
        """Wait until another node is the leader. Return that node and the seconds waited."""
        begun, others = time.monotonic(), [each for each in self.cluster.names if each != name]
        return self.cluster.wait_for_leader(others, ELECTION_SECONDS), time.monotonic() - begun

    @contextlib.contextmanager
    def latency(self, latency_ms: int) -> Iterator[None]:
        """Add latency to all client links within the block."""
        links = self._client_links()
        self.proxies.latency(*links, latency_ms=latency_ms)
        with self._healed(links):
            yield

    def start(self, command: Sequence[str]) -> subprocess.Popen[str]:
        """Start a child process with text pipes. The process is killed when the drill finishes."""
        with self._lock:
            if self._is_over:
                raise RuntimeError("the drill was stopped")
            child = subprocess.Popen(  # noqa: S603 - our own command
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                text=True,
                # keep Ctrl-C from reaching the child, because the drill kills it itself
                start_new_session=True,
            )
            self._children.append(child)
        return child

    def end_children(self) -> None:
        """Kill the drill's child processes, including suspended ones."""
        for child in self._children:
            child.kill()
            child.wait()
            for pipe in (child.stdin, child.stdout):
                if pipe is not None:
                    with contextlib.suppress(OSError):  # the child's end of the pipe is closed
                        pipe.close()
        self._children = []

    def end(self) -> None:
        """Kill all child processes and nodes.

        Their data is temporary, so no clean shutdown is needed.
        """
        with self._lock:
            self._is_over = True
        self.end_children()
        self.cluster.kill_all()

    def _client_links(self) -> list[str]:
        return [self.cluster.link(client_link(name)) for name in self.cluster.names]

    @contextlib.contextmanager
    def _healed(self, links: list[str]) -> Iterator[None]:
        try:
            yield
        finally:
            self.proxies.heal(*links)


@contextlib.contextmanager
def private_environment() -> Iterator[Environment]:
    """Start a cluster on free ports, and remove it afterwards."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvraft-drill-")))
        proxies = stack.enter_context(embedded_server(seed=os.getpid()))
        cluster = ChaosCluster(folder / "nodes", proxies, temporary=folder)
        environment = Environment(stack.enter_context(cluster))
        stack.callback(environment.end)
        yield environment


# -- Plain gRPC calls with a timeout, but without a session or request ID


class PlainCalls:
    """A thread-safe gRPC connection to one node that sends no request IDs and does not retry."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._store = kv_pb2_grpc.KVServiceStub(channel)

    def add(self, key: str, amount: int, timeout_s: float) -> bool:
        """Add `amount` to a key's value. Return False if the call fails or times out."""
        request = kv_pb2.UpdateRequest(key=key.encode(), actions=[kv_pb2.Action(add=amount)])
        try:
            self._store.Update(request, timeout=timeout_s)
        except grpc.RpcError:
            return False
        return True


@contextlib.contextmanager
def plain_calls(endpoint: str) -> Iterator[PlainCalls]:
    """Connect to one node, and wait until the connection works."""
    with grpc.insecure_channel(endpoint, options=CHANNEL_OPTIONS) as channel:
        grpc.channel_ready_future(channel).result(timeout=5.0)
        yield PlainCalls(channel)


# -- Actors that act at the same time, each in its own thread


ACT_SECONDS = 30.0
"""Time after which a drill's client thread is considered stuck. All its calls time out sooner."""


def together[Result](calls: Sequence[Callable[[], Result]]) -> list[Result]:
    """Call all functions at the same time; return their results in order. Raises the first error.

    The threads are daemons, so a stopped drill does not wait for them.
    """
    results: dict[int, Result] = {}
    errors: list[BaseException] = []

    def act(place: int, call: Callable[[], Result]) -> None:
        try:
            results[place] = call()
        except BaseException as error:  # noqa: BLE001 - raised below, in the calling thread
            errors.append(error)

    threads = [threading.Thread(target=act, args=each, daemon=True) for each in enumerate(calls)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(ACT_SECONDS)
    if errors:
        raise errors[0]
    if len(results) < len(threads):
        raise TimeoutError(f"an actor of the drill did not finish within {ACT_SECONDS:g} s")
    return [results[place] for place in range(len(threads))]


def barrier(people: int) -> threading.Barrier:
    """Return a barrier for a drill's client threads, which makes their race occur in every run."""
    return threading.Barrier(people, timeout=ACT_SECONDS)


# -- A simulated payment provider, with a text protocol for charges and refunds
# The simulated payment provider is independent of the store. Clients reach it through Toxiproxy.


SLOW, FAST = "slow-line", "fast-line"
"""Names of the two proxies in front of the simulated payment provider. Only the first is
delayed.
"""
HOST = "127.0.0.1"
ANSWER_SECONDS = 10.0


class CardCompany:
    """A client of the simulated payment provider, with a record of the charges."""

    def __init__(self, environment: Environment, ports: dict[str, int]) -> None:
        """`ports` maps the name of each proxy in front of the payment provider to its port."""
        self._proxies, self._ports = environment.proxies, ports
        self.charged: dict[str, int] = {}
        """The number of charges minus refunds, by customer name."""

    def charge(self, name: str, line: str) -> None:
        """Charge the customer `name` through the proxy named `line`, and wait for the response."""
        self._call(f"charge {name}", line)

    def refund(self, name: str) -> None:
        """Refund a charge."""
        self._call(f"refund {name}", FAST)

    def slow_down(self, latency_ms: int) -> None:
        """Add latency to one of the two proxies in front of the simulated payment provider."""
        self._proxies.latency(SLOW, latency_ms=latency_ms)

    def _call(self, words: str, line: str) -> None:
        address = (HOST, self._ports[line])
        with socket.create_connection(address, timeout=ANSWER_SECONDS) as connection:
            connection.sendall(words.encode() + b"\n")
            if connection.makefile("rb").readline() != b"OK\n":
                raise ConnectionError(f"the card company did not respond to {words!r}")


@contextlib.contextmanager
def card_company(environment: Environment) -> Iterator[CardCompany]:
    """Start the simulated payment provider and the two proxies in front of it."""
    ports = dict(zip((SLOW, FAST), free_ports(2), strict=True))
    company = CardCompany(environment, ports)
    lock = threading.Lock()

    class Desk(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            verb, _, name = self.rfile.readline().decode().strip().partition(" ")
            with lock:
                step = 1 if verb == "charge" else -1
                company.charged[name] = company.charged.get(name, 0) + step
            self.wfile.write(b"OK\n")

    with socketserver.ThreadingTCPServer((HOST, 0), Desk) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        upstream = f"{HOST}:{server.server_address[1]}"
        environment.proxies.populate(
            ProxySpec(line, f"{HOST}:{port}", upstream) for line, port in ports.items()
        )
        try:
            yield company
        finally:
            for line in ports:
                environment.proxies.delete(line)
            server.shutdown()
