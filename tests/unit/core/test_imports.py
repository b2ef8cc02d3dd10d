"""The core runs with the standard library and sortedcontainers, and nothing else."""

import pkgutil
import sys
from pathlib import Path

import kvraft.core
from tests.harness.commands import run_python

SCRIPT = """
import importlib, sys
for name in sys.argv[1:]:
    importlib.import_module(name)
outside = {name.split(".")[0] for name in sys.modules} - sys.stdlib_module_names
print(*sorted(name for name in outside if not name.startswith(("__", "_virtualenv"))))
"""


def test_the_core_imports_only_sortedcontainers():
    folder = Path(kvraft.core.__path__[0])
    modules = [it.name for it in pkgutil.walk_packages(kvraft.core.__path__, "kvraft.core.")]
    assert len(modules) > 10
    # Isolated, without site: what an editable install's path hooks load is not the core's doing.
    paths = f"import sys; sys.path[:0] = {[str(folder.parents[1]), *sys.path]!r}\n"
    run = run_python("-I", "-S", "-c", paths + SCRIPT, *modules, check=True)
    assert run.stdout.split() == ["kvraft", "sortedcontainers"]
