"""Converts a gRPC error to a `Failure`."""

import re
from collections.abc import Iterable
from typing import Any, cast

import grpc
from google.protobuf.message import DecodeError

from kvraft.v1 import error_pb2
from kvraft_client._policy.failures import OLDER_NODE, Failure, Outcome

_DETAILS_KEY = "grpc-status-details-bin"
_ERROR_INFO_TYPE = "google.rpc.ErrorInfo"
_DOMAIN = "kvraft"
_PREAMBLE = r"^failed to connect to all addresses; last error: [A-Z_]+: \S+: "
"""The boilerplate that gRPC puts before a connection error. It is removed because the client's
message already names the endpoint.
"""
_TOO_MANY_CALLS = "Concurrent RPC limit exceeded!"
"""The error message with which a node's gRPC library rejects a call when too many calls are in
progress. The rejected call was not processed.
"""


def failure_from(error: grpc.RpcError, endpoint: str, *, sent: bool) -> Failure:
    """Convert a gRPC error to a Failure. The reason and the outcome are taken only from error
    details that a kvraft node attached, which have the domain "kvraft".
    """
    code = error.code().name
    message = re.sub(_PREAMBLE, "", error.details() or code)
    info = _error_info(error)
    if info is None:
        if message == _TOO_MANY_CALLS:
            refused = Outcome.NOT_APPLIED
            return Failure(code, message, endpoint, sent, reason="OVERLOAD", outcome=refused)
        if code == "UNIMPLEMENTED":
            text = "the node runs an older kvraft version that does not support this request"
            refused = Outcome.NOT_APPLIED
            return Failure(code, text, endpoint, sent, reason=OLDER_NODE, outcome=refused)
        return Failure(code, message, endpoint, sent)
    try:
        outcome = Outcome(info.metadata["outcome"]) if "outcome" in info.metadata else None
    except ValueError:
        outcome = None
    data = info.metadata
    retry_after = data.get("retry_after_ms", "")
    oldest = data.get("oldest_revision", "")
    return Failure(
        code,
        message,
        endpoint,
        sent,
        reason=info.reason,
        outcome=outcome,
        leader=data.get("leader") or None,
        retry_after_ms=int(retry_after) if retry_after.isdecimal() else None,
        limit=data.get("limit"),
        actual=data.get("actual"),
        oldest_revision=int(oldest) if oldest.isdecimal() else None,
        replayed=data.get("replayed") == "true",
    )


def _error_info(error: grpc.RpcError) -> error_pb2.ErrorInfo | None:
    trailer: Iterable[tuple[str, str | bytes]] = cast("Any", error.trailing_metadata()) or ()
    for key, value in trailer:
        if key != _DETAILS_KEY or not isinstance(value, bytes):
            continue
        try:
            status = error_pb2.ErrorStatus.FromString(value)
            for detail in status.details:
                if detail.type_url.rpartition("/")[2] == _ERROR_INFO_TYPE:
                    info = error_pb2.ErrorInfo.FromString(detail.value)
                    if info.domain == _DOMAIN and info.reason:
                        return info
        except DecodeError:
            continue
    return None
