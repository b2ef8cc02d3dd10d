"""The fixtures of the gRPC frontend's unit tests."""

from tests.unit.frontends.grpc.conftest import *  # noqa: F403 - fixtures
