"""The fixtures of the etcd API's unit tests."""

from tests.unit.api.etcd.conftest import *  # noqa: F403 - fixtures
