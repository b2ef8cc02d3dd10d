"""Helpers for in-process tests of the etcd API's streams, leases and locks."""

from collections.abc import Awaitable
from math import inf

import grpc.aio
import pytest

from kvraft.api.execution.gateway import future_of
from kvraft.core.format.commands import Command
from kvraft.core.format.results import Refused
from kvraft.replica.outcomes import Answer


async def apply(etcd, command: Command) -> Answer:
    """Apply a command at the node, without going through an API."""
    answer = await future_of(lambda done: etcd.node.submit(command, inf, done))
    assert isinstance(answer, Answer), answer
    assert not isinstance(answer.result, Refused), answer
    return answer


async def failure(call: Awaitable) -> tuple[str, str]:
    """Return the status code's name and the text with which a call fails."""
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    return raised.value.code().name, raised.value.details()
