"""Generates the gRPC reference from the proto files and their comments."""

import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    FileDescriptorSet,
    ServiceDescriptorProto,
)

from scripts.reference.markdown import code, line, prose, table
from scripts.reference.source import ROOT

PACKAGE = ".kvraft.v1."


class Element:
    """A part of a proto file, together with its position, which locates its comment."""

    def __init__(self, proto: Any, comments: dict[tuple[int, ...], str], *path: int) -> None:
        self.proto, self._comments, self._path = proto, comments, path
        self.comment = comments.get(path, "")

    def children(self, field: str) -> list[Element]:
        """Return the elements in a repeated field of the descriptor."""
        number = self.proto.DESCRIPTOR.fields_by_name[field].number
        return [
            Element(child, self._comments, *self._path, number, index)
            for index, child in enumerate(getattr(self.proto, field))
        ]


@cache
def _files() -> list[Element]:
    protos = ROOT / "protos"
    sources = sorted(str(path.relative_to(protos)) for path in protos.glob("kvraft/v1/*.proto"))
    with TemporaryDirectory() as folder:
        out = Path(folder, "descriptors")
        options = [f"-I{protos}", "--include_source_info", f"--descriptor_set_out={out}"]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *sources], check=True)
        files = FileDescriptorSet.FromString(out.read_bytes()).file
    return [Element(file, _comments(file)) for file in files]


def _comments(file: FileDescriptorProto) -> dict[tuple[int, ...], str]:
    return {
        tuple(each.path): textwrap.dedent(each.leading_comments + each.trailing_comments).strip()
        for each in file.source_code_info.location
    }


def error_info() -> dict[str, str]:
    """Return the comment of each field of the `ErrorInfo` message."""
    messages = (each for file in _files() for each in file.children("message_type"))
    message = next(each for each in messages if each.proto.name == "ErrorInfo")
    return {field.proto.name: field.comment for field in message.children("field")}


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield "# gRPC API"
    yield (
        "The API is the package `kvraft.v1`, defined in [protos/](../../protos/kvraft/v1). See "
        "also the [error reasons](errors.md) and the guide for "
        "[other languages](../other-languages.md)."
    )
    yield "## Services"
    for file in _files():
        for service in file.children("service"):
            yield from _section(service, f"{service.proto.name} service")
    yield "## Messages and enums"
    for file in _files():
        for each in file.children("message_type") + file.children("enum_type"):
            yield from _section(each, each.proto.name)


def _section(element: Element, name: str) -> Iterator[str]:
    yield f"### {name}"
    yield prose(element.comment)
    match element.proto:
        case ServiceDescriptorProto():
            rows = map(_method_row, element.children("method"))
            yield table(["Method", "Request", "Response", "Description"], rows)
        case EnumDescriptorProto():
            values = element.children("value")
            rows = ([code(e.proto.name), str(e.proto.number), line(e.comment)] for e in values)
            yield table(["Value", "Number", "Description"], rows)
        case DescriptorProto():
            rows = (_field_row(element.proto, each) for each in element.children("field"))
            yield table(["Field", "Type", "Description"], rows)
            nested = [e for e in element.children("nested_type") if not e.proto.options.map_entry]
            for each in nested + element.children("enum_type"):
                yield from _section(each, f"{name}.{each.proto.name}")


def _method_row(method: Element) -> list[str]:
    proto = method.proto
    return [
        code(proto.name),
        "stream " * proto.client_streaming + _link(proto.input_type),
        "stream " * proto.server_streaming + _link(proto.output_type),
        line(method.comment),
    ]


def _field_row(message: DescriptorProto, field: Element) -> list[str]:
    proto = field.proto
    maps = {each.name: each for each in message.nested_type if each.options.map_entry}
    kind = _type(proto)
    if entry := maps.get(proto.type_name.rpartition(".")[2]):
        kind = "map from {} to {}".format(*map(_type, entry.field))
    elif proto.label == proto.LABEL_REPEATED:
        kind = f"repeated {kind}"
    elif proto.proto3_optional:
        kind = f"optional {kind}"
    elif proto.HasField("oneof_index"):
        kind += f", in oneof `{message.oneof_decl[proto.oneof_index].name}`"
    # A list does not fit into a table cell; errors.md shows the list of error reasons.
    first, *rest = field.comment.split("\n\n- ")
    return [code(proto.name), kind, line(first) + " See [Errors](errors.md)." * bool(rest)]


def _type(field: FieldDescriptorProto) -> str:
    if field.type_name:
        return _link(field.type_name)
    return FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()


def _link(type_name: str) -> str:
    if not type_name.startswith(PACKAGE):
        return code(type_name.lstrip("."))
    name = type_name.removeprefix(PACKAGE)
    return f"[{name}](#{re.sub(r'[.]', '', name).lower()})"
