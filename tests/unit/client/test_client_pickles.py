"""Pickles of results by earlier releases."""

import base64
import json
import pickle

import pytest

from tests.harness.paths import DATA
from tests.harness.releases import RELEASES

WITH_ATTRIBUTES = list(RELEASES)[list(RELEASES).index("0.6") :]
"""The releases whose pickles come from `tests/support/client/release_pickles.py`."""


def pickles_of(*releases):
    return [
        pytest.param(base64.b64decode(text), id=f"{name}-{release}")
        for release in releases
        for name, text in json.loads(
            (DATA / f"pickles/pickles_of_{release}.0.json").read_text()
        ).items()
    ]


@pytest.mark.parametrize("data", pickles_of(*WITH_ATTRIBUTES))
def test_pickles_of_earlier_releases_keep_their_attributes(data):
    value, attributes = pickle.loads(data)

    assert {name: getattr(value, name) for name in attributes} == attributes
    assert repr(pickle.loads(pickle.dumps(value))) == repr(value)


@pytest.mark.parametrize("data", pickles_of("0.1", "0.3"))
def test_pickles_of_earlier_releases_can_be_read(data):
    value = pickle.loads(data)

    assert repr(value)
    assert type(pickle.loads(pickle.dumps(value))) is type(value)
