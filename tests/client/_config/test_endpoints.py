"""Endpoints as people write them: read, or refused with the right form."""

import pytest
import trustme

from kvraft_client import Client, InvalidRequest, shared
from kvraft_client._config.connection import configure, is_endpoint, parse_endpoints
from kvraft_client.testing import MemoryStore
from kvraft_client.testing.isolation import isolated


@pytest.mark.parametrize(
    "given",
    [
        "a:1 b:2",
        "a:1, b:2",
        "a:1\nb:2\n",
        " a:1 ,, b:2,",
        ["a:1 b:2"],
        ["a:1", "b:2"],
        ("a:1,b:2", "a:1"),
        map(str, ["a:1", "b:2"]),
    ],
)
def test_endpoints_are_parted_by_commas_and_spaces(given):
    assert parse_endpoints(given) == ("a:1", "b:2")


@pytest.mark.parametrize(
    ("given", "advice"),
    [
        ("2001:db8::7:4379", "[2001:db8::7]:4379"),
        ("::1", "[::1]:4379"),
        ("::1:4379", "[::1]:4379"),
        ("a:1,fe80::7%eth0:4379", "[fe80::7%eth0]:4379"),
        ("2001:db8:0:0:0:0:0:7", "[2001:db8:0:0:0:0:0:7]:4379"),
    ],
)
def test_an_ipv6_address_without_brackets_gets_the_right_form(given, advice):
    with pytest.raises(InvalidRequest) as refused:
        parse_endpoints(given)
    assert str(refused.value).endswith(f"an IPv6 address needs brackets, {advice}")


def test_other_address_forms_of_grpc_are_passed_on():
    given = (
        "[::1]:4379", "[fe80::7%eth0]:4379", "ipv4:10.0.0.1:4379", "ipv6:[::1]:4379",
        "dns:node:4379", "dns:4379", "shop_n1-0.svc.:4379", "10.0.0.1.example:4379", "127.1:4379",
        "unix:node:4379",
    )  # fmt: skip

    assert parse_endpoints(given) == given


@pytest.mark.parametrize(
    ("given", "cause"),
    [
        ("127.0.0.1:4379:4380", "extra colon"),
        ("127.0.0.1::4379", "extra colon"),
        ("127.0.0.1:4379127.0.0.1:4389", "extra colon"),
        ("n1:4379:n2:4379", "extra colon"),
        ("[::1]:4379:4380", "extra colon"),
        ("dns:node:4379:4380", "extra colon"),
        ("http:node:4379", "extra colon"),
        ("[::1:4379", "brackets"),
        ("::1]:4379", "brackets"),
        ("[127.0.0.1]:4379", "brackets"),
        ("[::g]:4379", "brackets"),
        ("127.0.0.256:4379", "IPv4"),
        ("127.0.0.0.1:4379", "IPv4"),
        ("10.0.1:4379", "IPv4"),
        ("127.0..1:4379", "valid name"),
        ("${HOST}:4379", "valid name"),
        ("*:4379", "valid name"),
        ("node\x1b:4379", "valid name"),
        ("\ufeffnode:4379", "valid name"),
    ],
)
def test_a_mistyped_host_is_refused(given, cause):
    for endpoints in (given, f"a:1,{given}"):
        with pytest.raises(InvalidRequest, match=cause):
            parse_endpoints(endpoints)


@pytest.mark.parametrize("given", ["a:1:2", "a:1,b:2:3", "a:1,b:2", " a:1", "memory:1", ""])
def test_an_invalid_advertised_endpoint_causes_no_warning(given, recwarn):
    assert not is_endpoint(given)
    assert not recwarn


