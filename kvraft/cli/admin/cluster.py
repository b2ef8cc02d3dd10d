"""Commands that start, stop, inspect and partition a development cluster on this machine."""

import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import (
    DEFAULT_DIRECTORY,
    ClusterError,
    LocalCluster,
    LocalNode,
    LocalProcess,
    dir_option,
)
from kvraft.cli.ui.arguments import names_in, path_of
from kvraft.cli.ui.exit_status import note
from kvraft.cli.ui.options import Commands
from kvraft.cli.ui.output import print_json, print_table, spinner
from kvraft.cli.ui.reachability import DEFAULT_ENDPOINTS, ENDPOINTS_VARIABLE
from kvraft.config.table import PORT_STEP
from kvraft.formats.printable import printable
from kvraft_client._results.cluster import NodeStatus
lazy from kvraft.cli.admin import local_proxy, partitions, readiness
lazy from kvraft.cli.admin.partitions import Side
lazy from kvraft.installation import extra_advice

COLUMNS = ("name", "pid", "endpoint", "peer", "role", "term", "commit", "applied", "revision")

app = Commands(
    name="cluster", help="Start, stop, inspect and partition a local development cluster."
)


directory_option = click.option(
    "--dir",
    "directory",
    type=path_of,
    default=DEFAULT_DIRECTORY,
    metavar="D",
    help="Directory for the nodes' data and logs.",
)


@app.local_command("start", "kvraft cluster start --nodes 3")
@directory_option
@click.option(
    "--nodes",
    type=int,
    metavar="N",
    help="Number of nodes: 1, 3, 5 or 7. Default: unchanged, or 3 if new.",
)
@click.option(
    "--base-port",
    type=int,
    metavar="PORT",
    help="First node's client port; each further node adds 10. Default: unchanged, or 4379 if new.",
)
@click.option(
    "--restore",
    type=path_of,
    metavar="FILE",
    help="Bootstrap a new cluster from this backup. The directory must be new.",
)
@click.option(
    "--rejoin",
    multiple=True,
    metavar="NODE",
    help="Start this node although its data is lost or damaged. Its data directory is "
    "renamed, and the node copies the data from the other nodes. May be repeated.",
)
@click.option(
    "--proxied",
    is_flag=True,
    help="Send the peer links through Toxiproxy until the cluster stops, so that `kvraft "
    "cluster partition` can cut them. Restarts nodes that run without proxies. Needs the "
    "extra `chaos`.",
)
def start(
    *,
    directory: Path,
    nodes: int | None,
    base_port: int | None,
    restore: Path | None,
    rejoin: tuple[str, ...],
    proxied: bool,
) -> None:
    """Start all stopped nodes in the background, and wait until the cluster is ready.

    In a proxied cluster, the command also restarts a dead Toxiproxy server. While links are cut, it
    leaves them cut, and waits only until the started nodes respond.
    """
    with _reporting_errors():
        if restore is not None and rejoin:
            raise ClusterError(
                "use either --rejoin (return to a cluster) or --restore (start a new one)"
            )
        cluster = local_cluster.describe(directory, nodes, base_port)
        begun = time.monotonic()
        if restore is None and (backup := local_cluster.unfinished_restore(directory)) is not None:
            click.echo(f"resuming the unfinished restore from {printable(str(backup))}", err=True)
        label = f"starting {len(cluster.nodes)} nodes in {printable(str(cluster.directory))}"
        with _reporting_stopped(cluster), spinner(label), local_cluster.claimed(cluster):
            # Another command may have started or stopped the proxies while this one waited.
            cluster = local_cluster.describe(directory, nodes, base_port)
            running = cluster.running_nodes()
            cluster, started, warnings = _start(cluster, restore, names_in(rejoin), proxied=proxied)
        if proxied and (restarted := [node.name for node in running if node in started]):
            click.echo(f"stopped {', '.join(restarted)} to add proxies; the data stays", err=True)
        names = ", ".join(each.name for each in started) or "nothing (all nodes were running)"
        message = f"started {names} in {time.monotonic() - begun:.2f} s\n{_addresses(cluster)}"
        click.echo(message, err=True)
        for warning in warnings:
            click.echo(f"warning: {warning}", err=True)
        if proxied and not warnings:
            command = printable(cluster.command("partition leader"))
            click.echo(f"to isolate the leader: {command}", err=True)
        kept = {node.name for node in cluster.nodes if node not in started}
        if kept and (others := kept & readiness.of_other_releases(cluster)):
            restart = cluster.command("start" if cluster.proxy_port is None else "start --proxied")
            click.echo(
                f"warning: another release of kvraft still runs on {', '.join(sorted(others))}; to "
                f"restart the nodes: {printable(cluster.command('stop'))} && {printable(restart)}",
                err=True,
            )


