"""The generated reference is current, and lists everything that users can name."""

import builtins
import inspect
import re
import sys
import typing
from importlib import import_module

import click
import pytest

from kvraft.cli.app import app
from kvraft.config import parser
from kvraft.core.format.commands import Reason
from kvraft.core.format.limits import default_limits
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.frontends.http.metrics import METRICS
from kvraft.problems import Code
from kvraft_chaos.negatives.catalogue import NEGATIVES
from kvraft_chaos.nemesis.plan import FAULTS
from kvraft_chaos.workloads.catalogue import WORKLOADS
from kvraft_client._results.cluster import ClientWarningCode
from scripts.reference.pages import FOLDER, NOTICE, pages
from scripts.reference.python_api import PAGES
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

EXPORTING = {
    "kvraft_client": "python.md",
    "kvraft_client.apscheduler": "python-integrations.md",
    "kvraft_client.idempotency": "python-integrations.md",
    "kvraft_client.recipes": "python-recipes.md",
    "kvraft_client.testing": "python-chaos.md",
}


def page(name):
    return (FOLDER / name).read_text("utf-8")


def missing(names, name_of_page):
    assert names
    return set(names) - set(re.findall(r"[\w-]+", page(name_of_page)))


def test_the_committed_pages_are_current():
    generated = pages()

    assert {path.name for path in FOLDER.glob("*.md") if NOTICE in page(path.name)} == {*generated}
    assert [name for name in generated if page(name) != generated[name]] == [], "run `make docs`"


@pytest.mark.parametrize(("module_name", "name_of_page"), EXPORTING.items())
def test_every_exported_name_and_its_methods_have_a_section(module_name, name_of_page):
    module = import_module(module_name)
    headings = set(re.findall(r"^#+ (.+)$", page(name_of_page), re.MULTILINE))
    classes = [each for name in module.__all__ if inspect.isclass(each := getattr(module, name))]

    assert set(module.__all__) - headings == set()
    assert methods_without_section(classes, headings) == set()


def public_members(kind):
    return {name: member for name, member in inspect.getmembers(kind) if not name.startswith("_")}


def methods_without_section(classes, headings):
    methods = {
        f"{kind.__name__}.{name}"
        for kind in classes
        if not issubclass(kind, BaseException)
        for name, member in public_members(kind).items()
        if inspect.isfunction(member) and member.__module__.startswith("kvraft")
    }
    return {each for each in methods if not {each, each.removeprefix("Async")} & headings}


def own_classes(annotation):
    """Yield kvraft's classes in an annotation, except for its variants of standard classes."""
    for each in annotation if isinstance(annotation, list) else typing.get_args(annotation):
        yield from own_classes(each)
    kind = typing.get_origin(annotation) or annotation
    if inspect.isclass(kind) and re.match(r"kvraft_(?!client\._backends)", kind.__module__):
        yield kind


def returned_classes(value):
    """Yield the classes that a function returns, or that the public members of a class return."""
    if isinstance(value, property):
        yield from returned_classes(value.fget)
    elif inspect.isfunction(value) or inspect.ismethod(value):
        yield from own_classes(typing.get_type_hints(value).get("return"))
    elif inspect.isclass(value):
        for name, annotation in typing.get_type_hints(value).items():
            if not name.startswith("_"):
                yield from own_classes(annotation)
        for member in public_members(value).values():
            yield from returned_classes(member)


@pytest.mark.parametrize("module_name", [name for _, names in PAGES.values() for name in names])
def test_the_methods_of_every_returned_object_have_a_section(module_name):
    module = import_module(module_name)
    text = "".join(map(page, PAGES))
    headings = set(re.findall(r"^#+ (.+)$", text, re.MULTILINE))
    own = {name for name, it in vars(module).items() if "._" not in getattr(it, "__module__", "")}
    names = getattr(module, "__all__", headings & own)
    classes, left = set(), [getattr(module, name) for name in names]
    while left:
        found = set(returned_classes(left.pop())) - classes
        classes |= found
        left += found

    assert methods_without_section(classes, headings) == set()