@pytest.mark.parametrize(
    ("given", "cause"),
    [
        ("n1=node:4379", "valid name"),
        ("unix:a;b:4379", "extra colon"),
        ("[fe80::7%a=b]:4379", "brackets"),
        ("node:4379:0", "65535"),
        (":4379", "host is missing"),
        ("[::1]", "port is missing"),
        ("node:", "port is missing"),
        ("node:43790000", "65535"),
        ("grpc://node:4379", "scheme"),
        ("http://node:4379/v3", "path"),
        ("http://", "scheme"),
        ("http://node", "port is missing"),
        ("http://http://node:4379", "scheme"),
        ("http://memory:4379", "in-memory"),
    ],
)
def test_a_malformed_endpoint_is_refused_even_beside_a_valid_one(given, cause):
    with pytest.raises(InvalidRequest, match=cause) as refused:
        parse_endpoints(f"a:1,{given}")
    assert repr(given) in str(refused.value)


@pytest.mark.parametrize("given", ['"a:1"', "n1=a:1,n2=b:1", "me@a:1"])
def test_an_invalid_host_is_refused_before_name_resolution(given):
    with pytest.raises(InvalidRequest, match="is not HOST:PORT"):
        parse_endpoints(given)


@pytest.mark.parametrize("given", [("localhost", 4379), b"a:1"])
def test_an_endpoint_of_another_type_is_named(given):
    with pytest.raises(
        TypeError, match="an endpoint must be a str of the form 'HOST:PORT', not int"
    ):
        parse_endpoints(given)


@pytest.fixture(scope="module")
def ca():
    return trustme.CA().cert_pem.bytes()


@pytest.mark.parametrize(
    "given",
    [
        "{0}://a:1,{0}://[::1]:2",
        "{0}://a:1/ {0}://[::1]:2/",
        "a:1,{0}://[::1]:2",
        "{0}://a:1,a:1,[::1]:2",
    ],
)
@pytest.mark.parametrize("scheme", ["http", "https", "HTTPS"])
def test_a_scheme_must_agree_with_the_tls_settings(given, scheme, ca):
    right, wrong = (None, ca) if scheme == "http" else (ca, None)

    assert configure(given.format(scheme), ca=right).endpoints == ("a:1", "[::1]:2")
    with pytest.raises(InvalidRequest, match="TLS"):
        configure(given.format(scheme), ca=wrong)


def test_mixed_schemes_are_refused(ca):
    for tls in (None, ca):
        with pytest.raises(InvalidRequest, match="mix"):
            configure(["http://a:1", "https://b:1"], ca=tls)


@pytest.mark.parametrize("make", [Client.from_env, shared.runs])
def test_the_scheme_in_the_environment_is_checked_too(make, monkeypatch):
    monkeypatch.setenv("KVRAFT_ENDPOINTS", "https://127.0.0.1:1")

    with pytest.raises(InvalidRequest, match="TLS"):
        make()


def test_the_check_for_cleartext_credentials_sees_the_host_of_a_url():
    Client("http://127.0.0.1:1", token="secret").close()
    with pytest.raises(InvalidRequest, match="clear text"):
        Client("http://node.invalid:1", token="secret")


@pytest.mark.parametrize(
    "given",
    ["http://me:hunter2@a:1", "http://me:hunter2,x@a:1", "me:hunter2@a:1", "http://a:1?t=hunter2"],
)
def test_an_error_quotes_no_credential_of_a_url(given):
    with pytest.raises(InvalidRequest) as refused:
        parse_endpoints(given)
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize("scheme", ["", "http://", "https://"])
@pytest.mark.parametrize("in_shell", ["127.0.0.1:1", "http://127.0.0.1:1/", "https://127.0.0.1:1"])
def test_a_fixture_redirects_a_client_whatever_the_schemes(scheme, in_shell, ca):
    """A fixture hides the TLS variables, so `from_env` finds no CA during the test."""
    endpoint = f"{scheme}127.0.0.1:1"
    with (
        Client(endpoint, ca=ca if scheme == "https://" else None) as earlier,
        MemoryStore() as store,
        isolated(store.endpoints, [in_shell]),
        Client.from_env(endpoint) as later,
    ):
        earlier.put("k", "v")
        assert later.get("k").value == b"v"