@contextmanager
def _reporting_stopped(cluster: LocalCluster) -> Iterator[None]:
    """Name the stopped nodes after Ctrl-C, and after a failure that has cost running nodes."""

    def report(cause: str, nodes: Sequence[LocalNode]) -> None:
        if names := ", ".join(node.name for node in nodes if node.pid() is None):
            message = f"{cause}, and has left {names} stopped; the data stays for the next start"
            click.echo(f"kvraft cluster: {message}", err=True)

    running = cluster.running_nodes()
    try:
        yield
    except KeyboardInterrupt:
        report("the start was interrupted", cluster.nodes)
        raise
    except ClusterError, OSError:
        report("the start failed", running)
        raise


def _start(
    cluster: LocalCluster, backup: Path | None, rejoin: Sequence[str], *, proxied: bool
) -> tuple[LocalCluster, list[LocalProcess], list[str]]:
    """Start the cluster. Return it, the started processes, and the warnings for the user."""
    warnings: list[str] = []
    old_proxy = cluster.proxy.pid()
    with ExitStack() as stack:
        if proxied or cluster.proxy_port is not None:
            _require_extra()

            unproxied = cluster.running_nodes() if cluster.proxy_port is None else []
            if unproxied and (backup is not None or rejoin):
                raise ClusterError(
                    "cannot add proxies to a running cluster together with --restore or --rejoin; "
                    f"stop the cluster first: {cluster.command('stop')}"
                )
            cluster = stack.enter_context(local_proxy.starting(cluster))
            faults = local_proxy.faults(cluster)
            if faults.cut:
                warnings.append(_cut_links(cluster, faults.cut))
            if others := [link for link in faults.refusing if link not in faults.cut]:
                warnings.append(
                    f"downstream toxics block new connections on {', '.join(others)}; to heal: "
                    f"{printable(cluster.command('heal'))}"
                )
            with local_cluster.stopped_on_failure(unproxied):  # after Ctrl-C, await their exit
                local_cluster.stop(unproxied)
        if backup is None:
            started = local_cluster.start(cluster, rejoin=rejoin, http=True)
        else:
            started = local_cluster.restore(cluster, backup, http=True)
        if warnings:
            readiness.wait_until_responding(cluster, started)
        elif copies := readiness.wait_until_ready(cluster, started):
            warnings.append(
                f"confirmed that {', '.join(copies)} may run on copied data; if the copy is older "
                "than its source, revisions and fencing tokens will repeat"
            )
    proxies = [] if cluster.proxy.pid() == old_proxy else [cluster.proxy]
    return cluster, [*started, *proxies], warnings


@app.local_command("stop", "kvraft cluster stop")
@directory_option
def stop(directory: Path) -> None:
    """Stop all nodes and their proxies, and keep the data."""
    with _reporting_errors():
        cluster = _existing(directory)
        with spinner("stopping"):
            names = local_cluster.stop(cluster.nodes) + local_cluster.stop([cluster.proxy])
        click.echo(f"stopped {', '.join(names) or 'nothing (no node was running)'}", err=True)


@app.reporting_command("status", "kvraft cluster status -o json")
@directory_option
def status(directory: Path, *, as_json: bool) -> None:
    """Show each node's process ID, addresses, role, term and log indexes.

    For a proxied cluster, also show Toxiproxy's address, the cut links, which pass no message, the
    links with other toxics, and the toxics that are ineffective because their stream is downstream.
    Exit status 1 if the cluster's Toxiproxy server is dead or does not respond.
    """
    with _reporting_errors():
        cluster = _existing(directory)
        rows = _rows(cluster)
        proxy = {} if cluster.proxy_port is None else _proxy_status(cluster)
        if as_json:
            print_json({"nodes": rows} | ({"toxiproxy": proxy} if proxy else {}))
        else:
            print_table(COLUMNS, ([row[name] for name in COLUMNS] for row in rows))
        if "error" in proxy:
            raise ClusterError(proxy["error"])
        if proxy and not as_json:
            click.echo(f"toxiproxy: {proxy['url']}, pid {proxy['pid']}, version {proxy['version']}")
            click.echo(_cut_links(cluster, proxy["cut_links"]))
            if proxy["degraded_links"]:
                click.echo(f"links with other toxics: {', '.join(proxy['degraded_links'])}")
            if proxy["ineffective_toxics"]:
                click.echo(_ineffective_toxics(proxy["ineffective_toxics"]))


