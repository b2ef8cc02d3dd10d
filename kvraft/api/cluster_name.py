"""Calls that say which cluster they are meant for: a node of another one refuses them.

The name travels with every call, as each may meet another connection than the one before. A node
that knows no names ignores it, so a stream is answered at once with the name that was found right.
"""

from collections.abc import Callable
from typing import Any, Final

import grpc
import grpc.aio

from kvraft.api.errors import CallError, abort
from kvraft.core.commands import Outcome, Reason
from kvraft.replica.port import Node

KEY: Final = "kvraft-cluster"
"""The metadata with the name, in both directions."""


def require_name(node: Node, wanted: str) -> None:
    """Raise a CallError if this node's cluster has another name, or none."""
    name = node.cluster_name
    if name != wanted:
        whose = f"of the cluster {name}" if name else "of a cluster without a name (see --cluster)"
        text = f"{node.name} is a node {whose}, but the call is meant for the cluster {wanted}"
        raise CallError(Reason.OTHER_CLUSTER, Outcome.NOT_APPLIED, text)


class NameCheck:
    """Puts the check before the handlers of a node."""

    def __init__(self, node: Node, refused: Callable[[CallError], None]) -> None:
        """`refused` counts the calls that did not reach their handler."""
        self._node = node
        self._refused = refused

    def before(self, handler: Any) -> Any:
        """Return a handler of any kind, with the check before it."""
        kinds = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")
        (kind,) = (kind for kind in kinds if getattr(handler, kind) is not None)
        return handler._replace(
            **{kind: self._checked(getattr(handler, kind), handler.response_streaming)}
        )

    def _checked(self, handle: Any, is_stream: bool) -> Any:  # noqa: FBT001 - of the handler
        async def check(request: Any, context: grpc.aio.ServicerContext[Any, Any]) -> Any:
            for key, value in context.invocation_metadata() or ():
                if key == KEY:
                    await self._demand(str(value), context)
                    if is_stream:
                        await context.send_initial_metadata(((KEY, value),))
            return await handle(request, context)

        return check

    async def _demand(self, wanted: str, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        try:
            require_name(self._node, wanted)
        except CallError as error:
            self._refused(error)
            await abort(context, error, self._node.endpoints())
