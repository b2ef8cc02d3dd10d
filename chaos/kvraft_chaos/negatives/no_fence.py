"""A negative control: a node with a deliberate bug that ignores fencing tokens.

`python -m kvraft_chaos.negatives.no_fence` takes the options of `kvraft serve`.
"""

import sys
from unittest.mock import patch

from kvraft.cli.admin.serve import main
from kvraft.core import machine
from kvraft.core.format.commands import Fence
from kvraft.core.format.results import Refused
from kvraft.core.tables.locks import LockRequests


def never(_places: LockRequests, _fences: tuple[Fence, ...]) -> Refused | None:
    """Accept every fencing token."""
    return None


if __name__ == "__main__":
    with patch.object(machine, "refuse_fences", never):
        sys.exit(main(sys.argv[1:]))
