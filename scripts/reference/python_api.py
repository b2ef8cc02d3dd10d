"""Generates the Python API reference from signatures and Google-style docstrings."""

import re
import textwrap
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Any

import griffe

from scripts.reference.markdown import code, fenced, line, prose, table
from scripts.reference.python_types import Types, default_text, is_backend_class
from scripts.reference.source import definition

WIDTH = 88
PACKAGE = "kvraft_client"
PAGES = {
    "python.md": ("Python client API", [PACKAGE]),
    "python-builders.md": (
        "Python API: conditions, actions, operations and grants",
        [
            "kvraft_client.conditions",
            "kvraft_client.actions",
            "kvraft_client.operations",
            "kvraft_client.access",
        ],
    ),
    "python-integrations.md": (
        "Python API: integrations",
        [
            "kvraft_client.idempotency",
            "kvraft_client.idempotency.asgi",
            "kvraft_client.idempotency.wsgi",
            "kvraft_client.settings",
            "kvraft_client.shared",
            "kvraft_client.apscheduler",
            "kvraft_client.celery",
        ],
    ),
    "python-recipes.md": (
        "Python API: recipes",
        ["kvraft_client.recipes", "kvraft_client.recipes.toolkit"],
    ),
    "python-chaos.md": ("Python API: testing tools", ["kvraft_client.testing"]),
}
"""The title and the modules of each page."""


def page(title: str, modules: Sequence[str]) -> Iterator[str]:
    """Yield the blocks of a page that documents the given modules."""
    yield f"# {title}"
    types = Types(_links())
    shown: set[str] = set()
    level = 2 if len(modules) == 1 else 3
    for path in modules:
        module = definition(path)
        if level == 3:
            yield f"## {path}"
        yield from _docstring(module)
        if path == PACKAGE:
            yield from _public_modules()
        exported = _exported(module)
        shown |= {each.canonical_path for each in exported.values()}
        for name, member in exported.items():
            twin = exported.get(name.removeprefix("Async")) if name.startswith("Async") else None
            yield from _section(name, member, level, types, twin)
    yield from _supporting_types(types, shown)


@cache
def _links() -> dict[str, str]:
    """Return the link to the section of each exported definition, by canonical path."""
    links: dict[str, str] = {}
    for file, (_, modules) in PAGES.items():
        for path in modules:
            for name, member in _exported(definition(path)).items():
                links.setdefault(member.canonical_path, f"[{code(name)}]({file}#{name.lower()})")
    return links


def _supporting_types(types: Types, shown: set[str]) -> Iterator[str]:
    """Yield the section that defines or links each type that a page uses but has not `shown`."""
    sections: dict[str, list[str]] = {}
    while paths := types.used.keys() - shown - _links().keys() - sections.keys():
        for path in paths:  # a new section can use further types
            member = types.used[path]
            sections[path] = list(_section(member.name, member, 3, types))
    yield "## Supporting types"
    if links := sorted(_links()[path] for path in types.used.keys() & _links().keys() - shown):
        yield f"Other pages define {', '.join(links)}."
    yield "The signatures on this page also use these types, which have no public import path."
    for blocks in sorted(set(map(tuple, sections.values()))):
        yield from blocks


def _public_modules() -> Iterator[str]:
    """Yield the section that lists the modules of all pages."""
    yield "## Public modules"
    rows = []
    for name, (_, modules) in PAGES.items():
        for path in modules:
            anchor = f"#{path.replace('.', '')}" if len(modules) > 1 else ""
            docstring = definition(path).docstring
            summary = re.split(r"(?<=\.)\s", docstring.value if docstring else "")[0]
            rows.append([f"[{code(path)}]({name}{anchor})", line(summary)])
    yield table(["Module", "Purpose"], rows)
    yield (
        f"Import the clients, their results and their exceptions from {code(PACKAGE)}. The "
        f"exceptions are also in {code(PACKAGE + '.errors')}. All other modules are internal."
    )


def _exported(module: Any) -> dict[str, Any]:
    """Return the public members: clients first, then other names, then exceptions."""
    names = module.exports or [
        name
        for name, each in module.members.items()
        if not each.is_alias and not each.is_attribute and not name.startswith("_")
    ]

    def order(name: str) -> tuple[bool, bool, str, bool]:
        base = name.removeprefix("Async")
        return base != "Client", _is_exception(module[name]), base.lower(), base != name

    return {name: module[name] for name in sorted(map(str, names), key=order)}


def _is_exception(member: Any) -> bool:
    bases = (
        (base for each in (member, *member.mro()) for base in each.bases) if member.is_class else ()
    )
    return any(str(base).endswith(("Error", "Exception", "Warning")) for base in bases)


