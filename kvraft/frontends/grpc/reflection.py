"""The gRPC reflection service, with which tools such as grpcurl discover the API.

The servicer of grpcio-reflection is not used, because it would load grpcio into every node.
"""

from collections.abc import AsyncIterator, Iterable
from typing import Any, Final

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import Default, DescriptorPool
from grpc_reflection.v1alpha import reflection_pb2

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import StatusCode
from kvraft.api.common.requests import decoded
from kvraft.api.execution.calls import Send
from kvraft.v1 import error_pb2

REFLECTION: Final = reflection_pb2.DESCRIPTOR.services_by_name["ServerReflection"]
ERROR_INFO: Final = "google.rpc.ErrorInfo"


class ReflectionService:
    """Describes the types in the default descriptor pool, and the type of error details."""

    def __init__(self, services: Iterable[str]) -> None:
        self._services = sorted((*services, REFLECTION.full_name))
        self._pool: Any = Default()
        self._error_info = _error_info_file()

    async def serve(
        self, requests: AsyncIterator[Any], _context: RequestContext, send: Send[Any]
    ) -> None:
        async for request in requests:
            response = reflection_pb2.ServerReflectionResponse(original_request=decoded(request))
            try:
                self._answer(request, response)
            except KeyError:
                _fail(response, StatusCode.NOT_FOUND, "not found")
            del request  # an idle stream must not keep its last message
            await send(response)
            del response

    def _answer(self, request: Any, response: Any) -> None:
        """Fill in the response. Raises KeyError if the request names something unknown."""
        pool = self._pool
        match request.WhichOneof("message_request"):
            case "list_services":
                for name in self._services:
                    response.list_services_response.service.add(name=name)
            case "file_by_filename":
                _describe(response, pool.FindFileByName(request.file_by_filename))
            case "file_containing_symbol" if request.file_containing_symbol == ERROR_INFO:
                _describe(response, self._error_info)
            case "file_containing_symbol":
                _describe(response, pool.FindFileContainingSymbol(request.file_containing_symbol))
            case "file_containing_extension":
                asked = request.file_containing_extension
                extended = pool.FindMessageTypeByName(asked.containing_type)
                extension = pool.FindExtensionByNumber(extended, asked.extension_number)
                _describe(response, pool.FindFileContainingSymbol(extension.full_name))
            case "all_extension_numbers_of_type":
                extended = pool.FindMessageTypeByName(request.all_extension_numbers_of_type)
                found = response.all_extension_numbers_response
                found.base_type_name = extended.full_name
                numbers = (each.number for each in pool.FindAllExtensions(extended))
                found.extension_number.extend(sorted(numbers))
            case _:
                _fail(response, StatusCode.INVALID_ARGUMENT, "invalid argument")


def _fail(response: Any, code: StatusCode, message: str) -> None:
    response.error_response.error_code, response.error_response.error_message = code, message


def _describe(response: Any, file: FileDescriptor) -> None:
    """Add a file to the response, followed by all files that it imports."""
    files = [file]
    for each in files:
        files.extend([imported for imported in each.dependencies if imported not in files])
    encoded = (each.serialized_pb for each in files)
    response.file_descriptor_response.file_descriptor_proto.extend(encoded)


def _error_info_file() -> FileDescriptor:
    """Define ErrorInfo in a pool of its own.

    In the default pool, the type would clash with the definition in googleapis-common-protos.
    """
    file = FileDescriptorProto(name="google/rpc/error_details.proto", package="google.rpc")
    file.syntax = "proto3"
    info = file.message_type.add()
    error_pb2.ErrorInfo.DESCRIPTOR.CopyToProto(info)
    info.field[2].type_name = f".{ERROR_INFO}.MetadataEntry"
    pool = DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    found: FileDescriptor = pool.FindFileContainingSymbol(ERROR_INFO)
    return found
