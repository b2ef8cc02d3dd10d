"""A pytest plugin for the tests of a release: it selects those that use only public names, and
writes their outcomes to `outcomes.json`.

A test counts as private if it, or anything of its own module that it refers to, names a private
module of the client or a private attribute. Shared fixtures may use such names to shorten waits.
"""

import ast
import json
import re
from functools import cache

import pytest

PRIVATE_PATH = re.compile(r"kvraft_client[\w.]*\.(_[a-z]|$)")
"""The path of a private module, or the beginning of a formatted string with one."""

OUTDATED_FIXTURES = {"patient_close"}
"""The shared fixtures of the last release that patch a private name which has moved since."""

outcomes = {}


def _is_private(node):
    match node:
        case ast.Attribute(value=ast.Name(id="self")):
            return False
        case ast.Attribute(attr=name):
            return re.match("_[a-z]", name, re.IGNORECASE) is not None
        case ast.Constant(value=str(text)):
            return PRIVATE_PATH.search(text) is not None
        case ast.ImportFrom(module=module, names=names):
            return any(PRIVATE_PATH.match(f"{module}.{each.name}") for each in names)
    return False


def _definitions(source):
    """Yield each name that a module defines, with its definition."""
    for node in ast.parse(source).body:
        match node:
            case ast.ImportFrom(module=module, names=names):
                for each in names:
                    yield each.asname or each.name, ast.ImportFrom(module, [each], 0)
            case ast.Assign(targets=targets):
                for each in ast.walk(ast.Tuple(targets, ast.Store())):
                    if isinstance(each, ast.Name):
                        yield each.id, node
            case (
                ast.FunctionDef(name=name)
                | ast.AsyncFunctionDef(name=name)
                | ast.ClassDef(name=name)
            ):
                yield name, node


@cache
def private_names(source):
    """Return the top-level names of a module that depend on private names."""
    private, uses = set(), {}
    for name, definition in _definitions(source):
        nodes = list(ast.walk(definition))
        if any(map(_is_private, nodes)):
            private.add(name)
        uses[name] = {each.id for each in nodes if isinstance(each, ast.Name)}
        uses[name] |= {each.arg for each in nodes if isinstance(each, ast.arg)}  # fixtures
    while more := {name for name in uses.keys() - private if uses[name] & private}:
        private |= more
    return private


def pytest_collection_modifyitems(config, items):
    def is_private(item):
        own = item.nodeid.split("::")[1].partition("[")[0]
        private = private_names(item.path.read_text()) | OUTDATED_FIXTURES
        return not private.isdisjoint([own, *item.fixturenames])

    config.hook.pytest_deselected(items=[each for each in items if is_private(each)])
    items[:] = [each for each in items if not is_private(each)]


def pytest_runtest_logreport(report):
    if report.failed or report.when == "call":
        outcomes[report.nodeid] = report.outcome


def pytest_collectreport(report):
    if report.failed:
        outcomes[report.nodeid] = report.outcome


def pytest_sessionfinish(session: pytest.Session):
    (session.config.rootpath / "outcomes.json").write_text(json.dumps(outcomes))
