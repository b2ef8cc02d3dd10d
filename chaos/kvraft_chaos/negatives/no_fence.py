"""`python -m kvraft_chaos.negatives.no_fence`: a node that does not check fences.

It takes the options of `kvraft serve`. A test double with a bug that checks must find.
"""

import sys
from unittest.mock import patch

from kvraft.cli.admin.serve import main
from kvraft.core import machine
from kvraft.core.commands import Fence
from kvraft.core.locks import LockRequests
from kvraft.core.results import Refused


def never(_places: LockRequests, _fences: tuple[Fence, ...]) -> Refused | None:
    """Accept every fence."""
    return None


if __name__ == "__main__":
    with patch.object(machine, "refuse_fences", never):
        sys.exit(main(sys.argv[1:]))
