"""The syntax of cluster names, shared by nodes, clients and the command line.

Only lower case is allowed, so names can be compared without normalisation.
"""

import re
from typing import Final

_NAME: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}")
"""Pattern of a valid cluster name, modelled on names in Docker Compose and Kubernetes."""
RULE: Final = (
    "lower-case letters, digits, '-', '_' and '.', at most 63, with a letter or digit first"
)


def is_name(text: str) -> bool:
    return _NAME.fullmatch(text) is not None
