"""The files on which the result of a part of `make release` depends.

A file counts unless a rule here shows that the part cannot use it. The rules look for names in the
code of the part's tests, so a string that only resembles a name also counts, and repeats the part.
"""

import ast
import re
from collections.abc import Collection
from functools import cache
from pathlib import Path, PurePosixPath

TEST = re.compile(r"(?:tests/(?:.+/)?|chaos/)test_\w+\.py")
HELPER = re.compile(r"(tests/support/\w+)/.+|(tests/(?!harness/|support/|data/)\w+)/.+\.py")
"""A file that only the users of its package need. The group that matches is the package."""
PROGRAM = re.compile(r"tests/(?!support/)\w+/.+/(?!conftest\.|test_)\w+\.py")
"""A helper in a suite's subfolder. The harness starts such programs without naming their paths."""
TOOL = re.compile(r"(?:benchmarks|scripts)/.+\.py")
"""A module that tests can import, and that can use helpers and pages itself."""
BESIDE_SIMULATOR = ("benchmarks/", "deploy/", "docker/", "docs/", "monitoring/", "tests/")
LISTS_TESTS = re.compile(r"ROOT\.r?glob\((?!'(?!tests|chaos|\*))|--collect-only")
LISTS_PAGES = re.compile(rf"\*\.md|'docs/?'|{LISTS_TESTS.pattern}")
"""Many tests read their pages when pytest collects them."""


def is_page(file: str) -> bool:
    """Return whether a file is only documentation. The README is also in the wheel and image."""
    return file.endswith(".md") and file != "README.md"


def of_simulator(files: Collection[str]) -> set[str]:
    """Return the inputs of a campaign."""
    return {
        file
        for file in files
        if not (file.endswith(".md") or file.startswith(BESIDE_SIMULATOR) or TEST.fullmatch(file))
    }


def of_type_check(files: Collection[str]) -> set[str]:
    """Return the inputs of mypy."""
    return {file for file in files if not (is_page(file) or TEST.fullmatch(file))}


def of_tests(root: Path, files: Collection[str], starts: Collection[str]) -> set[str]:
    """Return the inputs of the test files `starts`, or of a script that names its tests."""
    optional = frozenset(file for file in files if TEST.fullmatch(file) or _package_of(file))
    pages = set(filter(is_page, files))
    common = set(files) - optional - pages
    harness = {file for file in common if file.startswith("tests/") or file.endswith("conftest.py")}
    common |= set(filter(PROGRAM.fullmatch, optional))
    tools = frozenset(filter(TOOL.fullmatch, common))
    texts: dict[str, str] = {}
    reached, unread = set(), {*starts, *harness}
    while unread:
        file = unread.pop()
        reached.add(file)
        if file.endswith((".py", ".sh")):
            texts[file] = _code_of(file, (root / file).read_text("utf-8"))
            used = _used_by(file, texts[file], optional, is_harness=file in harness)
            unread |= (used | _tools_in(texts[file], tools)) - reached
    if any(map(LISTS_TESTS.search, texts.values())):
        reached |= optional
    readers = (text for file, text in texts.items() if file not in harness or ".md" in text)
    return common | reached | _pages_in("\n".join(readers), pages)


@cache
def _code_of(file: str, text: str) -> str:
    """Return Python source without comments and docstrings, and with single quotes."""
    if not file.endswith(".py"):
        return text
    tree = ast.parse(text, file)
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            node.value = ast.Constant(None)
    return ast.unparse(tree)


@cache
def _package_of(file: str) -> str | None:
    found = HELPER.fullmatch(file)
    return (found[1] or found[2]) if found and not TEST.fullmatch(file) else None


@cache
def _used_by(file: str, text: str, optional: frozenset[str], *, is_harness: bool) -> set[str]:
    """Return the helpers and tests that a file imports or names, or that it finds beside itself."""
    modules = {it.replace(".", "/") for it in re.findall(r"\btests(?:\.\w+)+", text)}
    imported = {f"{module}.py" for module in modules} & optional
    # The harness names all suites, to assign their tiers, but runs none of their tests.
    paths = [] if is_harness else re.findall(r"\b(?:tests|chaos)(?:/\w+)+", text)
    names = set() if is_harness else {f"{it}.py" for it in re.findall(r"\btest_\w+", text)}
    users = [*paths, *(module for module in modules if f"{module}.py" not in imported)]
    if TEST.fullmatch(file) or "__file__" in text:
        users.append(file)
    packages = {"/".join(user.split("/")[:depth]) for user in users for depth in (2, 3)}
    folders = tuple(f"{path}/" for path in paths)
    return imported | {
        other
        for other in optional
        if other.startswith(folders)
        or other.rpartition("/")[2] in names
        or _package_of(other) in packages
    }


@cache
def _tools_in(text: str, tools: frozenset[str]) -> set[str]:
    """Return the modules of the benchmarks and the scripts that a file imports or names."""
    uses = re.findall(r"\b(?:benchmarks|scripts)\b[\w./]*(?: import .*)?", text)
    words = {"py", "__init__", *re.findall(r"\w+", " ".join(uses))}
    if re.search(r"-m\W+(?:benchmarks|scripts)\b", text):
        words.add("__main__")
    return {tool for tool in tools if words.issuperset(re.findall(r"\w+", tool))}


def _pages_in(text: str, pages: set[str]) -> set[str]:
    """Return the pages that tests name, as in `Page("tls.md")` or `text_of("tls")`, or list."""
    if "ROOT.glob('*.md')" in text:
        return pages
    names = {*re.findall(r"([\w-]+)\.md\b", text), *re.findall(r"""["'/]([\w-]+)(?=["'])""", text)}
    listed = pages - {"CHANGELOG.md"} if LISTS_PAGES.search(text) else set()
    return listed | {page for page in pages if PurePosixPath(page).stem in names}
