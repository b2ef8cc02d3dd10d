"""The reads of release 0.9 work on nodes of 0.8. Large transactions wait for the upgrade."""

import pytest

from kvraft.core.format.versions import NEWEST_VERSION
from kvraft_client import InvalidRequest
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.client.many_keys import fill, keys_of, numbered
from tests.support.processes.upgrades import in_use, install

KEYS = numbered("p/", 300)


def write_total(kv, prefix):
    kv.run_transaction(lambda t: t.put("total", str(len(t.list(prefix)))))
    return int(kv.get("total").value)


def check_reads(kv):
    assert kv.count("p/") == 300
    assert keys_of(kv.get_many([KEYS[7], "none", KEYS[2]])) == [KEYS[7], None, KEYS[2]]
    assert keys_of(kv.list("p/", limit=20, reverse=True)) == KEYS[::-1][:20]
    assert keys_of(kv.list("p/", reverse=True, page_size=70)) == KEYS[::-1]
    assert write_total(kv, "p/0001") == 100


def test_reads_and_transactions_from_release_0_8_on(tmp_path):
    with Cluster(tmp_path, release="0.8") as cluster:
        first, *others = cluster.start()
        until(lambda: {in_use(each) for each in cluster} == {9})
        install(None, first)
        with cluster.client() as kv:
            fill(kv, KEYS)
        for node in (others[0], first):
            with node.client() as kv:
                check_reads(kv)
                with pytest.raises(InvalidRequest, match=r"read 301 keys .* 256 .* upgrade all"):
                    write_total(kv, "p/")
        install(None, *others)
        until(lambda: {in_use(each) for each in cluster} == {NEWEST_VERSION})
        with cluster.client() as kv:
            check_reads(kv)
            assert write_total(kv, "p/") == 300
            assert kv.state_hash().is_equal
