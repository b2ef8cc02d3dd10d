"""Waiting until a new cluster can switch access control on."""

from waiting import until

from kvraft_client import Client

LIMIT_S = 60.0


def wait_until_closable(endpoints: str, **options) -> None:
    """Wait until every node uses the newest format, and has each member's peer port report.

    Reports are periodic, and any node may be the leader that needs them.
    """
    for endpoint in endpoints.split(","):
        with Client(endpoint, token="", timeout=LIMIT_S, **options) as kv:
            until(
                lambda: all("lock itself out" in it for it in kv.access.status().obstacles), LIMIT_S
            )
