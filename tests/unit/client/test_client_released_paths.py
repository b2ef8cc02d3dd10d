"""The import paths that the manual, the examples and the recipes of any release use."""

import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name

import pytest

from kvraft_client._aliases import MOVED
from tests.harness.releases import RELEASES, lines_of

PUBLISHED = ("README.md", "docs", "client/kvraft_client/recipes")
PATH = r"\bkvraft_(?:client|chaos)\b(?:\.\w+)*"


@pytest.mark.parametrize("release", RELEASES)
def test_every_released_path_exists(release):
    text = lines_of(release, *PUBLISHED)
    imports = set(re.findall(rf"from {PATH} import (?:\([^)]+\)|\w+(?:, \w+)*)", text))
    programs = set(re.findall(rf"-m ({PATH})", text))

    assert imports
    for statement in imports:
        exec(statement, {})
    for path in set(re.findall(PATH, text)):
        resolve_name(path)
    assert programs
    for path in programs:
        spec = find_spec(path)
        if spec.submodule_search_locations:
            assert find_spec(f"{path}.__main__")
        else:
            assert '__name__ == "__main__"' in Path(spec.origin).read_text("utf-8")


def test_a_new_process_imports_former_paths_in_every_way():
    program = ["import sys, kvraft_client.values", "assert 'grpc' not in sys.modules"]
    for path in (f"kvraft_client.{each}" for each in MOVED):
        parent, _, name = path.rpartition(".")
        program += [f"import {path}", f"from {parent} import {name}", f"assert {name} is {path}"]
    program.append("assert kvraft_client.values.Member is kvraft_client.Member")

    subprocess.run([sys.executable, "-c", "\n".join(program)], check=True)


def test_a_former_module_supports_a_star_import():
    names = {}
    exec("from kvraft_client.values import *", names)

    assert {"Entry", "LeaseGrant", "NodeStatus"} <= names.keys()
