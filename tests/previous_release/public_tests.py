"""A pytest plugin for the tests of a release: it selects those that use only public names, and
writes their outcomes to `outcomes.json`.

A test uses a name if the test, or anything of its own module that it refers to, contains that name.

- A test that uses a private module or attribute is deselected.
- A test that uses the server's internals, usually to prepare a fault, runs until they change.
  It is "outdated" if it raises one of `OUTDATED_ERRORS`. A failed assertion is still a failure.
- If a module's import fails in a statement of these two kinds, its other tests still run.
"""

import ast
import gc
import json
import re
import sys
import warnings
from functools import cache
from types import ModuleType

import pytest

PRIVATE_PATH = re.compile(r"kvraft_client[\w.]*\.(_[a-z]|_?$)")
"""The path of a private module, or the beginning of a formatted string with one."""
PRIVATE_METHOD = re.compile(r"_[A-Z]\w*\.\w+")
"""The qualified name of a private class's method, by which a test can recognize a frame."""
SERVER_PATH = re.compile(
    r"kvraft\.(?!(v1|etcd|pytest_plugin)\b)|kvraft_(sim|chaos\.(simulation|model))\b"
)
"""A path in the simulator or the server, except for the gRPC stubs and the pytest plugin."""
OUTDATED_ERRORS = (AttributeError, ImportError, NameError, TypeError)
"""The errors that a changed name or signature causes."""

outcomes = {}


def is_private(node):
    match node:
        case ast.Attribute(value=ast.Name(id="self")):
            return False
        case ast.Attribute(attr=name):
            return re.match("_[a-z]", name, re.IGNORECASE) is not None
        case ast.Constant(value=str(text)):
            return bool(PRIVATE_PATH.search(text) or PRIVATE_METHOD.fullmatch(text))
    return _imports(node, PRIVATE_PATH)


def is_of_server(node):
    match node:
        case ast.Attribute(attr="machine" | "services"):
            return True
        case ast.Attribute(attr="node", value=ast.Attribute(attr="store") | ast.Name(id="store")):
            return True
        case ast.Call(func=ast.Attribute(attr="setattr"), args=[ast.Constant(value=str(path)), *_]):
            return SERVER_PATH.match(path) is not None
    return _imports(node, SERVER_PATH)


def is_internal(node):
    return is_private(node) or is_of_server(node)


def _imports(node, path):
    return isinstance(node, ast.ImportFrom) and any(
        path.match(f"{node.module}.{each.name}") for each in node.names
    )


def _statements(source):
    """Yield each statement with the names that it defines, and split each import by name."""
    for node in ast.parse(source).body:
        match node:
            case ast.ImportFrom(module=module, names=names, level=level):
                for each in names:
                    single = ast.copy_location(ast.ImportFrom(module, [each], level), node)
                    yield single, {each.asname or each.name}
            case ast.Assign(targets=targets):
                parts = ast.walk(ast.Tuple(targets, ast.Store()))
                yield node, {each.id for each in parts if isinstance(each, ast.Name)}
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                yield node, {node.name}
            case _:
                yield node, set()


@cache
def names_using(is_wanted, source):
    """Return the top-level names of a module that depend on a syntax node which `is_wanted`."""
    found, uses = set(), {}
    for statement, names in _statements(source):
        nodes = list(ast.walk(statement))
        if any(map(is_wanted, nodes)):
            found |= names
        used = {each.id for each in nodes if isinstance(each, ast.Name)}
        used |= {each.arg for each in nodes if isinstance(each, ast.arg)}  # fixtures
        uses |= dict.fromkeys(names, used)
    while more := {name for name in uses.keys() - found if uses[name] & found}:
        found |= more
    return found


def _import_public_part(collector):
    """Return a test module without its failing internal statements, or None if others fail too."""
    source = collector.path.read_text()
    module = ModuleType(collector.nodeid.removesuffix(".py").replace("/", "."))
    module.__file__ = str(collector.path)
    sys.modules[module.__name__] = module
    for statement, names in _statements(source):
        try:
            exec(compile(ast.Module([statement], []), module.__file__, "exec"), vars(module))
        except Exception:  # noqa: BLE001 - pytest reports the import's original error
            if names.isdisjoint(names_using(is_internal, source)):
                return None
            for name in filter(collector.funcnamefilter, names):
                outcomes[f"{collector.nodeid}::{name}"] = "outdated"
    return module


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    report = yield
    is_failed_module = report.failed and isinstance(collector, pytest.Module)
    if is_failed_module and (module := _import_public_part(collector)):
        collector.obj = module
        marks = getattr(module, "pytestmark", [])  # pytest reads them only in its own import
        for mark in marks if isinstance(marks, list) else [marks]:
            collector.add_marker(mark)
        return pytest.CollectReport(collector.nodeid, "passed", None, list(collector.collect()))
    return report


def pytest_collection_modifyitems(config, items):
    def uses(is_wanted, item):
        own = item.nodeid.split("::")[1].partition("[")[0]
        names = names_using(is_wanted, item.path.read_text())
        return not names.isdisjoint([own, *item.fixturenames])

    config.hook.pytest_deselected(items=[each for each in items if uses(is_private, each)])
    items[:] = [each for each in items if not uses(is_private, each)]
    for item in items:
        if uses(is_of_server, item):
            reason = "it uses the server's internals"
            item.add_marker(pytest.mark.xfail(reason=reason, raises=OUTDATED_ERRORS, strict=False))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Finalize a failed test's objects, whose warnings would otherwise fail a later test."""
    result = yield
    if outcomes.get(item.nodeid) in ("failed", "outdated"):
        with warnings.catch_warnings(action="ignore"):
            sys.last_exc = sys.last_value = sys.last_traceback = None
            gc.collect()
    return result


def pytest_runtest_logreport(report):
    if report.skipped and hasattr(report, "wasxfail"):
        outcomes[report.nodeid] = "outdated"
    elif report.failed or report.when == "call":
        outcomes[report.nodeid] = report.outcome


def pytest_collectreport(report):
    if report.failed:
        outcomes[report.nodeid] = report.outcome


def pytest_sessionfinish(session: pytest.Session):
    (session.config.rootpath / "outcomes.json").write_text(json.dumps(outcomes))
