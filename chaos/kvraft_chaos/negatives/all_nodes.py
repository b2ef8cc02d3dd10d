"""`python -m kvraft_chaos.negatives.all_nodes`: a node that serves only while it hears all others.

It takes the options of `kvraft serve`. A test double with a bug that checks must find.
"""

import sys
from unittest.mock import patch

from kvraft.cli.admin.serve import main
from kvraft.consensus.quorum import Configuration


def all_of_them(self: Configuration) -> int:
    """Need every node where a majority is enough."""
    return len(self.voters)


if __name__ == "__main__":
    with patch.object(Configuration, "majority", property(all_of_them)):
        sys.exit(main(sys.argv[1:]))
