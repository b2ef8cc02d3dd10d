"""The Toxiproxy server of a local cluster, and the peer links that pass through it.

The server alone knows which links are cut, so users' own scripts can change them too. Importing
this module needs the extra `chaos`.
"""

import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import HOST, POLL_S, PROXY_OPTIONS, ClusterError, LocalCluster
from kvraft.config.table import CLIENT_PORT, PORT_STEP
from kvraft_chaos.cluster.topology import peer_link
from kvraft_chaos.proxy.toxiproxy_client import (
    START_SECONDS,
    Proxies,
    ProxySpec,
    ToxiproxyError,
    find_binary,
)

USUAL_API_PORT = 8474
"""The default of Toxiproxy's clients, and the port in Compose. The cluster on the default ports
uses it if it is free. Otherwise the API has the last of the first node's ten ports.
"""


@dataclass(frozen=True, slots=True)
class Faults:
    """The faults of peer links. Each list has the names of links."""

    cut: list[str]
    """The links that pass no message."""
    degraded: list[str]
    """The other links that have a toxic which can delay or lose messages."""
    ineffective: dict[str, list[str]]
    """For links that are not cut, the names of the toxics that leave an open connection alone."""
    refusing: list[str]
    """The links on which no new connection completes its handshake, including the cut links."""

    @property
    def links(self) -> list[str]:
        return sorted({*self.cut, *self.degraded, *self.ineffective})


@contextmanager
def starting(cluster: LocalCluster) -> Iterator[LocalCluster]:
    """Start the server unless it runs, and yield the proxied cluster for starting its nodes.

    After a failure, the server keeps running only if a node uses it.
    """
    if len(cluster.nodes) == 1:
        raise ClusterError("--proxied: a single node has no peer links; use 3, 5 or 7 nodes")
    if cluster.proxy_port is None:
        local_cluster.stop([cluster.proxy])  # a start that was killed may have left a server
    if cluster.proxy.pid() is None:
        cluster = replace(cluster, proxy_port=_api_port(cluster))
        _start_server(cluster)
    try:
        yield cluster
    except BaseException:
        recorded = local_cluster.describe(cluster.directory, None, None)
        if recorded.proxy_port != cluster.proxy_port or not cluster.running_nodes():
            local_cluster.stop([cluster.proxy])
        raise


def _api_port(cluster: LocalCluster) -> int:
    base = cluster.nodes[0].client_port
    if base == CLIENT_PORT and local_cluster.port_error(USUAL_API_PORT) is None:
        return USUAL_API_PORT
    return base + PORT_STEP - 1


def _start_server(cluster: LocalCluster) -> None:
    assert cluster.proxy_port is not None
    ports = [port for node in cluster.nodes for port in cluster.link_ports(node).values()]
    if max(ports) >= 1 << 16:
        raise ClusterError(f"--proxied would need port {max(ports)}; use a lower --base-port")
    stopped = [node for node in cluster.nodes if node.pid() is None]
    local_cluster.check_ports(stopped, cluster.proxy_port, *ports)
    command = [*_program(), *PROXY_OPTIONS, str(cluster.proxy_port)]
    proxy = cluster.proxy
    with local_cluster.stopped_on_failure([proxy]):
        local_cluster.launch(proxy, command, {**os.environ, "LOG_LEVEL": "error"}, proxy.directory)
        if problem := _startup_problem(cluster):
            raise ClusterError(
                f"Toxiproxy ({command[0]}) {problem}; last log line: {proxy.last_log_line()}"
            )
        with _api(cluster) as api:
            api.populate(_links(cluster))


def _program() -> list[str]:
    """Choose the program as chaos runs do. A shared server is no option: link names would clash."""
    try:
        if os.environ.get("TOXIPROXY_URL") != "embedded" and (binary := find_binary(os.environ)):
            return [str(Path(binary).absolute())]
    except ToxiproxyError as error:
        raise ClusterError(f"{error}; unset the variable to use the built-in server") from error
    # Without the pid file in its working directory, no command could stop the server.
    return [sys.executable, "-P", "-m", "kvraft_chaos.toxiproxy", "--while-exists", "pid"]


