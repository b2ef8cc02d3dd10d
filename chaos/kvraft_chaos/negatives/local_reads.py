"""`python -m kvraft_chaos.negatives.local_reads`: a node that reads its own state without a quorum.

It takes the options of `kvraft serve`. A test double with a bug that checks must find.
"""

import sys
from unittest.mock import patch

from kvraft.cli.admin.serve import main
from kvraft.replica.outcomes import BarrierDone
from kvraft.replica.replica import Replica


def read_at_once(self: Replica, deadline: float, done: BarrierDone, reads: int = 1) -> None:
    """Treat the local state as the newest."""
    del deadline, reads
    done(self._denied_locally())


if __name__ == "__main__":
    with patch.object(Replica, "read_barrier", read_at_once):
        sys.exit(main(sys.argv[1:]))
