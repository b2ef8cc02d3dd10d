"""Commands that start, stop and inspect a development cluster on this machine."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

import typer

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import (
    DEFAULT_DIRECTORY,
    ClusterError,
    LocalCluster,
    LocalNode,
    dir_option,
)
from kvraft.cli.ui.arguments import names_in, path_of
from kvraft.cli.ui.exit_status import note
from kvraft.cli.ui.options import Commands
from kvraft.cli.ui.output import print_json, print_table, spinner
from kvraft.cli.ui.reachability import DEFAULT_ENDPOINTS, ENDPOINTS_VARIABLE
from kvraft.formats.printable import printable
from kvraft_client._results.cluster import NodeStatus

COLUMNS = ("name", "pid", "endpoint", "peer", "role", "term", "commit", "applied", "revision")

app = Commands(
    name="cluster", help="Start, stop and inspect a local cluster for development and tests."
)


Directory = Annotated[
    Path,
    typer.Option(
        "--dir", help="Directory for the nodes' data and logs.", metavar="D", parser=path_of
    ),
]
Backup = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="Bootstrap a new cluster from this backup. The directory must be new.",
        parser=path_of,
    ),
]


@app.local_command("start", "kvraft cluster start --nodes 3")
def start(
    directory: Directory = DEFAULT_DIRECTORY,
    nodes: Annotated[
        int | None,
        typer.Option(
            help="Number of nodes: 1, 3, 5 or 7. Default: unchanged, or 3 if new.", metavar="N"
        ),
    ] = None,
    base_port: Annotated[
        int | None,
        typer.Option(
            help="First node's client port; each further node adds 10. Default: unchanged, or 4379 "
            "if new.",
            metavar="PORT",
        ),
    ] = None,
    restore: Backup = None,
    rejoin: Annotated[
        list[str],
        typer.Option(
            metavar="NODE",
            help="Start this node although its data is lost or damaged. Its data directory is "
            "renamed, and the node copies the data from the other nodes. May be repeated.",
        ),
    ] = [],  # noqa: B006 - typer needs a list as the default
) -> None:
    """Start all stopped nodes in the background, and wait until the cluster is ready."""
    from kvraft.cli.admin import readiness  # noqa: PLC0415 - loads the client

    with _reporting_errors():
        if restore is not None and rejoin:
            raise ClusterError(
                "use either --rejoin (return to a cluster) or --restore (start a new one)"
            )
        cluster = local_cluster.describe(directory, nodes, base_port)
        begun = time.monotonic()
        if restore is None and (backup := local_cluster.unfinished_restore(directory)) is not None:
            typer.echo(f"resuming the unfinished restore from {printable(str(backup))}", err=True)
        label = f"starting {len(cluster.nodes)} nodes in {printable(str(cluster.directory))}"
        with spinner(label), local_cluster.claimed(cluster):
            if restore is None:
                started = local_cluster.start(cluster, rejoin=names_in(rejoin), http=True)
            else:
                started = local_cluster.restore(cluster, restore, http=True)
            readiness.wait_until_ready(cluster, started)
        names = ", ".join(node.name for node in started) or "nothing (all nodes were running)"
        told = f"started {names} in {time.monotonic() - begun:.2f} s\n{_addresses(cluster)}"
        typer.echo(told, err=True)
        kept = {node.name for node in cluster.nodes if node not in started}
        if kept and (others := kept & readiness.of_other_releases(cluster)):
            where = printable(local_cluster.dir_option(cluster.directory))
            typer.echo(
                f"warning: another release of kvraft still runs on {', '.join(sorted(others))}; to "
                f"restart the nodes: kvraft cluster stop{where} && kvraft cluster start{where}",
                err=True,
            )


@app.local_command("stop", "kvraft cluster stop")
def stop(directory: Directory = DEFAULT_DIRECTORY) -> None:
    """Stop all nodes and keep their data."""
    with _reporting_errors():
        cluster = _existing(directory)
        with spinner("stopping"):
            names = local_cluster.stop(list(cluster.nodes))
        typer.echo(f"stopped {', '.join(names) or 'nothing (no node was running)'}", err=True)


@app.reporting_command("status", "kvraft cluster status -o json")
def status(directory: Directory = DEFAULT_DIRECTORY, *, as_json: bool) -> None:
    """Show each node's process ID, addresses, role, term and log indexes."""
    with _reporting_errors():
        rows = _rows(_existing(directory))
        if as_json:
            print_json({"nodes": rows})
        else:
            print_table(COLUMNS, ([row[name] for name in COLUMNS] for row in rows))


def _addresses(cluster: LocalCluster) -> str:
    told = f"endpoints {cluster.endpoints}\nconsole   {_http(cluster)}"
    if os.environ.get(ENDPOINTS_VARIABLE, DEFAULT_ENDPOINTS) == cluster.endpoints:
        return told
    return f"{told}\nfor other commands: export {ENDPOINTS_VARIABLE}={cluster.endpoints}"


def _http(cluster: LocalCluster) -> str:
    """Return the web console's URL, or a message if no node serves HTTP."""
    none = f"unavailable: {cluster.nodes[0].http} is in use, or the nodes run without HTTP"
    return next((f"http://{node.http}/" for node in cluster.nodes if node.serves_http()), none)


def _existing(directory: Path) -> LocalCluster:
    if not (directory / "cluster.json").exists():
        raise ClusterError(
            f"there is no cluster in {directory}; run kvraft cluster start{dir_option(directory)}"
        )
    return local_cluster.describe(directory, None, None)


def _rows(cluster: LocalCluster) -> list[dict[str, Any]]:
    from kvraft.cli.admin.readiness import statuses  # noqa: PLC0415 - loads the client

    found = statuses(cluster)
    if any(each.access_denied for each in found):
        note("access control is on: set $KVRAFT_TOKEN to see the nodes' roles and indexes")
    return list(map(_row, cluster.nodes, found))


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
        typer.echo(f"kvraft cluster: {printable(str(error))}", err=True)
        raise typer.Exit(1) from error
