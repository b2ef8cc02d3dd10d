"""Each change that breaks a client test of the last release has a row in the upgrade table."""

import re

from tests.harness.paths import ROOT
from tests.previous_release.differences import CORRECTED, RACING, WITHOUT_SUBJECT


def test_each_phrase_names_exactly_one_row() -> None:
    newest = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    affected = re.findall(r"^\| \d+ \| (.*?) \| ", newest, re.MULTILINE)
    phrases = *CORRECTED, *RACING, *WITHOUT_SUBJECT

    rows = {phrase: [each for each in affected if phrase in each] for phrase in phrases}

    assert {phrase: found for phrase, found in rows.items() if len(found) != 1} == {}