def _section(name: str, member: Any, level: int, types: Types, twin: Any = None) -> Iterator[str]:
    """Yield the blocks for one name. `twin` is the synchronous version of an asyncio class."""
    yield f"{'#' * level} {name}"
    if member.is_function:
        yield fenced("python", _signature(name.rpartition(".")[2], member, types))
    elif (member.is_attribute or member.is_type_alias) and member.value is not None:
        yield fenced("python", f"{name} = {types.text(member.value)}")
    if twin is not None:
        yield (
            f"The asyncio version of [{twin.name}](#{twin.name.lower()}). It has the same "
            "arguments and methods. Use it with `await`, `async with` and `async for`."
        )
    elif member.is_class:
        yield from _class_header(name, member, types)
    else:
        yield from _docstring(member)
    if member.is_class:
        own = _members(member, _members(twin, {}) if twin else {})
        rows = (
            [code(key), code(types.text(each.annotation or "")), line(each.docstring.value)]
            for key, each in own.items()
            if each.is_attribute and each.docstring
        )
        yield table(["Attribute", "Type", "Description"], rows)
        for key, each in own.items():
            if each.is_function:
                yield from _section(f"{name}.{key}", each, level + 1, types)


def _class_header(name: str, member: Any, types: Types) -> Iterator[str]:
    constructor = member.all_members.get("__init__")
    if _is_exception(member):
        yield f"Subclass of {' and '.join(code(base) for base in member.bases)}."
        yield from _docstring(member)
        return
    texts = [each for each in (member, constructor) if each is not None and each.docstring]
    # Users construct only the classes that document their arguments.
    if constructor is not None and any("Args:" in each.docstring.value for each in texts):
        yield fenced("python", _signature(name, constructor, types))
    for each in texts:
        yield from _docstring(each)
    if parameters := [code(each.name) for each in member.type_parameters]:
        yield f"Type parameters: {', '.join(parameters)}."


def _members(owner: Any, known: dict[str, Any]) -> dict[str, Any]:
    """Return the public members that are not in `known`; an exception omits inherited ones.

    A known attribute is included if its type differs between threads and asyncio.
    """
    members = owner.members if _is_exception(owner) else owner.all_members
    return {
        name: each
        for name, each in sorted(members.items())
        if not name.startswith("_")
        and (name not in known or (each.is_attribute and is_backend_class(each.annotation)))
    }


def _signature(name: str, function: Any, types: Types) -> str:
    kinds = griffe.ParameterKind
    parts: list[str] = []
    for each in function.parameters:
        if each.name in ("self", "cls"):
            continue
        stars = {kinds.var_positional: "*", kinds.var_keyword: "**"}.get(each.kind, "")
        if each.kind is kinds.keyword_only and not any(part[0] == "*" for part in parts):
            parts.append("*")
        annotation = f": {types.text(each.annotation)}" if each.annotation else ""
        has_default = each.default is not None and not stars
        default = f" = {default_text(each.default)}" if has_default else ""
        shown = each.name.lstrip("_") if stars else each.name  # the prefix marks it as unused
        parts.append(f"{stars}{shown}{annotation}{default}")
    generics = [
        f"{'**' if each.kind is griffe.TypeParameterKind.param_spec else ''}{each.name}"
        for each in function.type_parameters
    ]
    name += f"[{', '.join(generics)}]" if generics else ""
    start = f"{'async ' if 'async' in function.labels else ''}{name}("
    has_result = function.returns and function.name != "__init__"
    end = f") -> {types.text(function.returns)}" if has_result else ")"
    text = start + ", ".join(parts) + end
    if len(text) > WIDTH:
        text = "\n".join([start, *(f"    {part}," for part in parts), end])
    return text


def _docstring(member: Any) -> Iterator[str]:
    if member.docstring is None:
        return
    options = {"warnings": False, "returns_multiple_items": False, "returns_named_value": False}
    kinds = griffe.DocstringSectionKind
    for section in member.docstring.parse("google", **options):
        match section.kind:
            case kinds.text:
                yield from _paragraphs(section.value)
            case kinds.parameters | kinds.other_parameters | kinds.attributes:
                title = "Attribute" if section.kind is kinds.attributes else "Parameter"
                rows = ([code(each.name), line(each.description)] for each in section.value)
                yield table([title, "Description"], rows)
            case kinds.raises:
                rows = ([code(each.annotation), line(each.description)] for each in section.value)
                yield table(["Raises", "Condition"], rows)
            case kinds.returns | kinds.yields:
                text = " ".join(line(each.description) for each in section.value)
                yield f"**{section.kind.value.capitalize()}:** {text}"
            case kinds.admonition:
                yield f"**{section.title}:**"
                yield from _paragraphs(section.value.description)
            case _:
                raise ValueError(f"{member.path}: unsupported docstring section {section.kind}")


def _paragraphs(text: str) -> Iterator[str]:
    for block in re.findall(r"(?:^    .*\n*)+|(?:^.+\n?)+", text, re.MULTILINE):
        is_code = block.startswith("    ")
        yield fenced("python", textwrap.dedent(block)) if is_code else prose(block.strip())
