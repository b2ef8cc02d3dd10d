# Generated from _async/unfinished_runs.py by scripts/generate_sync_client.py: do not edit.
"""Finds the runs that are in progress, have failed or have crashed."""

from collections.abc import Iterator

from kvraft.v1 import backlog_pb2
from kvraft_client._sync.client import Client
from kvraft_client._sync.once import state_of
from kvraft_client._records.run_records import Job, names_of, record_from
from kvraft_client._results.keys import Entry
from kvraft_client._results.locks import JobState
from kvraft_client._wire.requests import as_prefix, as_range
from kvraft_client._wire.responses import entry_from
from kvraft_client._wire.rpc import LIST_RUNS
lazy from kvraft_client.access import prefix_end

_STATES: dict[int, JobState] = {
    backlog_pb2.RUN_STATE_RUNNING: "running",
    backlog_pb2.RUN_STATE_FAILED: "failed",
    backlog_pb2.RUN_STATE_CRASHED: "crashed",
}


def unfinished_runs(kv: Client, prefix: bytes) -> Iterator[Job]:
    """Yield the unfinished runs whose records have a prefix, in the order of their keys."""
    wanted = as_range(as_prefix(prefix), prefix_end(prefix))
    request = backlog_pb2.ListRunsRequest(ranges=[wanted], include_running=True)
    call = kv._caller.call
    while (page := (call(LIST_RUNS, request)).result).includes_running:
        for each in page.runs:
            entry = entry_from(each.entry, page.header.cluster_id)
            yield Job(*names_of(entry.key), _STATES[each.state], record_from(entry), entry)
        if not page.HasField("next"):
            return
        request.after = page.next
    # A node before 2.1 does not list the runs in progress, so read all remaining records.
    for entry in kv.list(prefix, after=request.after or None):
        if (job := unfinished_run(kv, entry)) is not None:
            yield job


def unfinished_run(kv: Client, entry: Entry) -> Job | None:
    """Return the run that a record describes, or None if the run is done or may be repeated."""
    state = state_of(kv, entry)
    if state is None or state == "done":
        return None
    return Job(*names_of(entry.key), state, record_from(entry), entry)
