"""The fixtures of the client's tests."""

from tests.support.client.fixtures import *  # noqa: F403 - fixtures
