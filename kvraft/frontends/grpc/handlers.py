"""Adapts API methods to grpcio: builds the request context, and turns CallError into a status."""

from typing import Any, Never, TypeAlias

import grpc
import grpc.aio

from kvraft.api.errors import STATUS, CallError
from kvraft.api.services import Method, Services
from kvraft.frontends.metadata import CLUSTER_KEY, context_of, trailer_of

Rpc = grpc.aio.ServicerContext[Any, Any]
Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any]"


def handler_of(services: Services, method: Method) -> Handler:

    async def serve(request: Any, rpc: Rpc) -> Any:
        try:
            metadata = rpc.invocation_metadata() or ()
            context = context_of(services, rpc.peer(), metadata, rpc.time_remaining())
            if not method.streams_responses:
                return await method.handler(request, context)
            if context.cluster is not None:
                await rpc.send_initial_metadata(((CLUSTER_KEY, context.cluster),))
            return await method.handler(request, context, rpc.write)
        except CallError as error:
            # grpcio keeps the exception that aborts a call. Drop its references to the request, or
            # hundreds of 4 MiB requests could stay in memory until the next garbage collection.
            del request
            await abort(services, rpc, error.with_traceback(None))

    make: Any = grpc.unary_unary_rpc_method_handler
    if method.streams_requests:
        make = grpc.stream_stream_rpc_method_handler
    elif method.streams_responses:
        make = grpc.unary_stream_rpc_method_handler
    handler: Handler = make(serve, method.decode, method.encode)
    return handler


async def abort(services: Services, rpc: Rpc, error: CallError) -> Never:
    """Abort a call with the status code and the details of an error."""
    code = grpc.StatusCode[STATUS[error.reason].name]
    await rpc.abort(code, error.message, trailer_of(services, error))
