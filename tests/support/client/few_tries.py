"""A fixture for calls that fail."""

from functools import partial

import pytest

from kvraft_client._config import connection
from kvraft_client._policy.retry import RetrySettings


@pytest.fixture
def few_tries(monkeypatch):
    """Limit calls by attempts, because a short timeout could end before the first one."""
    retry = RetrySettings(rounds_free=3, rounds_per_s=0.0)
    monkeypatch.setattr(connection, "ClientConfig", partial(connection.ClientConfig, retry=retry))
