"""Stores the records of runs in every state."""

from kvraft_client import operations
from kvraft_client._records.run_records import RunRecord, marker_of

UNFINISHED = [(b"b/1", "failed"), (b"c", "crashed"), (b"e", "running"), (b"f", "failed")]
"""The keys and states of the unfinished runs of the job `charge`."""


def store_runs(kv, token):
    """Store seven runs of `charge`, whose lock is held with `token`, and a failed run of `mail`."""
    records = {
        (b"charge", b"a"): RunRecord("done", 1, answer="paid"),
        (b"charge", b"b/1"): RunRecord("failed", 1, error="declined"),
        (b"charge", b"c"): RunRecord("running", token + 1),
        (b"charge", b"d"): RunRecord("again", 1),
        (b"charge", b"e"): RunRecord("running", token),
        (b"charge", b"f"): RunRecord("failed", 1),
        (b"charge", b"g"): RunRecord("done", 1),
        (b"mail", b"a"): RunRecord("failed", 1),
    }
    kv.txn(then=[operations.put(marker_of(*names), each.text) for names, each in records.items()])
