"""The fixtures of the command line's unit tests."""

from tests.unit.cli.conftest import *  # noqa: F403 - fixtures
