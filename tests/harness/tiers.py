"""A pytest plugin that assigns each test to one tier, and selects the tests to run.

A tier has the name of the make target that runs it. A test belongs to the tier `test`, unless it
has the marker `tier(NAME)`, or the marker `long`, which stands for the tier `soak`. The suites
that need other programs have a later tier by default.
"""

import ast
import re
from collections.abc import Collection, Iterable
from pathlib import Path

import pytest

TIERS = ("test", "slow", "release", "soak")
SUITES = {
    "chaos": "slow",
    "tests/frameworks": "slow",
    "tests/compat": "release",
    "tests/console": "release",
    "tests/containers": "release",
    "tests/interop": "release",
    "tests/previous_release": "release",
}
"""The directories whose tests need other programs, each with its default tier."""
FIRST_IN_SLOW = ("tests/manual/", "tests/simulation/", "tests/tooling/", "tests/upgrades/")
"""The directories with long files. If these started last, the other processes would be idle."""


def long_cases(values: Iterable[object]) -> list[object]:
    """Return parameters that only `make soak` runs, such as further seeds."""
    return [pytest.param(value, marks=pytest.mark.long) for value in values]


def cases_in(tier: str, values: Iterable[object]) -> list[object]:
    """Return parameters that belong to another tier than the test's other cases."""
    return [pytest.param(value, marks=pytest.mark.tier(tier)) for value in values]


def sampled(values: Collection[object], *in_ci: object) -> list[object]:
    """Return parameters of which CI runs only the named ones, and `make release` the others."""
    assert all(value in values for value in in_ci), f"{in_ci} are not all among {values}"
    in_release = pytest.mark.tier("release")
    return [it if it in in_ci else pytest.param(it, marks=in_release) for it in values]


def tier_of(item: pytest.Item) -> str:
    """Return a test's tier. A case's marker overrides its test's, which overrides its module's."""
    if item.get_closest_marker("long"):
        return "soak"
    own = [it for it in item.own_markers if it.name == "tier"]  # the case's markers come last
    if marker := own[-1] if own else item.get_closest_marker("tier"):
        if marker.args not in {(tier,) for tier in TIERS if tier != "soak"}:
            raise pytest.UsageError(
                f"{item.nodeid} has the invalid marker tier{marker.args}: "
                "use tier('test'), tier('slow'), tier('release') or long"
            )
        if marker.args == ("test",) and _is_in_later_suite(item.path, item.config):
            raise pytest.UsageError(
                f"{item.nodeid} cannot have the tier `test`, which does not collect its directory: "
                "move the test to the directory of its subject"
            )
        return marker.args[0]
    return _tier_of_directory(item.path, item.config)


def _tier_of_directory(path: Path, config: pytest.Config) -> str:
    found = (it for name, it in SUITES.items() if path.is_relative_to(config.rootpath / name))
    return next(found, "test")


def _is_in_later_suite(path: Path, config: pytest.Config) -> bool:
    """Return whether a path is in a directory of tests/ that may need further packages."""
    tops = (it for it in (path, *path.parents) if it.parent == config.rootpath / "tests")
    return any(_tier_of_directory(top, config) != "test" for top in tops)


def is_without_tests_of(tier: str | None, path: Path, config: pytest.Config) -> bool:
    """Return whether a file or directory certainly has no test of a tier, without importing it.

    A file that gives any test the tier `test` or `slow` has that name as a string in its own text.
    Shared fixtures and parameters assign the later tiers, so those collect every file.
    """
    if tier == "test" and _is_in_later_suite(path, config):
        return True
    if tier not in {"test", "slow"} or not path.match("test_*.py"):
        return False
    source = path.read_text("utf-8")
    if f'"{tier}"' in source:
        return False
    return _tier_of_directory(path, config) != tier or _has_module_tier(source)


def _has_module_tier(source: str) -> bool:
    """Return whether a module's `pytestmark` names a tier."""
    if "pytestmark" not in source:
        return False
    try:
        statements = ast.parse(source).body
    except SyntaxError:
        return False  # the import reports it
    assignments = (ast.unparse(it) for it in statements if isinstance(it, ast.Assign))
    return any(re.match(r"pytestmark = .*\bmark\.(tier|long)\b", it) for it in assignments)


def _selected_tier(config: pytest.Config) -> str | None:
    """Return the tier that the command line names. Plain `pytest` runs the tier `test`."""
    is_plain = config.args_source is config.ArgsSource.TESTPATHS and not _selects_long(config)
    return config.option.tier or ("test" if is_plain else None)


def _selects_long(config: pytest.Config) -> bool:
    return "long" in re.findall(r"(?:not\s+)?\w+", config.option.markexpr)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=TIERS, help="run only the tests of this make target")


def pytest_configure(config: pytest.Config) -> None:
    for line in (
        "tier(name): the make target that runs the test, if it is not the default one",
        "long: the test belongs to `make soak`; only `-m long` or its own ID selects it",
        "exclusive: the test needs an idle machine, so no other test runs beside it",
    ):
        config.addinivalue_line("markers", line)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    is_needless = is_without_tests_of(_selected_tier(config), collection_path, config)
    return True if is_needless else None  # False would override `--ignore`


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the tests of other tiers, and the long tests that were not requested."""
    tier, selects_long = _selected_tier(config), _selects_long(config)
    named = {
        ((config.invocation_params.dir / path).resolve(), name)
        for path, _, name in (argument.partition("::") for argument in config.args)
        if name
    }

    def is_selected(item: pytest.Item) -> bool:
        if tier:
            return tier_of(item) == tier
        if tier_of(item) != "soak" or selects_long:
            return True
        name = item.nodeid.partition("::")[2]
        return any((item.path.resolve(), it) in named for it in (name, name.partition("[")[0]))

    deselected = {item for item in items if not is_selected(item)}
    config.hook.pytest_deselected(items=list(deselected))
    items[:] = [item for item in items if item not in deselected]
    if tier == "slow":
        items.sort(key=lambda item: not item.nodeid.startswith(FIRST_IN_SLOW))
