"""Pickles of results by earlier releases."""

import base64
import json
import pickle
from pathlib import Path

import pytest

PICKLES = {
    f"{name}-{release}": text
    for release in ("0.1.0", "0.3.0")
    for name, text in json.loads(
        Path(__file__).with_name(f"pickles_of_{release}.json").read_text()
    ).items()
}


@pytest.mark.parametrize("name", PICKLES)
def test_pickles_of_earlier_releases_can_be_read(name):
    value = pickle.loads(base64.b64decode(PICKLES[name]))

    assert repr(value)
    assert type(pickle.loads(pickle.dumps(value))) is type(value)
