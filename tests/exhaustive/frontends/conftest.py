"""The fixtures of the gRPC frontend's unit tests."""

from tests.unit.frontends.grpc.conftest import *  # noqa: F403 - fixtures
from tests.unit.frontends.grpc.nghttp2.conftest import *  # noqa: F403 - fixtures
