"""The first lines of a node's log."""

import pytest

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def test_a_node_logs_its_data_directory_and_unknown_variables(machines, tmp_path):
    node = machines["n1"]
    node.environment = {
        "KVRAFT_NAME": "n1",
        "KVRAFT_DATADIR": "elsewhere",
        "KVRAFT_DATA_DIR": f'"{tmp_path}/data"',
        "KVRAFT_LISTEN": node.endpoint,
        "KVRAFT_REJOIN": "false",
        "KVRAFT_PEERS": ", ".join(f"{each.name}={each.peer}" for each in machines),
    }
    node.run()
    node.logged("serving clients")
    first, *rest = node.log.splitlines(keepends=True)
    # After a slow start, a warning about the absent peers precedes the first INFO line.
    second = next(line for line in rest if " WARNING " not in line)
    assert first == (
        "kvraft serve: ignoring unknown setting KVRAFT_DATADIR (did you mean KVRAFT_DATA_DIR?)\n"
    )
    assert second.endswith(f" n1 INFO data directory: {tmp_path}/data\n")
    assert (tmp_path / "data" / "identity").exists()
