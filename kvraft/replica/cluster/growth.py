"""Refuses to grow a cluster whose initial members could later bootstrap a second store.

Without `rejoin = true`, the initial members bootstrap a new store when they all start on empty
disks. If the added members form a quorum without them, two stores then serve at the same time.
"""

from collections.abc import Mapping

from kvraft.consensus.interface import ConsensusStatus
from kvraft.core.checks.members import voters
from kvraft.core.format.commands import Configure, Outcome, Reason
from kvraft.problems import Code, Problem
from kvraft.replica.cluster.reports import PeerReport
from kvraft.replica.outcomes import RequestFailure


def growth_warnings(status: ConsensusStatus) -> list[Problem]:
    """Return a warning if the cluster has grown, although this node lacks `rejoin = true`."""
    size = status.bootstrap_size
    if not 0 < size < len(status.peers) + (size == 1):  # one more member may be a replacement
        return []
    return [Code.REJOIN_UNSET_AFTER_GROWTH.of(initial_members=size)]


def unsafe_growth(
    present: Configure,
    wanted: Configure,
    status: ConsensusStatus,
    peer_reports: Mapping[str, PeerReport],
) -> RequestFailure | None:
    """Return an error if a change adds too many members while some member lacks `rejoin = true`."""
    sizes = {
        name: int(problem.fields["initial_members"])
        for name, (_, report) in peer_reports.items()
        for problem in report.problems
        if problem.code is Code.REJOIN_UNSET_AFTER_GROWTH
    }
    sizes[status.name] = status.bootstrap_size
    names = sorted(name for name, size in sizes.items() if _outgrows(present, wanted, size))
    if not names:
        return None
    text = (
        f"cannot grow the cluster to {len(wanted.peers)} members, because rejoin = true is not in "
        f"effect on {', '.join(names)}: after a disk loss, a second, empty store could be "
        "bootstrapped beside the new members"
    )
    advice = (
        "set rejoin = true (or pass --rejoin) on every member, and restart the members one at a "
        "time without --restore; a single node also needs --peer-listen"
    )
    return RequestFailure(Reason.INVALID, Outcome.NOT_APPLIED, text, advice=advice)


def _outgrows(present: Configure, wanted: Configure, size: int) -> bool:
    """Return whether a change lets the added members outnumber the `size` initial members.

    A cluster that has already grown that far may add members, because it must remain repairable.
    """
    is_addition = len(wanted.peers) > len(present.peers)
    limit = 1 if size == 1 else 2 * size
    return is_addition and len(voters(present)) < 2 * size and len(wanted.peers) > limit
