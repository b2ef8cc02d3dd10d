"""A candidate without a limit does not mistake a refused certificate for an outage."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft_client import Client, Unreachable
from tests.harness.cluster import Cluster, Tls
from tests.harness.waiting import LIMIT_S
from tests.support.net.certificate_files import certificates

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def test_a_campaign_fails_if_either_side_refuses_a_certificate(tmp_path_factory):
    own, other = (certificates(tmp_path_factory.mktemp("tls")) for _ in range(2))
    with Cluster(size=1, tls=Tls(**own)) as cluster:
        cluster.start()
        for files in {**own, "ca": other["ca"]}, {**other, "ca": own["ca"]}, {"ca": own["ca"]}:
            with ThreadPoolExecutor() as pool, Client(cluster.endpoints, timeout=1, **files) as kv:
                campaign = pool.submit(kv.election("job").campaign)
                assert isinstance(campaign.exception(LIMIT_S), Unreachable)
