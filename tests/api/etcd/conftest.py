"""The fixtures of the etcd API's tests."""

from tests.support.nodes.etcd_fixtures import *  # noqa: F403 - fixtures
