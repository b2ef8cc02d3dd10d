"""The fixtures of the command line's tests."""

from tests.support.client.cli_fixtures import *  # noqa: F403 - fixtures
