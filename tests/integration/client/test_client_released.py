"""Programs written against released versions find all that they call."""

import json
import subprocess
import sys

import pytest
import signatures

from tests.harness.releases import RELEASES, environment_of

INNER = {".operations.attach", ".operations.id_of", ".operations.Held.check"}
"""They wrote messages for the client, and had no underscore."""


@pytest.mark.parametrize("release", RELEASES)
def test_each_function_takes_what_it_took(release):
    asked = subprocess.run(
        [sys.executable, signatures.__file__],
        env=environment_of(release),
        capture_output=True,
        text=True,
        check=False,
    )
    assert asked.returncode == 0, asked.stderr
    before, now = json.loads(asked.stdout), signatures.signatures()

    assert before.keys() - now.keys() <= INNER
    assert len(before) > 200
    for name in before.keys() & now.keys():
        parameters = before[name]
        assert {each: now[name].get(each) for each in parameters} == parameters, name
        added = {each: how for each, how in now[name].items() if each not in parameters}
        assert all(kind == "KEYWORD_ONLY" and default for kind, default in added.values()), name
