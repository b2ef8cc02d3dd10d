"""`make` and `python -m` as the pages show them: targets, parts, modules and options exist."""

import re
import shlex
from importlib.util import find_spec
from pathlib import Path

import pytest

from benchmarks.catalog import NAMES
from benchmarks.options import parse
from tests.harness.paths import ROOT

TARGETS = set(re.findall(r"^([a-z]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
CHANGELOG = ROOT / "CHANGELOG.md"
"""It also names what is gone."""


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
        parts = " ".join(re.findall(r'PART="?([\w -]+)', line)).split()
        assert set(parts) <= set(NAMES)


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
