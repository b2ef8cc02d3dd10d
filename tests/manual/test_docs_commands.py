"""`make` and `python -m` as the pages show them: targets, parts, modules and options exist."""

import re
import shlex
from importlib.util import find_spec
from pathlib import Path

import pytest

from benchmarks.catalog import NAMES
from benchmarks.options import parse
from scripts import release, soak
from scripts.parts import select
from tests.harness.paths import ROOT

TARGETS = set(re.findall(r"^([a-z]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "benchmarks/README.md"])
CHANGELOG = ROOT / "CHANGELOG.md"
"""It also names what is gone."""
TEST_FILES = [
    str(it.relative_to(ROOT))
    for top in ("tests", "chaos")
    for it in ROOT.glob(f"{top}/**/test_*.py")
]
PARTS = {
    "release": release.parts_of("0.0.0", TEST_FILES, TEST_FILES),
    "soak": soak.parts_of(TEST_FILES, seed=1),
}


def typed(program: str) -> list[str]:
    """Return what stands behind a program, in blocks and between backticks."""
    text = "\n".join(page.read_text() for page in PAGES if page != CHANGELOG)
    found = re.findall(rf"(?:^\$ |`)(?:\S*/)?{program} ([^`#\n]*)", text, re.MULTILINE)
    return [line.strip() for line in found]


def test_every_target_and_part_exists() -> None:
    shown = typed("make")

    assert shown
    assert {line.split()[0] for line in shown} <= TARGETS
    for line in shown:
        target, patterns = line.split()[0], " ".join(re.findall(r'PART="?([^"]+)', line)).split()
        for pattern in patterns:
            assert select(PARTS.get(target, NAMES), [pattern]), line


# tests/interop/test_grpc_guide.py runs protoc, whose options are not in Python source.
@pytest.mark.parametrize("line", sorted({it for it in typed("python -m") if "protoc" not in it}))
def test_every_module_has_the_options_shown(line: str) -> None:
    module, *words = line.split()
    source = Path(find_spec(module).origin)
    files = source.parent.glob("*.py") if source.stem == "__init__" else [source]
    text = "".join(path.read_text() for path in files)

    assert [word for word in words if word.startswith("--") and f'"{word}"' not in text] == []


def test_the_benchmark_runner_accepts_every_command_shown() -> None:
    shown = [parse(shlex.split(line, comments=True)) for line in typed("python -m benchmarks")]

    assert shown
