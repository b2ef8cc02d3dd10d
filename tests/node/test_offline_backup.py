"""The backup of a stopped node has no history."""

from kvraft.core.format.commands import Delete, Put
from kvraft.datadir.offline import as_backup
from tests.support.core.states import apply, bootstrapped


def test_an_offline_backup_lacks_deleted_values():
    machine = bootstrapped()
    apply(machine, Put(b"a", b"secret"), Delete(b"a"), Put(b"b", b"public"))
    file = b"".join(part.chunk for part in as_backup(machine, 0))
    assert (b"secret" in file, b"public" in file) == (False, True)
