"""The fixtures of the client's unit tests."""

from tests.unit.client.conftest import *  # noqa: F403 - fixtures
