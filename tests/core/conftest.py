"""The default state of the state machine's tests: a new cluster with one lease."""

import pytest

from tests.support.core.locks import (
    with_lease,
)
from tests.support.core.states import bootstrapped


@pytest.fixture
def machine():
    return with_lease(bootstrapped())
