"""A node that has repaired the file by which it detects copies restarts as itself."""

import pytest

from kvraft.storage.location import Location
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World


@pytest.mark.parametrize("updates_its_record", [True, False])
def test_a_repair_is_no_copy(monkeypatch, updates_its_record):
    with World() as world:
        world.boot("A")
        world.until(lambda: world["C"].process.directory.identity.cluster_id)
        disk, directory = world["C"].disk, world["C"].process.directory
        old = disk.file_id(f"{DATA}/committed")
        with monkeypatch.context() as patch:
            for method in () if updates_its_record else ("forget_file", "save"):
                patch.setattr(Location, method, lambda _: None)
            for file in directory.small_files:
                file.restore()
        assert disk.file_id(f"{DATA}/committed") != old

        world.crash("C")
        world.restart("C")

        assert world.violations == ([] if updates_its_record else ["false-copy"])
