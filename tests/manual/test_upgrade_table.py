"""Each change that breaks a client test of the last release has an upgrade step."""

import re

from tests.harness.paths import ROOT
from tests.previous_release.differences import CORRECTED, RACING, WITHOUT_SUBJECT

EXAMPLE = """# Changelog

## 9.1.0

### Upgrade steps

**Programs**

- A `fence` that is
  empty is refused.
- A `fence` of a released lock is refused.

#### Operators

1. Replace the policy.

### Fixed

- The console loads.

## 9.0.0

### Upgrade steps

- Install Python.
"""


def upgrade_steps(changelog: str) -> list[str]:
    """Return the list items under the newest release's "Upgrade steps", each on one line."""
    newest = changelog.split("\n## ")[1]
    section = newest.partition("\n### Upgrade steps\n")[2].split("\n### ")[0]
    items = re.findall(r"^(?:-|\d+\.) (.*(?:\n+ +.*)*)", section, re.MULTILINE)
    return [" ".join(item.split()) for item in items]


def test_the_steps_are_the_list_items_of_the_newest_release() -> None:
    assert upgrade_steps(EXAMPLE) == [
        "A `fence` that is empty is refused.",
        "A `fence` of a released lock is refused.",
        "Replace the policy.",
    ]


def test_each_phrase_names_exactly_one_step() -> None:
    steps = upgrade_steps((ROOT / "CHANGELOG.md").read_text())
    phrases = *CORRECTED, *RACING, *WITHOUT_SUBJECT

    found = {phrase: [each for each in steps if phrase in each] for phrase in phrases}

    assert {phrase: named for phrase, named in found.items() if len(named) != 1} == {}
