"""Makes a backup without a running node."""

from kvraft.datadir.offline import as_backup


def backup_of(machine):
    """Return the content of the backup file for a state machine."""
    return b"".join(part.chunk for part in as_backup(machine, 0))
