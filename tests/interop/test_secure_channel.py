"""The manual's certificates work with the manual's channel, and with the reference clients."""

import sys

import pytest

from tests.harness import tools
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.interop.secure_channel import DNS_NAME
from tests.support.namespaces import unshared

LIBRARIES = "grpcio-newest", "grpc-go", "grpc-js", "grpc-java-netty"


@pytest.mark.timeout(900)  # the first use downloads and compiles the client
@pytest.mark.parametrize("name", [*LIBRARIES, *tools.REFERENCE_CLIENTS])
def test_a_client_fails_over_between_nodes_with_their_own_certificates(name, tmp_path):
    install = tools.grpc_client if name in LIBRARIES else tools.reference_client
    install(name)  # the namespace has no network
    (tmp_path / "hosts").write_text("".join(f"127.0.0.{it} {DNS_NAME}\n" for it in (1, 2, 3)))
    setup = f"ip link set lo up && mount --bind {tmp_path}/hosts /etc/hosts"
    apart = unshared("--net", "--mount", "--map-root-user", setup=setup)
    program = sys.executable, "-m", "tests.interop.secure_channel", tmp_path, name

    done = captured([*apart, "env", "RESOLV_MULTI=on", *program], cwd=ROOT)

    assert done.returncode == 0, done.stderr