@app.reporting_command("partition", "kvraft cluster partition leader")
@click.argument(
    "group",
    metavar="NODES",
    help="The nodes to cut off: `leader`, a node, or a group such as n1,n2.",
)
@directory_option
def partition(group: str, directory: Path, *, as_json: bool) -> None:
    """Split a proxied cluster in two, and show both sides.

    The links between the sides drop all traffic silently, and clients still reach every node. The
    command returns when the minority has lost its quorum and the majority has a leader. A new
    partition replaces the previous one. `-o json` prints the `minority` and the `majority`.
    """
    with _reporting_errors():
        cluster = local_cluster.describe(directory, None, None)
        _require_proxies(cluster, "partition")

        with spinner("partitioning"), local_cluster.claimed(cluster):
            minority, majority = partitions.partition(cluster, names_in([group]))
        if as_json:
            print_json({"minority": _side_json(minority), "majority": _side_json(majority)})
            return
        click.echo(f"partitioned {minority} from {majority}; clients still reach every node")
        _print_side("minority", minority)
        _print_side("majority", majority)
        click.echo(f"\nto heal: {printable(cluster.command('heal'))}")


@app.reporting_command("heal", "kvraft cluster heal")
@directory_option
def heal(directory: Path, *, as_json: bool) -> None:
    """Restore all links of a proxied cluster, and wait until the nodes follow one leader.

    The command also removes the faults that other programs have added through Toxiproxy's API.
    `-o json` prints the `healed_links`, and the reunited `cluster` like a side of a partition.
    """
    with _reporting_errors():
        cluster = _existing(directory)
        _require_proxies(cluster, "heal")

        with spinner("healing"), local_cluster.claimed(cluster):
            links, whole = partitions.heal(cluster)
        if as_json:
            print_json({"healed_links": links, "cluster": _side_json(whole)})
            return
        click.echo(f"healed {', '.join(links) or 'nothing (no link had a fault)'}")
        click.echo(f"{whole}: {_condition(whole)}")
        if len(cluster.running_nodes()) < len(cluster.nodes):
            click.echo(f"to start the stopped nodes: {printable(cluster.command('start'))}")


def _extra_advice() -> str | None:
    """Return how to install the extra `chaos`, or None if proxies have all that they need."""
    try:
        import_module("toxiproxy.api")
    except ModuleNotFoundError:
        return extra_advice("chaos")
    return None


def _require_extra() -> None:
    if advice := _extra_advice():
        raise ClusterError(f"a proxied cluster needs the extra `chaos`; {advice}")


def _require_proxies(cluster: LocalCluster, action: str) -> None:
    """Unless the cluster runs with proxies, fail with the commands that lead to such a cluster."""
    is_running = bool(cluster.running_nodes())
    if is_running and cluster.proxy_port is not None:
        _require_extra()
        return
    command = cluster.command("start --proxied")
    if len(cluster.nodes) == 1:
        reason, goal = "a single node has no peer links", "start three nodes in a new directory"
        other = dir_option(Path(f"{cluster.directory}-3"))
        port = cluster.nodes[0].client_port + PORT_STEP
        command = f"kvraft cluster start --proxied{other} --base-port {port}"
    elif is_running:
        reason, goal = "it runs without proxies", "restart it with proxies and the same data"
    elif (cluster.directory / "cluster.json").exists():
        reason, goal = "it is not running", "start it with proxies"
    else:
        reason = "it does not exist; if your cluster is in another directory, pass --dir"
        goal = "create a new cluster with proxies"
    lines = [f"kvraft cluster: cannot {action} the cluster in {cluster.directory}: {reason}"]
    if advice := _extra_advice():
        lines.append(f"to install the extra `chaos`, {advice}")
    lines.append(f"to {goal}, run: {command}")
    click.echo("\n".join(map(printable, lines)), err=True)
    raise Exit(1)


