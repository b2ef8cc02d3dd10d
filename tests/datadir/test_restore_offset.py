"""A store was restored while a clock was far ahead, and is restored again with a right clock."""

import re
import time

import pytest

from kvraft.core.format.commands import BootstrapRestored
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.snapshot import restored
from tests.harness.cluster import Cluster
from tests.support.core.backup_files import backup_of
from tests.support.core.states import MEMBERS, apply, upgraded

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]

YEAR_S = 365 * 86_400


def test_the_offset_that_the_refusal_names_gives_new_tokens_at_each_restore(tmp_path):
    ahead = restored(upgraded(10))
    apply(ahead, BootstrapRestored(8, MEMBERS, ApplyLimits(), int(time.time() + YEAR_S) * 1_000))
    (backup := tmp_path / "backup").write_bytes(backup_of(ahead))
    tokens = [ahead.store.next_token + 10**10]
    with Cluster(tmp_path, 1) as cluster:
        node = cluster["n1"]
        node.start("--restore", str(backup))
        assert node.exit_status() == 1
        (offset,) = re.findall(r"set restore_offset_s = (\d+)", node.log)
        node.environment["KVRAFT_RESTORE_OFFSET_S"] = offset
        for _ in range(2):
            node.start("--restore", str(backup))
            with node.client() as kv, kv.lock("job") as lock:
                tokens.append(lock.token)
            node.stop()
            node.data = node.data.with_name("again")

    assert tokens == sorted(set(tokens))
