"""Runs one cluster on two Pythons: `python -m tests.support.processes.two_pythons PYTHON`."""

import sys

from tests.harness.cluster import Cluster


def main(other):
    with Cluster() as cluster, cluster.client() as kv:
        for node in cluster.of("n2 n3"):
            node.command = other, *node.command[1:]
        cluster.start()
        for name in ("n1", "n2", "n3", "n1"):
            kv.transfer_leadership(name)
            for number in range(30):
                with kv.lock("lock", ttl=10) as lock:
                    kv.put(f"key/{number}", name, fence=lock)
                kv.update("count", "value += 1")
        hashes = kv.state_hash()
        if hashes.missing or not hashes.is_equal:
            sys.exit(f"the nodes' states differ: {hashes}")


if __name__ == "__main__":
    main(sys.argv[1])
