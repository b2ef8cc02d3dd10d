"""PySyncObj's form of a log command.

PySyncObj unpickles every command that it applies, which is unsafe for bytes from the network or
the disk. So kvraft never sends or stores a pickle. It wraps each payload in a fixed pickle here,
just before PySyncObj gets it. `test_pysyncobj_contract.py` checks the pickle's layout.
"""

from struct import Struct

NO_OP = b"\x01"
"""The no-op command that PySyncObj appends to the log when a node becomes leader."""

# PySyncObj's type byte for a regular command, then pickle opcodes for the method ID and payload.
_HEAD = b"\x00\x80\x05K\x00B"
_LENGTH = Struct("<I")
# The pickle opcodes TUPLE1, TUPLE2 and STOP, which finish the command.
_TAIL = b"\x85\x86."
PAYLOAD_AT = len(_HEAD) + _LENGTH.size
OVERHEAD = PAYLOAD_AT + len(_TAIL)


def wrap(payload: bytes | memoryview) -> bytes:
    """Wrap a payload in the pickled method call that PySyncObj expects as a log command."""
    return b"".join((_HEAD, _LENGTH.pack(len(payload)), payload, _TAIL))


NOT_LOADED = wrap(b"")
"""The command that PySyncObj applies in place of one that is only on disk."""


def payload_of(command: bytes) -> memoryview:
    """Return the payload of a command built by `wrap`; the payload of a no-op is empty."""
    return memoryview(command)[PAYLOAD_AT : -len(_TAIL)]
