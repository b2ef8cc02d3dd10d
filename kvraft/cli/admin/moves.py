"""`kvraft member confirm-move`."""

from collections.abc import Sequence
from dataclasses import replace

import click

from kvraft.cli.ui.arguments import names_in
from kvraft.cli.ui.options import Settings
from kvraft.cli.ui.output import print_done
from kvraft_client._results.cluster import NodeStatus
from kvraft_client.errors import InvalidRequest


@click.argument(
    "names", nargs=-1, required=True, metavar="NAME...", help="The nodes that have moved."
)
def confirm_move(settings: Settings, names: tuple[str, ...]) -> None:
    """Let nodes vote that run on copies of their data directories.

    A node that starts on a copied directory waits until a quorum of the other voters has recorded
    the move. Use this command if they have no quorum, for example because all nodes have moved,
    or for a single node.

    Each copy must have been made after its source stopped for the last time, because an older copy
    lacks acknowledged writes. Also make sure that the sources never run in this cluster's network
    again, for example by disabling their services. Otherwise they can form a second majority. Each
    moved node must be among the endpoints. The command can be repeated.

    The command refuses a node that has reported LOST_ENTRIES.
    """
    with settings.client() as kv:
        statuses = settings.statuses(kv)
    endpoints = {name: _endpoint_of(name, statuses) for name in names_in(names)}
    for name, endpoint in endpoints.items():
        with replace(settings, endpoints=endpoint).client() as kv:
            kv.confirm_move(name, timeout=settings.timeout)
    print_done(settings, f"confirmed the move of {', '.join(endpoints)}", {"moved": [*endpoints]})


def _endpoint_of(name: str, statuses: Sequence[NodeStatus]) -> str:
    found = [each.endpoint for each in statuses if each.name == name]
    if not found:
        raise InvalidRequest(
            f"cannot confirm the move of {name}: no endpoint responds under that name; start the "
            "node, and pass its new address with --endpoints"
        )
    if len(found) > 1:
        raise InvalidRequest(
            f"cannot confirm the move of {name}: {' and '.join(found)} both respond under that "
            "name; stop the node on the old machine, and disable its service"
        )
    return found[0]
