"""Without `insecure`, no setting of a listener lets another machine read, write or join."""

import pytest

from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.namespaces import in_own_network
from tests.support.net.listener_table import HOST, PORTS, Cell, cells, write_certificates
from tests.support.net.outsider import KEY, OUTSIDER, VALUE, outsider
from tests.support.processes.closable import wait_until_closable
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]


def start(node, cell, folder, *options):
    """Return whether the node serves, or False if it has refused to start."""
    node.log_file.write_text("")
    own = ["--single", "--rejoin", f"--data-dir={node.data}", f"--metrics-listen={node.metrics}"]
    node.run(*own, *cell.options(folder), *options)
    until(lambda: not node.is_running or "serving clients" in node.log)
    if node.is_running:
        return True
    assert (node.exit_status(), "unprotected on the network" in node.log) == (1, True)
    return False


def store(cluster, key, mode):
    """Return a stopped node whose store has this access mode, and awaits a member at `OUTSIDER`."""
    node = cluster.add(key, "n1")
    node.endpoint = f"127.0.0.1:{PORTS['listen']}"
    assert start(node, Cell("listen", "127.0.0.1", "off", requires_access=False), cluster.folder)
    until(lambda: kvraft("--endpoints", node.endpoint, "bootstrap").exit_code == 0)
    wait_until_closable(node.endpoint)
    with node.client() as kv:
        kv.put(KEY, VALUE)
        kv.access.add_user("root", roles="admin")
        token = kv.access.create_token("root").secret
    with node.client(token=token) as kv:
        kv.access.set_mode(mode)
        kv.add_members({"n2": f"{OUTSIDER}:{PORTS['peer-listen']}"})
    node.stop()
    return node


@pytest.mark.parametrize("listener", PORTS)
@in_own_network()
def test_a_node_refuses_to_start_or_keeps_other_machines_out(tmp_path, listener):
    write_certificates(tmp_path)
    joins = listener == "peer-listen"
    with Cluster(tmp_path, 0, metrics=True) as cluster, outsider(tmp_path) as attempt:

        def outcome(node, cell, *options):
            if not start(node, cell, tmp_path, *options):
                return "refused"
            until(node.is_ready)
            found = attempt(joins=joins)
            node.kill()
            return found

        # The attempts succeed with `insecure`, so their failure below is the node's doing.
        for tls in ("off", "optional"):
            cell = Cell(listener, HOST, tls, requires_access=False)
            found = outcome(store(cluster, f"control-{tls}", "off"), cell, "--insecure")
            assert found == ({"join"} if joins else {"read", "write"}), cell

        for mode in ("off", "dry-run", "on"):
            node = store(cluster, mode, mode)
            for cell in cells(listener, ["127.0.0.1", HOST, "[::]"]):
                expected = set() if cell.is_protected else "refused"
                assert outcome(node, cell) == expected, (mode, cell)


@in_own_network()
def test_a_reload_does_not_open_the_peer_port_to_clients(tmp_path):
    write_certificates(tmp_path)
    with Cluster(tmp_path, 0, metrics=True) as cluster:
        node, cell = (
            cluster.add("n1", "n1"),
            Cell("peer-listen", "0.0.0.0", "required", requires_access=False),
        )
        assert start(node, cell, tmp_path)
        with (tmp_path / "peers.ca").open("ab") as bundle:
            bundle.write((tmp_path / "clients.ca").read_bytes())

        until(lambda: "of their own; the previously loaded files stay in use" in node.log)
