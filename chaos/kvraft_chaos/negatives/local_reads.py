"""A negative control: a node with a deliberate bug that serves reads without a quorum.

`python -m kvraft_chaos.negatives.local_reads` takes the options of `kvraft serve`.
"""

import sys
from unittest.mock import patch

from kvraft.cli.admin.serve import main
from kvraft.replica.outcomes import BarrierDone
from kvraft.replica.replica import Replica


def read_at_once(self: Replica, deadline: float, done: BarrierDone, reads: int = 1) -> None:
    """Complete the read barrier immediately, as if the local state were up to date."""
    del deadline, reads
    done(self._availability.denied_locally())


if __name__ == "__main__":
    with patch.object(Replica, "read_barrier", read_at_once):
        sys.exit(main(sys.argv[1:]))
