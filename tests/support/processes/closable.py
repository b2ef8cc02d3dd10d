"""Waiting until a new cluster can switch access control on."""

from kvraft_client import Client
from tests.harness.waiting import LIMIT_S, until


def wait_until_closable(endpoints: str, **options) -> None:
    """Wait until every node uses the newest format, and has each member's peer port report.

    Reports are periodic, and any node may be the leader that needs them.
    """
    for endpoint in endpoints.split(","):
        with Client(endpoint, token="", timeout=LIMIT_S, **options) as kv:
            until(lambda: all("lock itself out" in it for it in kv.access.status().obstacles))
