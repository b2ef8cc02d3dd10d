"""The counting process: `python -m benchmarks.work PORTS OPERATION...`.

For each operation, the process prints a line of JSON with each node's bytecodes by function.
"""

import json
import resource
import sys
import tempfile
from multiprocessing import get_context

from benchmarks.work import clock

CPU_LIMIT_S = 120
"""A node that polls without sleeping would stop the virtual clock, and run forever."""


def main(ports: str, *names: str) -> None:
    resource.setrlimit(resource.RLIMIT_CPU, (CPU_LIMIT_S, CPU_LIMIT_S))
    clock.install()
    from benchmarks.work.lockstep import count  # noqa: PLC0415 - the server must get the new clock

    def report(name: str, directory: str) -> None:
        print(json.dumps(count(name, json.loads(ports), directory)))

    for name in names:
        # Each operation gets new nodes, and a node stops only together with its process.
        with tempfile.TemporaryDirectory(prefix="kvraft-work-") as directory:
            process = get_context("fork").Process(target=report, args=(name, directory))
            process.start()
            process.join()
        if process.exitcode:
            sys.exit(f"counting {name} ended with status {process.exitcode}")


if __name__ == "__main__":
    main(*sys.argv[1:])
