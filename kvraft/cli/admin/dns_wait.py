"""Lets `kvraft bootstrap` wait until the members can resolve each other's host names.

DNS caches the answer that a name does not exist. A member that has just started can therefore look
absent, and the node's refusal would suggest bootstrapping without it.
"""

import time
from collections.abc import Sequence

from kvraft.cli.ui.exit_status import print_stderr
from kvraft.problems import Code
from kvraft_client._results.cluster import NodeStatus
from kvraft_client.errors import InvalidRequest
lazy from kvraft_client import Client

WAIT_S = 60.0
"""Maximum wait. Kubernetes caches a DNS answer for 30 s, and can have two caches in a row."""
POLL_S = 0.5


def bootstrap_after_dns(
    kv: Client, statuses: Sequence[NodeStatus], without: Sequence[str], *, timeout: float | None
) -> None:
    """Bootstrap the cluster. If that is refused while a host name does not resolve, retry."""
    end, reported = time.monotonic() + WAIT_S, set[str]()
    before = _obstacles(statuses, without)
    while True:
        try:
            kv.begin_cluster(without=without, timeout=timeout)
        except InvalidRequest as error:
            after = _obstacles(kv.status(), without)
            if not (before or after):  # a name may have resolved just after the refusal
                raise
            if after and time.monotonic() >= end:
                text = f"cannot bootstrap the cluster after {WAIT_S:g} s: {after[0]}"
                raise InvalidRequest(text) from error
        else:
            return
        for obstacle in after:
            if obstacle not in reported:
                print_stderr(f"waiting for up to {WAIT_S:g} s: {obstacle}")
        before, reported = after, {*reported, *after}
        time.sleep(POLL_S)


def _obstacles(statuses: Sequence[NodeStatus], without: Sequence[str]) -> list[str]:
    """Describe each required member that a node cannot resolve, or that cannot dial the node."""
    if any(each.cluster_id for each in statuses):
        return []
    found = []
    for status in statuses:
        for warning in status.warnings:
            text = f"{warning.fact}; {warning.advice}"
            if warning.code == Code.HOST_UNRESOLVED.name and warning.fields["peer"] not in without:
                found.append(f"{status.name} {text}")
            elif warning.code == Code.ONE_WAY_CONNECTION.name and (
                {*warning.fields["peers"].split(", ")} - {*without}
            ):
                found.append(text)
    return found