def _proxy_status(cluster: LocalCluster) -> dict[str, Any]:
    known = {"url": cluster.proxy_url, "pid": cluster.proxy.pid()}
    try:
        _require_extra()

        faults, version = local_proxy.faults(cluster), local_proxy.version(cluster)
    except ClusterError as error:
        return {**known, "error": str(error)}
    return known | {
        "version": version,
        "cut_links": faults.cut,
        "degraded_links": faults.degraded,
        "ineffective_toxics": faults.ineffective,
    }


def _ineffective_toxics(by_link: Mapping[str, Sequence[str]]) -> str:
    toxics = (f"{printable(name)} on {link}" for link, names in by_link.items() for name in names)
    return (
        f"ineffective toxics: {', '.join(toxics)}; messages travel only upstream, so these affect "
        'only the handshakes of new connections; add them with stream="upstream"'
    )


def _cut_links(cluster: LocalCluster, links: Sequence[str]) -> str:
    if not links:
        return "cut links: none"
    return f"cut links: {', '.join(links)}; to heal: {printable(cluster.command('heal'))}"


def _condition(side: Side) -> str:
    if not side.has_quorum:
        text = "no quorum, so leases, writes and linearizable reads are refused"
    else:
        text = "quorum" if side.leader is None else f"quorum, with {side.leader} as the leader"
    down = [node for node in side.nodes if node not in side.responding]
    notes = [f"{it.name} {'does not respond' if it.pid() else 'is stopped'}" for it in down]
    return "; ".join([text, *notes])


def _side_json(side: Side) -> dict[str, Any]:
    return {
        "nodes": [node.name for node in side.nodes],
        "endpoints": ",".join(node.endpoint for node in side.nodes),
        "consoles": [f"http://{node.http}/" for node in side.responding if node.serves_http()],
        "has_quorum": side.has_quorum,
        "leader": side.leader,
    }


def _print_side(title: str, side: Side) -> None:
    shown = _side_json(side)
    click.echo(f"\n{title} {side}: {_condition(side)}")
    click.echo(f"  endpoints {shown['endpoints']}")
    if side.responding:
        click.echo(f"  console   {' '.join(shown['consoles']) or 'unavailable'}")
        click.echo(f"  try       kvraft lease grant 10 --endpoints {shown['endpoints']}")


def _addresses(cluster: LocalCluster) -> str:
    message = f"endpoints {cluster.endpoints}\nconsole   {_http(cluster)}"
    if cluster.proxy_port is not None:
        message += f"\ntoxiproxy {cluster.proxy_url} with the links n1-to-n2, n2-to-n1 and so on"
    if os.environ.get(ENDPOINTS_VARIABLE, DEFAULT_ENDPOINTS) == cluster.endpoints:
        return message
    return f"{message}\nfor other commands: export {ENDPOINTS_VARIABLE}={cluster.endpoints}"


def _http(cluster: LocalCluster) -> str:
    """Return the web console's URL, or a message if no node serves HTTP."""
    none = f"unavailable: {cluster.nodes[0].http} is in use, or the nodes run without HTTP"
    return next((f"http://{node.http}/" for node in cluster.nodes if node.serves_http()), none)


def _existing(directory: Path) -> LocalCluster:
    try:
        (directory / "cluster.json").stat()  # `exists` would hide a permission error
    except FileNotFoundError, NotADirectoryError:
        raise ClusterError(
            f"there is no cluster in {directory}; name your cluster's directory with --dir, or "
            f"run kvraft cluster start{dir_option(directory)}"
        ) from None
    return local_cluster.describe(directory, None, None)


def _rows(cluster: LocalCluster) -> list[dict[str, Any]]:
    found = readiness.statuses(cluster)
    if any(each.access_denied for each in found):
        note("access control is on: set $KVRAFT_TOKEN to see the nodes' roles and indexes")
    return list(map(_row, cluster.nodes, found, strict=True))


def _row(node: LocalNode, answer: NodeStatus) -> dict[str, Any]:
    figures = (answer.role, answer.term, answer.commit_index, answer.applied_index, answer.revision)
    known = figures if answer.error is None else (None,) * len(figures)
    return dict(
        zip(COLUMNS, (node.name, node.pid(), node.endpoint, node.peer, *known), strict=True)
    )


@contextmanager
def _reporting_errors() -> Iterator[None]:
    try:
        yield
    except BrokenPipeError:  # the reader closed the pipe, which is not an error
        raise
    except (ClusterError, OSError) as error:
        click.echo(f"kvraft cluster: {printable(str(error))}", err=True)
        raise Exit(1) from error
