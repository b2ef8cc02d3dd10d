"""Clients that are configured by environment variables."""

import asyncio
from inspect import signature

import pytest
import trustme

from kvraft_client import AsyncClient, Client, InvalidRequest, KvraftError
from kvraft_client._config.variables import VARIABLES, ClientOptions
from tests.support.nodes.shared_node import nodes  # noqa: F401 - a fixture


@pytest.fixture(autouse=True)
def no_variables(monkeypatch):
    for name in ("KVRAFT_ENDPOINTS", *VARIABLES.values()):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def shop(nodes, monkeypatch):  # noqa: F811 - the fixture
    node = nodes.start("shop")
    monkeypatch.setenv("KVRAFT_ENDPOINTS", node.endpoint)
    return node


def test_both_clients_find_the_cluster(shop, monkeypatch):
    async def read():
        async with AsyncClient.from_env() as kv:
            return await kv.get("k")

    monkeypatch.setenv("KVRAFT_CLUSTER", "shop")
    monkeypatch.setenv("KVRAFT_TLS_CA", "")  # counts as unset
    with Client.from_env() as kv:
        kv.put("k", "v")
    assert kv.is_closed
    assert asyncio.run(read()) == "v"


def test_another_cluster_is_refused_unless_an_argument_overrides_the_variable(
    shop, monkeypatch, few_tries
):
    monkeypatch.setenv("KVRAFT_CLUSTER", "other")
    with Client.from_env() as kv, pytest.raises(KvraftError, match="other"):
        kv.get("k")
    monkeypatch.setenv("KVRAFT_ENDPOINTS", "is not used")
    with Client.from_env(shop.endpoint, cluster="shop", timeout=30) as kv:
        assert kv.get("k") is None


@pytest.mark.parametrize("name", ["ca", "cert", "key"])
def test_each_tls_variable_is_read(shop, monkeypatch, tmp_path, name):
    authority = trustme.CA()
    own = authority.issue_cert("client")
    files = {"ca": authority.cert_pem, "cert": own.cert_chain_pems[0], "key": own.private_key_pem}
    for each, pem in files.items():
        monkeypatch.setenv(f"KVRAFT_TLS_{each.upper()}", pem.bytes().decode())
    Client.from_env().close()

    monkeypatch.setenv(f"KVRAFT_TLS_{name.upper()}", str(tmp_path / "missing.pem"))
    with pytest.raises(InvalidRequest, match=rf"cannot read {name} .*missing\.pem"):
        Client.from_env()


def test_a_store_in_memory_ignores_the_variables_of_a_real_cluster(store, monkeypatch):
    monkeypatch.setenv("KVRAFT_ENDPOINTS", "memory:")
    monkeypatch.setenv("KVRAFT_CLUSTER", "production")
    monkeypatch.setenv("KVRAFT_TLS_CA", "missing.pem")
    with Client.from_env() as kv:
        assert kv.get("k") is None


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_missing_endpoints_are_named(kind):
    with pytest.raises(InvalidRequest, match="set KVRAFT_ENDPOINTS"):
        kind.from_env()


def test_it_declares_every_option_of_the_constructor():
    assert {"endpoints", *ClientOptions.__annotations__} == set(signature(Client).parameters)
