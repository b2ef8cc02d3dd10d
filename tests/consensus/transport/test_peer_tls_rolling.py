"""TLS between the nodes of a cluster is switched on by two rolling restarts."""

import pytest
import trustme

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

OPTIONAL = "--peer-tls-optional"


@pytest.fixture
def secured(tmp_path):
    """The flags of a node with a certificate."""
    authority = trustme.CA()
    issued = authority.issue_cert("node.example")
    authority.cert_pem.write_to_path(tmp_path / "ca")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "cert")
    issued.private_key_pem.write_to_path(tmp_path / "key")
    parts = ("ca", "cert", "key")
    return [word for part in parts for word in (f"--peer-tls-{part}", str(tmp_path / part))]


def test_a_node_with_a_certificate_of_another_authority_logs_the_reason(
    machines, secured, tmp_path
):
    machine = machines["n1"]
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca")
    machine.start(*secured)
    machine.logged("WARNING", "reject this node's TLS certificate", "unable to get local issuer")


def test_a_cluster_serves_while_tls_between_its_nodes_is_switched_on(machines, secured):
    machines.start()
    written = 0
    for flags in ([*secured, OPTIONAL], secured):
        for machine in machines:
            machine.stop()
            machine.start(*flags)
            machines.wait_ready()
            with machine.client() as kv:
                written += 1
                assert kv.put("restarts", str(written)).version == written
