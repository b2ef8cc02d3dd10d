"""The first lines of a node's log."""

import os
import sys
from subprocess import PIPE

from forked_node import ForkedNode

from kvraft.config import PORT_STEP
from kvraft_chaos.machine import free_base_port


def test_a_node_logs_its_data_directory_and_unknown_variables(tmp_path):
    port = free_base_port(3, PORT_STEP)
    environment = {
        **os.environ,
        "KVRAFT_NAME": "n1",
        "KVRAFT_DATADIR": "elsewhere",
        "KVRAFT_DATA_DIR": f'"{tmp_path}/data"',
        "KVRAFT_LISTEN": f"127.0.0.1:{port}",
        "KVRAFT_REJOIN": "false",  # a node without this setting warns first
        "KVRAFT_PEERS": ", ".join(f"n{at}=127.0.0.1:{port + at}" for at in (1, 2, 3)),
    }
    words = [sys.executable, "-m", "kvraft", "serve"]
    with ForkedNode(words, env=environment, stderr=PIPE, text=True) as node:
        try:
            first = node.stderr.readline()
            # After a slow start, a warning about the absent peers precedes the first INFO line.
            second = next(line for line in node.stderr if " WARNING " not in line)
        finally:
            node.terminate()
            node.communicate(timeout=60.0)
    assert first == (
        "kvraft serve: ignoring unknown setting KVRAFT_DATADIR (did you mean KVRAFT_DATA_DIR?)\n"
    )
    assert second.endswith(f" n1 INFO data directory: {tmp_path}/data\n")
    assert (tmp_path / "data" / "identity").exists()
