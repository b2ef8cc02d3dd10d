"""A former command, which now only prints the `kvraft chaos run` command that replaced it."""

import sys

SUCCESSOR = "kvraft chaos run --workload fenced-counter --faults pause-client,isolate-leader"

if __name__ == "__main__":
    sys.exit(f"kvraft_chaos.fenced_counter is a workload now: {SUCCESSOR}")
