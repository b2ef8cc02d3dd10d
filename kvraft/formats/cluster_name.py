"""The syntax of cluster names, shared by nodes, clients and the command line.

Only lower case is allowed, so names can be compared without case folding.
"""

import re
from hashlib import sha256
from typing import Final

_LENGTH: Final = 63
"""Maximum length of a name in the peer handshake, and of each part between the dots of a name."""
_HASH_DIGITS: Final = 12
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9._-]*")
"""Pattern of a valid cluster name, modelled on names in Docker Compose and Kubernetes."""
RULE: Final = (
    "lower-case letters, digits, '-', '_' and '.', at most 63 between two dots, with a letter or "
    "digit first"
)


def is_name(text: str) -> bool:
    return _NAME.fullmatch(text) is not None and max(map(len, text.split("."))) <= _LENGTH


def abbreviated(name: str) -> str:
    """Return the form of a valid name that nodes store and compare.

    A name that is too long for the handshake, such as `kvraft.NAMESPACE` in a long Kubernetes
    namespace, ends in a hash. Clusters store the result, so this function must never change.
    """
    if len(name) <= _LENGTH:
        return name
    end = f"-{sha256(name.encode()).hexdigest()[:_HASH_DIGITS]}"
    return name[: _LENGTH - len(end)] + end
