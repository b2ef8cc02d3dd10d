"""`python operator_commands.py FOLDER ACTION NODE [PEER]`: what an operator's own commands do.

FOLDER has a NODE.json with the command that starts the node, and the URL of a Toxiproxy that has
all links between nodes.
"""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from kvraft_chaos.proxy.toxiproxy_client import Proxies

SIGNALS = {"kill": signal.SIGKILL, "pause": signal.SIGSTOP, "resume": signal.SIGCONT}


def start(folder: Path, node: str) -> None:
    command = json.loads((folder / f"{node}.json").read_text())["command"]
    with (folder / f"{node}.log").open("ab") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
    (folder / f"{node}.pid").write_text(str(process.pid))


def main(folder: Path, action: str, node: str, peer: str = "") -> None:
    if action in SIGNALS:
        os.kill(int((folder / f"{node}.pid").read_text()), SIGNALS[action])
    elif action == "start":
        start(folder, node)
    else:
        proxies = Proxies(json.loads((folder / f"{node}.json").read_text())["toxiproxy"])
        change = {"cut": proxies.cut_silent, "join": proxies.heal}[action]
        change(f"{peer}-to-{node}")


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
