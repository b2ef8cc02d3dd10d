"""What a cluster can be called: one rule for nodes, clients and the command line.

A name has one spelling, so that two of them are either equal or meant to differ.
"""

import re
from typing import Final

_NAME: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}")
"""As Docker Compose and Kubernetes name things."""
RULE: Final = (
    "lower-case letters, digits, '-', '_' and '.', at most 63, with a letter or digit first"
)


def is_name(text: str) -> bool:
    """Return whether a cluster can have this name."""
    return _NAME.fullmatch(text) is not None
