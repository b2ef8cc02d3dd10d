"""The list of runs depends on what a record's JSON means, and not on how it is written."""

import json

import pytest

from kvraft.api.services import Services
from kvraft.core.format.commands import Put
from kvraft.v1 import backlog_pb2, kv_pb2

RELEASED = {
    b"a": b'{"state": "running", "token": 7}',
    b"b": b'{"state": "running", "token": 8, "lock": "kvraft/runs/ab", "run": 2, "by": "h:1"}',
    b"c": b'{"state": "failed", "token": 9, "error": "\\"state\\": \\"done\\" \xc3\xa9"}',
    b"d": b'{"state": "done", "token": 9, "answer": {"state": "failed"}}',
    b"e": b'{"state": "again", "token": 9}',
}
"""Records as the released clients write them."""
STYLES = {
    "released": lambda text: text,
    "compact": lambda text: json.dumps(json.loads(text), separators=(",", ":")).encode(),
    "indented": lambda text: b"\n" + json.dumps(json.loads(text), indent=2).encode(),
    "reversed": lambda text: json.dumps(dict(reversed(json.loads(text).items()))).encode(),
}


@pytest.mark.asyncio
@pytest.mark.parametrize("style", STYLES)
async def test_spacing_and_key_order_do_not_change_the_list(node, style):
    for key, text in RELEASED.items():
        node.apply(Put(b"kvraft/once/job/" + key, STYLES[style](text)))
    services = Services(node)
    request = backlog_pb2.ListRunsRequest(ranges=[kv_pb2.KeyRange(start=b"kvraft/")])

    listed = await services.methods["/kvraft.v1.BacklogService/ListRuns"].handler(
        request, services.gateway.context("test", None, None)
    )
    services.stop()

    assert [(it.entry.key[-1:], it.state, it.fence.lock, it.fence.token) for it in listed.runs] == [
        (b"a", backlog_pb2.RUN_STATE_CRASHED, b"job", 7),
        (b"b", backlog_pb2.RUN_STATE_CRASHED, b"kvraft/runs/ab", 8),
        (b"c", backlog_pb2.RUN_STATE_FAILED, b"", 0),
    ]
