"""The gateway through which the etcd API's handlers read and write."""

from typing import Final

from kvraft.api.gateway import Gateway

HAS_LEADER_KEY: Final = "hasleader"
FENCE_KEY: Final = "kvraft-fence"
METADATA_KEYS: Final = (HAS_LEADER_KEY, FENCE_KEY)


class EtcdGateway(Gateway):
    """The gateway of the etcd API."""