def _startup_problem(cluster: LocalCluster) -> str | None:
    """Wait until the new server responds. If it does not, return what happened instead."""
    deadline = time.monotonic() + START_SECONDS
    while cluster.proxy.pid() is not None:
        with suppress(ToxiproxyError):
            Proxies(cluster.proxy_url).version()
            return None
        if time.monotonic() >= deadline:
            return f"did not respond within {START_SECONDS:g} s"
        time.sleep(POLL_S)
    return "exited at startup"


def _links(cluster: LocalCluster) -> list[ProxySpec]:
    return [
        ProxySpec(peer_link(node.name, peer.name), f"{HOST}:{port}", peer.peer)
        for node in cluster.nodes
        for peer, port in cluster.link_ports(node).items()
    ]


@contextmanager
def _api(cluster: LocalCluster) -> Iterator[Proxies]:
    """Yield a client for the server, and add the remedy to its errors."""
    if cluster.proxy.pid() is None:  # another server may have taken the port
        raise ClusterError(
            "the cluster's Toxiproxy server has exited, so no node can reach another; to restart "
            f"it with all links healed: {cluster.command('start --proxied')}"
        )
    try:
        yield Proxies(cluster.proxy_url)
    except ToxiproxyError as error:
        raise ClusterError(
            f"{error}; to restart the cluster with all links healed: {cluster.command('stop')} && "
            f"{cluster.command('start --proxied')}"
        ) from error


def version(cluster: LocalCluster) -> str:
    with _api(cluster) as api:
        return api.version()


def faults(cluster: LocalCluster) -> Faults:
    with _api(cluster) as api:
        shown = api.show_all()
    return faults_of([link.name for link in _links(cluster)], shown)


def faults_of(names: Sequence[str], proxies: Mapping[str, Mapping[str, Any]]) -> Faults:
    """Classify the named links by the state of their proxies, as Toxiproxy's API shows it.

    Messages travel only upstream. The only data downstream is the response to a handshake.
    """
    found = Faults([], [], {}, [])
    for name in names:
        is_down = name not in proxies or not proxies[name]["enabled"]
        toxics = [] if is_down else proxies[name]["toxics"]
        blocking = [*filter(_blocks_its_stream, toxics)]
        if is_down or blocking:
            found.refusing.append(name)
        if is_down or any(map(_is_upstream, blocking)):
            found.cut.append(name)
            continue
        if any(map(_affects_messages, toxics)):
            found.degraded.append(name)
        if ineffective := [toxic["name"] for toxic in toxics if not _affects_messages(toxic)]:
            found.ineffective[name] = ineffective
    return found


def _is_upstream(toxic: Mapping[str, Any]) -> bool:
    return bool(toxic["stream"].lower() == "upstream")


def _blocks_its_stream(toxic: Mapping[str, Any]) -> bool:
    match toxic:
        case {"type": "timeout" | "reset_peer"}:
            blocks = True
        case {"type": "bandwidth" | "limit_data", "attributes": {"rate": most} | {"bytes": most}}:
            blocks = most <= 0
        case _:
            blocks = False
    return blocks and toxic["toxicity"] >= 1


def _affects_messages(toxic: Mapping[str, Any]) -> bool:
    """Return whether a toxic acts on an open connection. A timeout closes even an idle stream."""
    closes = toxic["type"] == "timeout" and toxic["attributes"]["timeout"] > 0
    return closes or _is_upstream(toxic)


def change(cluster: LocalCluster, *, cut: Sequence[str] = (), heal: Sequence[str] = ()) -> None:
    """Drop the traffic of the links in `cut`, and then remove all faults from those in `heal`."""
    with _api(cluster) as api:
        api.populate(_links(cluster))  # a user's script may have deleted links
        api.cut_silent(*cut)
        api.heal(*heal)
