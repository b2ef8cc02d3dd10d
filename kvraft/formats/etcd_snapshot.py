"""The trailer that lets etcd's clients save a kvraft backup, and the signature of etcd's own files.

`etcdctl snapshot save` discards a file unless its size is a multiple of 512 plus a SHA-256 digest.

    backup | zeros | magic, size of the backup u64 | SHA-256 of all bytes before it
"""

from struct import Struct
from typing import Final

_BLOCK_BYTES: Final = 512
_DIGEST_BYTES: Final = 32
_MAGIC: Final = b"KVRSetcd"
_SIZE: Final = Struct(">8sQ")
TAIL_BYTES: Final = _SIZE.size + _DIGEST_BYTES
"""Number of bytes at the end of a file that `backup_size` needs."""
_BOLT_MAGIC: Final = (0xED0CDAED).to_bytes(4, "little")
HEAD_BYTES: Final = 20
"""Number of bytes at the start of a file that `is_etcd_database` needs."""
UNREADABLE: Final = "is a snapshot of etcd, whose format kvraft cannot read"
ADVICE: Final = (
    "restore it with `etcdutl snapshot restore`, start etcd on it, and copy the keys with "
    "`kvraft import --from-etcd`"
)
"""The advice that commands print when they are given an etcd snapshot or database file."""


def padding(size: int) -> bytes:
    """Return the bytes between a backup of the given size and the digest."""
    return bytes(-(size + _SIZE.size) % _BLOCK_BYTES) + _SIZE.pack(_MAGIC, size)


def backup_size(file_bytes: int, tail: bytes) -> int:
    """Return the size of the backup in a file, which is the file's size if it has no trailer."""
    if len(tail) == TAIL_BYTES:
        magic, size = _SIZE.unpack_from(tail)
        if magic == _MAGIC and size + len(padding(size)) + _DIGEST_BYTES == file_bytes:
            return int(size)
    return file_bytes


def is_etcd_database(head: bytes) -> bool:
    """Return whether a file that starts with these bytes is a snapshot or database of etcd."""
    return head[HEAD_BYTES - len(_BOLT_MAGIC) : HEAD_BYTES] == _BOLT_MAGIC
