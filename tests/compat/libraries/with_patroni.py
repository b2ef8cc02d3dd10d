"""Use Patroni's store layer: lead, lose the lease, and lead again. Print the leader's leases."""

import json
import sys

from patroni.dcs.etcd3 import Etcd3
from patroni.version import __version__

settings = {"scope": "shop", "name": "one", "ttl": 600, "retry_timeout": 30, "loop_wait": 300}
settings |= json.loads(sys.argv[1])
if __version__.startswith("3.0."):
    store = Etcd3(settings)
else:
    from patroni.postgresql.mpp import get_mpp

    store = Etcd3(settings, get_mpp({}))
leases = []
for _ in range(2):
    assert store.attempt_to_acquire_leader()
    (leader,) = store._client.range(store.leader_path)["kvs"]
    leases.append(leader["lease"])
    store._client.call_rpc("/lease/revoke", {"ID": leader["lease"]})  # Patroni does not notice
sys.stdout.write(" ".join((__version__, *leases)))
