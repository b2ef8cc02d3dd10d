"""The worker of the paused-worker drill. It runs as a separate process so that it can be suspended.

Usage: `python -m kvraft_chaos.drills.worker ENDPOINTS`. The worker reads JSON commands from
standard input, to acquire a lock or to write with or without the lock's fencing token. It prints
one line of JSON for each command.
"""

import json
import sys
from typing import Any

from kvraft_client import NOT_GIVEN, Client, Fence, KvraftError, NotGiven


def main() -> None:
    """Execute commands until the input ends."""
    with Client(sys.argv[1], token="") as kv:
        fence: Fence | NotGiven = NOT_GIVEN
        for line in sys.stdin:
            command = json.loads(line)
            answer: dict[str, Any]
            if "lock" in command:
                # No `with` block is used, because this worker must keep writing after it loses the
                # lock.
                lock = kv.lock(command["lock"], ttl=command["ttl"]).acquire()
                fence = lock.fence
                answer = {"token": fence.token}
            else:
                answer = _write(kv, command, fence if command["fenced"] else NOT_GIVEN)
            sys.stdout.write(json.dumps(answer) + "\n")
            sys.stdout.flush()


def _write(kv: Client, command: dict[str, Any], fence: Fence | NotGiven) -> dict[str, Any]:
    try:
        kv.put(command["key"], command["value"], fence=fence)
    except KvraftError as error:
        return {"error": type(error).__name__, "message": str(error)}
    return {"error": None, "message": ""}


if __name__ == "__main__":
    main()
