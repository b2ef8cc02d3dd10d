"""Which addresses a node tries, and the settings that give them."""

import pytest

from kvraft.config import load
from kvraft.config.values import ConfigError
from kvraft.consensus.membership.addresses import AddressBook, Addresses

RECORDED = {"a": "a:1", "b": "b:1", "c": "c:1"}
JOINS = ["--name", "n4", "--data-dir", "d", "--join", "10.0.0.1:4380"]


def book_of(settings, before=None):
    book = AddressBook("a", settings, before or {})
    book.recorded = RECORDED
    return book


def tried(book, peer="b"):
    found = []
    while book.address(peer) not in found:
        found.append(book.address(peer))
        book.failed(peer, found[-1])
    return found


def test_advertised_addresses_come_first_then_the_settings_then_the_log():
    book = book_of(Addresses("a:1", {"b": "b:0"}))
    assert (tried(book), tried(book, "c"), tried(book, "x")) == (["b:0", "b:1"], ["c:1"], [""])

    book.learn("b", "b:2")
    assert tried(book) == ["b:2", "b:0", "b:1"]
    book.failed("b", "b:2")
    book.learn("b", "b:2")
    assert book.address("b") == "b:0", "what has failed is not tried first again"


def test_an_address_that_is_advertised_during_a_failing_dial_is_tried_next():
    book = book_of(Addresses("a:1", {"b": "b:0"}))
    dialled = book.address("b")
    book.learn("b", "b:2")
    book.failed("b", dialled)

    assert book.address("b") == "b:2"


def test_dial_stands_above_all():
    book = book_of(Addresses("a:1", {"b": "b:0"}, dial={"b": "proxy:1"}))
    book.learn("b", "b:2")

    assert tried(book) == ["proxy:1"]


def test_a_copy_with_addresses_of_its_own_does_not_dial_the_original():
    settings = Addresses("a:2", {"b": "b:2", "c": "c:2"})

    assert tried(book_of(settings)) == ["b:2"]
    assert tried(book_of(settings, before=settings.peers)) == ["b:2", "b:1"], "they are only old"
    assert tried(book_of(Addresses("a:2", join="b:2"))) == [""]
    assert tried(book_of(Addresses("a:2", join="b:1"))) == ["b:1"], "this one alone has moved"


def test_differences_are_named():
    found = book_of(Addresses("a:1", {"b": "b:0", "x": "x:1"})).differences()

    assert found == ["b is at b:1, not at b:0", "x is not a member"]


def test_the_source_of_an_address_is_named():
    book = book_of(Addresses("a:1", {"b": "b:0"}, dial={"c": "proxy:1"}, join="x:1,alias:1"))

    sources = [book.source("b", at) for at in ("b:0", "b:1", "alias:1", "b:2")]

    listed = "the member list (`kvraft member list`)"
    assert sources == ["--peers", listed, "--join", "the announcement of b"]
    assert book.source("c", "proxy:1") == "--dial"


def test_an_edited_address_is_outdated_only_after_the_log_has_left_it():
    settings = Addresses("a:1", {"b": "b:0", "c": "c:1"})
    assert book_of(settings, before=settings.peers).is_outdated("b", "b:0")

    book = book_of(settings, before=RECORDED)
    assert not book.is_outdated("b", "b:0")
    book.record(RECORDED | {"b": "b:0"})
    assert not book.is_outdated("b", "b:0")
    book.record(RECORDED | {"b": "b:2"})
    assert book.is_outdated("b", "b:0")


def test_a_clone_does_not_search_at_the_addresses_in_its_log():
    assert book_of(Addresses("a:1", {"b": "b:0"}, join="x:1")).known() == ["b:0", "b:1", "c:1"]
    assert book_of(Addresses("a:2", join="b:2,c:2")).known() == []

    before_its_addition = AddressBook("d", Addresses("d:1", join="b:2"), {})
    before_its_addition.record(RECORDED)
    assert before_its_addition.known() == []


@pytest.mark.parametrize(
    ("words", "environment", "toml"),
    [
        (["--join", "a:1", "--join", "[::1]:2"], {}, ""),
        (["--join", "a:1, [::1]:2,own:1,a:1"], {"KVRAFT_JOIN": "other:1"}, ""),
        ([], {"KVRAFT_JOIN": "a:1,[::1]:2"}, 'join = ["other:1"]'),
        ([], {}, 'join = ["a:1", "[::1]:2"]'),
        ([], {}, 'join = "a:1,[::1]:2"'),
    ],
)
def test_join_takes_a_list(tmp_path, words, environment, toml):
    (file := tmp_path / "kvraft.toml").write_text(toml)
    given = [*JOINS[:4], "--peer-listen", "own:1", "--config", str(file), *words]

    assert load(given, environment).addresses.joins == ["a:1", "[::1]:2"]


def test_the_first_join_address_is_stored_under_the_key_of_older_releases():
    given = Addresses(join="a:1,b:1").given

    assert (given["the node of --join"], sorted(given.values())) == ("a:1", ["a:1", "b:1"])


def test_a_joining_node_rejoins_and_tells_where_it_listens():
    config = load([*JOINS, "--peer-listen", "10.0.0.4:4380", "--listen", "0.0.0.0:4379"], {})
    anywhere = [*JOINS, "--peer-listen", "0.0.0.0:4380"]

    assert (config.rejoin, config.is_single, config.advertise) == (True, False, "10.0.0.4:4379")
    assert config.addresses == Addresses("10.0.0.4:4380", join="10.0.0.1:4380")
    assert load(anywhere, {}).addresses.own == ""
    assert load([*anywhere, "--peer-advertise", "n4:1"], {}).addresses.own == "n4:1"


@pytest.mark.parametrize(
    ("words", "told"),
    [
        ([], "--peer-listen is missing"),
        (["--peer-listen", "10.0.0.1:4380"], "--join: 10.0.0.1:4380 is this node"),
        (["--peer-listen", "h:1", "--join", "0.0.0.0:1"], "--join: 0.0.0.0:1 is this node"),
        (["--peer-listen", "h:1", "--join", "a:1,"], "--join: expected HOST:PORT, got ''"),
        (["--peer-listen", "h:1", "--rejoin", "false"], "--join and --rejoin false"),
        (["--peer-listen", "h:1", "--restore", "f"], "--join and --restore"),
        (["--peer-listen", "h:1", "--peer-advertise", "0.0.0.0:1"], "is a wildcard address"),
        (["--peer-listen", "0.0.0.0:1", "--listen", "0.0.0.0:2"], "--advertise: 0.0.0.0:2"),
    ],
)
def test_settings_with_which_no_node_can_join(words, told):
    with pytest.raises(ConfigError, match=told):
        load([*JOINS, *words], {})
