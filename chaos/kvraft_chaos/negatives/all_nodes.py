"""A negative control: a node with a deliberate bug that makes a quorum require all voters.

`python -m kvraft_chaos.negatives.all_nodes` takes the options of `kvraft serve`.
"""

import sys
from unittest.mock import patch

from kvraft.cli.admin.serve import main
from kvraft.consensus.quorum import Configuration


def all_of_them(self: Configuration) -> int:
    """Use the number of voters as the quorum size, instead of a majority. This is the injected
    bug.
    """
    return len(self.voters)


if __name__ == "__main__":
    with patch.object(Configuration, "majority", property(all_of_them)):
        sys.exit(main(sys.argv[1:]))
