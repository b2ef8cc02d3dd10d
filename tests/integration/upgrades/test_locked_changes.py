"""Changes under a lock take two calls on new nodes, and are as safe on older ones."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

from kvraft.core.format.versions import NEWEST_VERSION
from kvraft_client import LockLost, OutcomeUnknown, Unavailable
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.client.locked_changes import FORMS, change_with
from tests.support.processes.upgrades import in_use, install


def calls_of_a_change(node, form):
    with node.client() as kv:
        kv.put("session", "opened")
        before = kv.metrics().calls
        change_with(kv, form, lock="l")
        calls = kv.metrics().calls - before
        assert kv.describe_lock("l") is None
    return calls


def test_no_increment_is_lost_or_doubled_from_release_0_7_on(tmp_path):
    def work(form):
        """Return the numbers of certain and of possible increments."""
        certain = unknown = 0
        with cluster.client() as kv:
            while not done.is_set():
                try:
                    change_with(kv, form, lock="l")
                    certain += 1
                except OutcomeUnknown:
                    unknown += 1
                except (LockLost, Unavailable):
                    pass
                done.wait(0.1)
        return certain, certain + unknown

    done = Event()
    with Cluster(tmp_path, release="0.7") as cluster, ThreadPoolExecutor() as pool:
        first, *others = cluster.start()
        until(lambda: {in_use(each) for each in cluster} == {8})
        assert [calls_of_a_change(first, form) for form in FORMS] == [4, 4, 4]
        install(None, first)
        with cluster.client() as kv:
            kv.transfer_leadership(first.name)
        assert [calls_of_a_change(node, "modify") for node in (first, others[0])] == [3, 4]
        workers = [pool.submit(work, form) for form in FORMS]
        try:
            for node in others:
                install(None, node)
            until(lambda: {in_use(each) for each in cluster} == {NEWEST_VERSION})
        finally:
            done.set()
        least, most = map(sum, zip(*(each.result() for each in workers), strict=True))
        assert [calls_of_a_change(cluster.leader(), form) for form in FORMS] == [2, 2, 2]
        with cluster.client() as kv:
            assert 0 < least <= int(kv.get("k").value) - 8 <= most
            assert kv.state_hash().is_equal
