"""Pickles that pass between this client and earlier releases, as in a rolling deployment."""

import base64
import json
import pickle
import subprocess
import sys

import pytest

from kvraft_client import LeaseState, Outcome
from kvraft_client._arguments.conversions import NotRunError
from kvraft_client._text.syntax import TextError
from tests.harness.paths import DATA
from tests.harness.releases import LAST_RELEASE, RELEASES, environment_of
from tests.support.client.release_pickles import public_classes, sample

ECHO = "import pickle, sys; pickle.dump(pickle.load(sys.stdin.buffer), sys.stdout.buffer)"


def recorded(name):
    texts = json.loads((DATA / f"pickles/pickles_of_{name}.json").read_text())
    assert texts
    return [pickle.loads(base64.b64decode(text)) for text in texts.values()]


@pytest.mark.parametrize("release", RELEASES)
def test_pickles_of_earlier_releases_keep_their_attributes(release):
    for value, attributes in recorded(f"{release}.0"):
        assert {name: getattr(value, name) for name in attributes} == attributes
        assert repr(pickle.loads(pickle.dumps(value))) == repr(value)


def test_pickles_of_earlier_releases_can_be_read():
    for value in recorded("chosen_values"):
        assert repr(value)
        assert type(pickle.loads(pickle.dumps(value))) is type(value)


@pytest.mark.parametrize("release", [LAST_RELEASE, None])
def test_another_process_loads_our_pickles_and_sends_them_back(release):
    released = {type(value) for value, _ in recorded(f"{LAST_RELEASE}.0")}
    values = [sample(kind) for kind in public_classes() if release is None or kind in released]
    values += [*Outcome, *LeaseState, TextError("bad", "text", 1), NotRunError("not run")]

    echoed = subprocess.check_output(
        [sys.executable, "-c", ECHO], input=pickle.dumps(values), env=environment_of(release)
    )

    assert released <= set(map(type, values))
    assert list(map(type, pickle.loads(echoed))) == list(map(type, values))
