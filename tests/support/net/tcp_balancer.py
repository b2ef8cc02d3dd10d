"""HAProxy as a TCP load balancer, with the manual's configuration."""

import csv
import re
import socket
import subprocess
from contextlib import contextmanager

from kvraft_chaos.machine import free_ports
from tests.harness import tools
from tests.harness.waiting import until
from tests.support.net.nginx import is_open
from tests.support.net.proxy_settings import HAPROXY, replaced, with_nodes


def _states(port):
    """Return the state of the backend and of each server.

    A new server has a state such as `UP 1/3`, in which fewer failed checks take it down.
    """
    with socket.create_connection(("127.0.0.1", port)) as stats, stats.makefile() as lines:
        stats.sendall(b"show stat\n")
        return [row["status"] for row in csv.DictReader(lines)]


@contextmanager
def tcp_balancer(cluster, folder):
    """Run the balancer before three nodes that have a metrics port, and yield its address."""
    port, stats = free_ports(2)
    text = re.sub(
        r"(10\.0\.0\.(\d):4379 check port) 4382",
        lambda found: f"{found[1]} {cluster[int(found[2]) - 1].metrics.rpartition(':')[2]}",
        replaced(HAPROXY, "bind :4379", f"bind 127.0.0.1:{port}"),
    )
    text = with_nodes(text, cluster.endpoints.split(","))
    (file := folder / "haproxy.cfg").write_text(f"global\nstats socket 127.0.0.1:{stats}\n{text}")
    with subprocess.Popen([tools.require("haproxy"), "-f", file]) as process:
        try:
            until(lambda: is_open(stats) or process.poll() is not None)
            assert process.poll() is None, "HAProxy has refused its configuration"
            until(lambda: _states(stats).count("UP") > len(cluster), what="all nodes are healthy")
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()
