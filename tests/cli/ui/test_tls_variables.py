"""A command that finds only a node's TLS variables says that it does not use TLS."""

import pytest

from kvraft.cli.ui.options import Settings

pytestmark = pytest.mark.tier("slow")

NODES, CLIENTS = "KVRAFT_CLIENT_TLS_CA", "KVRAFT_TLS_CA"


@pytest.mark.parametrize(
    ("given", "is_told"), [({NODES: "a.pem"}, True), ({NODES: "a.pem", CLIENTS: "b.pem"}, False)]
)
def test_a_nodes_variables_do_not_pass_for_a_clients(monkeypatch, capsys, given, is_told):
    for name, path in given.items():
        monkeypatch.setenv(name, path)
    with_ca = Settings(ca="c.pem")
    assert with_ca._reached()["ca"] == "c.pem"
    assert not capsys.readouterr().err

    Settings()._reached()
    assert ("only nodes read KVRAFT_CLIENT_TLS_CA" in capsys.readouterr().err) == is_told
