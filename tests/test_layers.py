"""The modules that the pure layers may import.

The import contracts in pyproject.toml forbid named modules, but cannot express an allowlist.
"""

import grimp
import pytest

from tests.harness.paths import ROOT

CORE_MAY_IMPORT = {  # pure: what they return depends on the arguments alone
    "array", "bisect", "collections", "dataclasses", "enum", "functools", "hashlib", "heapq",
    "itertools", "json", "math", "operator", "re", "sortedcontainers", "struct", "typing", "zlib",
    "contextlib", "decimal", "kvraft.core",
}  # fmt: skip
REPLICA_MAY_IMPORT = CORE_MAY_IMPORT | {
    "weakref", "kvraft.replica", "kvraft.consensus.interface", "kvraft.formats.printable",
    "kvraft.problems", "kvraft.scheduling",
}  # fmt: skip


@pytest.mark.parametrize(
    ("layer", "allowed"), [("core", CORE_MAY_IMPORT), ("replica", REPLICA_MAY_IMPORT)]
)
def test_a_pure_layer_imports_only_allowed_modules(layer: str, allowed: set[str]) -> None:
    graph = grimp.build_graph("kvraft", include_external_packages=True, cache_dir=None)
    modules = {f"kvraft.{layer}", *graph.find_descendants(f"kvraft.{layer}")}
    imports = [(it, name) for it in modules for name in graph.find_modules_directly_imported_by(it)]
    prefixes = tuple(f"{name}." for name in allowed)

    assert imports
    assert [(it, name) for it, name in imports if not f"{name}.".startswith(prefixes)] == []


def test_the_package_itself_is_empty() -> None:
    """So that importing the client's stubs imports no server code."""
    assert (ROOT / "kvraft/__init__.py").read_text() == ""
