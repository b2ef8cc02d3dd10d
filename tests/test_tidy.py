"""Style that is not a test is not style (TigerBeetle's tidy.zig)."""

import ast
import re
from collections import Counter
from functools import cache
from pathlib import Path

from tests.harness.tiers import SUITES

THIS = Path(__file__).resolve()
ROOT = THIS.parent.parent
BANNED_MODULE_WORDS = {"util", "utils", "helper", "helpers", "manager", "managers", "misc"}
DIRECTORIES = (
    ".ci", "benchmarks", "chaos", "client", "console", "deploy", "docker", "docs", "kvraft",
    "monitoring", "protos", "scripts", "tests",
)  # fmt: skip
FILES = (
    "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "README.md", "conftest.py",
    "constraints.txt", "docker-compose.yml", "mkdocs.yml", "pyproject.toml",
)  # fmt: skip
GENERATED = (
    "kvraft/v1/",
    "kvraft/etcd/",
    "client/kvraft_client/_sync/",
    "client/kvraft_client/recipes/_sync/",
)
MIRRORED = {
    "tests/benchmarks": "benchmarks",
    "tests/chaos": "chaos/kvraft_chaos",
    "tests/client": "client/kvraft_client",
    "tests/monitoring": "monitoring",
    "tests/simulation": "chaos/kvraft_sim",
    "tests": "kvraft",
}
"""The source that each tree of tests mirrors. The first match applies."""
OTHER_SUBJECTS = ("tests/manual", "tests/tooling", "tests/upgrades")
MAX_TEST_FILES = 40


@cache
def sources(*suffixes: str) -> list[Path]:
    """Return the project's files. An archive has no git, and a user's files are not ours."""
    paths = [ROOT / name for name in FILES]
    paths += [path for name in DIRECTORIES for path in (ROOT / name).rglob("*")]
    return [path for path in paths if path.name.endswith(suffixes) and not path.is_dir()]


@cache
def ours() -> list[Path]:
    return [
        path
        for path in sources(".py")
        if not path.relative_to(ROOT).as_posix().startswith(GENERATED)
    ]


def name_of(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def test_a_file_is_named_after_its_subject() -> None:
    unnamed = [name_of(path) for path in ours() if BANNED_MODULE_WORDS & set(path.stem.split("_"))]

    assert unnamed == []


def test_every_module_has_a_docstring() -> None:
    start = re.compile(r'(#.*\n|\n)*(r?"""\s*[^"\s]|\Z)')

    assert [name_of(path) for path in ours() if not start.match(path.read_text())] == []


def test_no_module_imports_a_test_or_a_conftest() -> None:
    """Shared code belongs in tests/support. One module repeats other tests on another loop."""
    pattern = re.compile(
        r"^ *(?:from|import) (?:tests|chaos|\.)(?:[\w., ]*|[\w. ]*\([^)]*)\b(?:test_|conftest\b)",
        re.MULTILINE,
    )
    importers = [name_of(path) for path in ours() if pattern.search(path.read_text())]

    assert importers == ["tests/node/loop/test_uvloop.py"]


def files_per_test_directory() -> Counter[str]:
    return Counter(name_of(path.parent) for path in ours() if path.match("test_*.py"))


def mirrors_the_source(directory: str) -> bool:
    tree = next(it for it in MIRRORED if Path(directory).is_relative_to(it))
    source = ROOT / MIRRORED[tree] / Path(directory).relative_to(tree)
    return source.is_dir() or source.with_suffix(".py").is_file()


def test_each_test_directory_mirrors_the_source_or_is_a_listed_subject() -> None:
    directories = files_per_test_directory().keys() - {*SUITES, *OTHER_SUBJECTS}

    assert [it for it in sorted(directories) if not mirrors_the_source(it)] == []


def test_no_directory_has_too_many_test_files() -> None:
    counts = files_per_test_directory()

    assert {name: count for name, count in counts.items() if count > MAX_TEST_FILES} == {}


def test_there_are_no_todos_and_no_unexplained_suppressions() -> None:
    pattern = re.compile(
        r"TODO\b|FIXME\b|X(?<!\wX)XX\b|NotImplementedError\b|# type: ignore$|# noqa$", re.MULTILINE
    )
    left = {name_of(path): pattern.findall(path.read_text()) for path in ours() if path != THIS}

    assert {name: found for name, found in left.items() if found} == {}


def test_no_path_of_a_machine_and_no_registry_host() -> None:
    pattern = re.compile(r"/(?<![\w.]/)(?:work|home|root)/\w|--(?:extra-)?index-url|--find-links")
    for path in sources(".py", ".md", ".toml", ".yml", ".yaml", ".sh", ".txt", ".proto", "run"):
        if path != THIS:
            assert not pattern.search(path.read_text()), path.relative_to(ROOT)


def test_no_child_process_imports_from_the_current_directory() -> None:
    """Without `-P`, a user's file such as secrets.py would replace a standard module."""
    shipped = [it for it in ours() if name_of(it).startswith(("kvraft", "client", "chaos/kvraft"))]

    assert [it for it in shipped if re.search(r'executable,\s*"-[cm]"', it.read_text())] == []


def test_users_text_is_never_markup() -> None:
    """A folder `[/x]` would end in an error, and `:key:` would become a picture."""
    makers = {"Console": {"markup", "emoji"}, "TextColumn": {"markup"}}
    for path in sources(".py"):
        source = path.read_text()
        is_output = any(f"{name}(" in source for name in makers)
        if not is_output or name_of(path).startswith(("tests/", "benchmarks/")):
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                off = {each.arg for each in node.keywords if ast.unparse(each.value) == "False"}
                missing = makers.get(node.func.id, set()) - off
                assert not missing, f"{name_of(path)}:{node.lineno}: {missing} must be False"


def test_a_page_has_one_title() -> None:
    for path in sources(".md"):
        text = re.sub(r"^```.*?^```", "", path.read_text(), flags=re.MULTILINE | re.DOTALL)

        assert len(re.findall(r"^# ", text, flags=re.MULTILINE)) == 1, name_of(path)
        assert "\t" not in text, name_of(path)
