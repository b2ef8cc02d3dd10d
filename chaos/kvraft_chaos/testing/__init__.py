"""Tools for testing users' programs; the public name of this package is `kvraft_client.testing`."""

from kvraft_chaos.checkers.specification import Model
from kvraft_chaos.testing.checker import assert_linearizable
from kvraft_chaos.testing.local_cluster import Fault, LocalCluster
from kvraft_chaos.testing.recorder import Call, History

__all__ = ["Call", "Fault", "History", "LocalCluster", "Model", "assert_linearizable"]