def names_in_signatures(text):
    """Return the names in the types and values of a page's signatures, aliases and attributes."""
    signatures = re.findall(r"^#+ .+\n\n```python\n([^`]*)```", text, re.MULTILINE)
    types = re.findall(r"^\| `\w+` \| `([^`]+)` \| ", text, re.MULTILINE)
    string_or_declared_name = r"b?'[^']*'|^(async )?\w+(?=\(| =)|\w+:|\*\w+"
    source = "\n".join([*signatures, *(f": {each}" for each in types)])
    declaration = r"^(?:async |type )?\w+\[([^]]*)\](?=\(| =)"
    type_parameters = re.findall(r"\w+", " ".join(re.findall(declaration, source, re.MULTILINE)))
    source = re.sub(f"{declaration}|{string_or_declared_name}", "", source, flags=re.MULTILINE)
    return set(re.findall(r"\b[A-Za-z_][\w.]*", source)) - set(type_parameters)


@pytest.mark.parametrize("name_of_page", PAGES)
def test_a_python_page_defines_or_links_every_name_in_its_signatures(name_of_page):
    text = page(name_of_page)
    standard = {*dir(builtins), *typing.__all__, "Decimal", "Path", "datetime", "timedelta"}
    standard |= {"AbstractContextManager", "Template"}
    headings = re.findall(r"^#+ (\w+)$", text, re.MULTILINE)
    links = re.findall(r"\[`(\w+)`\]\(python", text)
    of_classes = re.findall(r"`(\w+)`", " ".join(re.findall(r"Type parameters: .*", text)))
    names = names_in_signatures(text) - set(of_classes)
    libraries = {*sys.stdlib_module_names, "grpc"}
    qualified = {each for each in names if each.rpartition(".")[0] in libraries}

    assert "str" in names
    assert names - {*standard, *qualified, *headings, *links} == set()


def test_the_python_pages_show_no_private_name():
    text = "".join(path.read_text("utf-8") for path in FOLDER.glob("python*.md"))

    assert set(re.findall(r"\b_[A-Za-z]\w*", text)) <= {"_ms"}  # the suffix for milliseconds


def test_the_manual_imports_only_public_modules():
    public = set(re.findall(r"^\| \[`(kvraft_client[\w.]*)`\]", page("python.md"), re.MULTILINE))
    text = "".join(path.read_text("utf-8") for path in (ROOT / "docs").rglob("*.md"))

    assert set() < set(re.findall(r"\bfrom (kvraft_client[\w.]*) import", text)) <= public


def commands(command, path="kvraft"):
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands(command.get_command(context, name), f"{path} {name}")


def test_every_command_has_a_section_with_its_flags():
    sections = dict(
        re.findall(r"^#+ (kvraft[^\n]*)\n\n```(.*?)```", page("cli.md"), re.MULTILINE | re.DOTALL)
    )

    for path, command in commands(app):
        flags = {each.opts[0] for each in command.params if each.opts[0].startswith("-")}
        assert flags - set(re.findall(r"-[\w-]+", sections[path])) == set(), path


def test_every_setting_metric_and_code_is_listed():
    flags = set(
        re.findall(r"--[a-z][a-z-]+[a-z]\b(?!-)", parser().format_usage() + parser().format_help())
    ) - {"--help"}

    assert missing(flags, "settings.md") == set()
    assert missing([f"kvraft_{each.name}" for each in METRICS], "metrics.md") == set()
    assert missing([*Code.__members__, *ClientWarningCode], "warnings.md") == set()
    assert missing(Reason.__members__, "errors.md") == set()


def test_every_chaos_workload_fault_and_negative_control_is_described():
    rows = page("cli.md").splitlines()
    for each in (*WORKLOADS.values(), *FAULTS.values(), *NEGATIVES.values()):
        assert any(row.startswith(f"| `{each.name}` |") and each.sentence in row for row in rows)


def test_every_rpc_and_message_is_listed():
    protos = "".join(path.read_text() for path in ROOT.glob("protos/kvraft/v1/*.proto"))
    names = re.findall(r"^ *(?:service|rpc|message|enum) (\w+)", protos, re.MULTILINE)

    assert missing(names, "grpc.md") == set()


def test_the_limits_page_shows_the_defaults_of_a_new_cluster():
    assert f"| `leases` | {default_limits(NEWEST_VERSION).leases:,} |" in page("limits.md")
