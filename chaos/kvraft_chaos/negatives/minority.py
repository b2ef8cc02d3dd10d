"""Negative controls: nodes that acknowledge one kind of command without a quorum.

`python -m kvraft_chaos.negatives.minority` takes `writes` or `leases`, and then the options of
`kvraft serve`.
"""

import sys
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any
from unittest.mock import patch

import kvraft.node.server
from kvraft.cli.admin.serve import main
from kvraft.core.format.commands import Command, CompareAndSet, LeaseGrant, Request, unwrapped
from kvraft.core.format.results import CasResult, KeyValue, LeaseResult, Result
from kvraft.replica.outcomes import Answer, Done
from kvraft.replica.replica import Replica

Bug = Callable[[Command, int], Result | None]
"""Makes up a result from a command and the next revision, or returns None for other commands."""

_LEASE_IDS = count(1 << 40)
"""IDs that the majority does not use, so that a lease granted by a minority looks plausible."""


def acknowledge_write(command: Command, revision: int) -> Result | None:
    if not isinstance(command, CompareAndSet):
        return None
    return CasResult(True, KeyValue(command.key, command.value, revision, revision, 1, 0))


def grant_lease(command: Command, _revision: int) -> Result | None:
    if not isinstance(command, LeaseGrant):
        return None
    return LeaseResult(next(_LEASE_IDS), command.ttl_ms, command.ttl_ms)


class MinorityReplica(Replica):
    """A replica that answers some commands by itself when it should refuse them."""

    def __init__(self, bug: Bug, *arguments: Any, **options: Any) -> None:
        self._bug = bug
        super().__init__(*arguments, **options)

    def submit(self, command: Command, deadline: float, done: Done, connection: str = "") -> None:
        bare, machine = unwrapped(command), self.machine
        result = self._bug(
            bare.mutation if isinstance(bare, Request) else bare, machine.store.revision + 1
        )
        if result is None or self.quorum_reachable():
            super().submit(command, deadline, done, connection)
        else:
            done(Answer(result, machine.store.revision, machine.store.index))


if __name__ == "__main__":
    chosen = {"writes": acknowledge_write, "leases": grant_lease}[sys.argv[1]]
    with patch.object(kvraft.node.server, "Replica", partial(MinorityReplica, chosen)):
        sys.exit(main(sys.argv[2:]))
