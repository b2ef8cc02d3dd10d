"""The generated reference is current, and lists everything that users can name."""

import inspect
import re
from importlib import import_module
from pathlib import Path

import pytest
import typer
from typer.core import TyperGroup
from typer.main import get_command

from kvraft.cli.app import app
from kvraft.config import parser
from kvraft.core.format.commands import Reason
from kvraft.frontends.http.metrics import METRICS
from kvraft.problems import Code
from kvraft_chaos.negatives.catalogue import NEGATIVES
from kvraft_chaos.nemesis.plan import FAULTS
from kvraft_chaos.workloads.catalogue import WORKLOADS
from kvraft_client.values import ClientWarningCode
from scripts.reference.pages import FOLDER, pages

ROOT = Path(__file__).resolve().parents[3]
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

    assert {path.name for path in FOLDER.iterdir()} == generated.keys()
    assert [name for name in generated if page(name) != generated[name]] == [], "run `make docs`"


@pytest.mark.parametrize(("module_name", "name_of_page"), EXPORTING.items())
def test_every_exported_name_and_its_methods_have_a_section(module_name, name_of_page):
    module = import_module(module_name)
    headings = set(re.findall(r"^#+ (.+)$", page(name_of_page), re.MULTILINE))
    methods = {
        f"{name}.{method}"
        for name in module.__all__
        if inspect.isclass(kind := getattr(module, name)) and not issubclass(kind, BaseException)
        for method, function in inspect.getmembers(kind, inspect.isfunction)
        if not method.startswith("_")
        and function.__module__.startswith("kvraft")
        and not (inspect.getdoc(function) or "").startswith("Internal:")
    }

    assert set(module.__all__) - headings == set()
    assert {each for each in methods if not {each, each.removeprefix("Async")} & headings} == set()


def test_the_python_pages_show_no_private_name():
    text = "".join(path.read_text("utf-8") for path in FOLDER.glob("python*.md"))

    assert set(re.findall(r"\b_[A-Za-z]\w*", text)) <= {"_ms"}  # the suffix for milliseconds


def test_the_manual_imports_only_public_modules():
    public = set(re.findall(r"^\| \[`(kvraft_client[\w.]*)`\]", page("python.md"), re.MULTILINE))
    text = "".join(path.read_text("utf-8") for path in (ROOT / "docs").rglob("*.md"))

    assert set() < set(re.findall(r"\bfrom (kvraft_client[\w.]*) import", text)) <= public


def commands(command, path="kvraft"):
    yield path, command
    if isinstance(command, TyperGroup):
        context = typer.Context(command)
        for name in command.list_commands(context):
            yield from commands(command.get_command(context, name), f"{path} {name}")


def test_every_command_has_a_section_with_its_flags():
    sections = dict(
        re.findall(r"^#+ (kvraft[^\n]*)\n\n```(.*?)```", page("cli.md"), re.MULTILINE | re.DOTALL)
    )

    for path, command in commands(get_command(app)):
        shown = [each for each in command.params if not each.hidden]
        flags = {each.opts[0] for each in shown if each.opts[0].startswith("-")}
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
