"""A copy of a prefix in memory, kept fresh by one watch."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from subprocess import run
from threading import enumerate as enumerate_threads

import grpc
import pytest

from kvraft_client import AccessDenied, Client, InvalidRequest, Unavailable, operations, shared
from kvraft_client.settings import InvalidSetting, Settings
from tests.harness.waiting import until
from tests.support.client.fake_node import FakeNode, bare
from tests.support.nodes.shared_node import kv, node, nodes

__all__ = ["kv", "node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def settings(kv):
    kv.put("shop/colour", "blue")
    kv.put("shoptalk", "of others")
    found = Settings("shop/")
    yield found
    found.close()


def test_they_are_read_like_a_dictionary_and_follow_every_change(settings, kv):
    assert (settings["colour"], settings.get("size"), dict(settings)) == (
        "blue", None, {"colour": "blue"},
    )  # fmt: skip
    with pytest.raises(KeyError):
        settings["size"]
    before = settings.all()
    kv.txn(then=[operations.put("shop/size", "9"), operations.delete("shop/colour")])
    until(lambda: settings.all() == {"size": "9"})
    assert dict(settings) == {"size": "9"}
    assert dict(before) == {"colour": "blue"}
    assert settings.cut_off_s == 0


@pytest.mark.parametrize("view", ["items", "values"])
def test_a_key_can_be_deleted_during_an_iteration(settings, kv, view):
    kv.put("shop/size", "9")
    expected = list(getattr({"colour": "blue", "size": "9"}, view)())
    iterator = iter(getattr(settings, view)())
    first = next(iterator)
    kv.delete("shop/size")
    until(lambda: "size" not in settings)
    assert [first, *iterator] == expected


@pytest.mark.parametrize(
    "copy",
    [dict, lambda given: {**given}, lambda given: {name: given[name] for name in given}],
    ids=["dict", "unpacking", "comprehension"],
)
def test_a_key_can_be_deleted_while_the_settings_are_copied(kv, copy, monkeypatch):
    monkeypatch.setattr("kvraft_client.settings.STALL_S", 600)  # however busy the machine is

    class Interrupted(Settings):
        def __getitem__(self, name):
            kv.delete("shop/size")
            until(lambda: "size" not in self.all())
            return super().__getitem__(name)

    kv.txn(then=[operations.put("shop/colour", "blue"), operations.put("shop/size", "9")])
    with closing(Interrupted("shop/")) as settings:
        copied = copy(settings)
        assert copied == {"colour": "blue", "size": "9"}
        assert {type(name) for name in copied} == {str}
        with pytest.raises(KeyError):
            [settings[name] for name in copied]


def test_listing_the_names_keeps_no_old_value_alive(settings, kv):
    kv.put("shop/size", "9")
    colour, size = settings
    kv.txn(then=[operations.put("shop/colour", "red"), operations.delete("shop/size")])
    until(lambda: "size" not in settings)

    assert (settings[colour], settings.get(size), size in settings) == ("red", None, False)
    with pytest.raises(KeyError):
        settings["size"]
    with closing(Settings("other/")) as other, pytest.raises(KeyError):
        other[size]


@pytest.mark.parametrize("end", ["refresh", "close", "time"])
def test_a_listed_name_does_not_bring_back_a_deleted_setting_later(settings, kv, monkeypatch, end):
    assert len(settings) == 1
    with monkeypatch.context() as patched:
        if end == "time":
            patched.setattr("kvraft_client.settings.STALL_S", 0)
        (colour,) = settings
    kv.delete("shop/colour")
    until(lambda: "colour" not in settings)
    if end != "time":
        getattr(settings, end)()

    with pytest.raises(KeyError):
        settings[colour]


def test_a_default_applies_while_its_key_does_not_exist(kv):
    kv.put("shop/colour", "blue")
    defaults = {"fee": "0", "colour": "grey"}
    with closing(Settings("shop/", defaults=defaults, fallback={"late": "1"})) as settings:
        assert dict(settings) == settings.all() == {"fee": "0", "colour": "blue"}
        assert (settings.get_int("fee", 5), "fee" in settings, len(settings)) == (0, True, 2)
        kv.txn(then=[operations.put("shop/fee", "3"), operations.delete("shop/colour")])
        until(lambda: settings.all() == {"fee": "3", "colour": "grey"})
        kv.delete("shop/fee")
        assert settings.refresh() == defaults
        settings.close()
        assert settings.all() == defaults
    with pytest.raises(TypeError, match="defaults must map strings to strings, not 'fee' to 0"):
        Settings("shop/", defaults={"fee": 0})


def test_defaults_hide_an_outage_only_with_a_fallback(closed_port, monkeypatch):
    monkeypatch.setattr("kvraft_client.settings.DEFAULT_TIMEOUT_S", 0.1)
    given = {"endpoints": closed_port, "defaults": {"fee": "0", "checkout": "on"}}
    with pytest.raises(Unavailable):
        Settings("shop/", **given).get("fee")
    careful = Settings("shop/", **given, fallback={"checkout": "off"})
    assert careful.all() == {"fee": "0", "checkout": "off"}
    shared.close()


@pytest.mark.parametrize(
    ("getter", "valid", "invalid"),
    [
        ("get_bool", {"false": False, "Off\n": False, "0": False, "TRUE": True}, ["", "2", "nope"]),
        ("get_int", {"-7": -7, " 0\n": 0}, ["", "1.5", "true"]),
        ("get_float", {"2": 2.0, "1e-3": 0.001}, ["", "1,5", "nan", "inf"]),
    ],
)
def test_typed_getters_convert_a_value_or_refuse_it(kv, settings, getter, valid, invalid):
    kv.txn(then=[operations.put(f"shop/={text}", text) for text in (*valid, *invalid)])
    get = getattr(settings, getter)

    assert [repr(get(f"={text}", None)) for text in valid] == [*map(repr, valid.values())]
    for text in invalid:
        with pytest.raises(InvalidSetting, match=f"'shop/={text}', because its value is '{text}'"):
            get(f"={text}", None)
    assert get("missing", 1) == 1
    with pytest.raises(KeyError, match="missing"):
        get("missing")
    with pytest.raises(TypeError, match="must not be text"):
        get("missing", "false")


def test_a_prefix_without_its_slash_is_refused():
    for prefix in "shop", b"shop", "caf\xe9":
        with pytest.raises(InvalidRequest, match=r"write '\w+/'"):
            Settings(prefix)
    for prefix in "", "shop.", "shop_":
        Settings(prefix)


def test_the_newest_can_be_asked_for(settings, kv):
    assert len(settings) == 1
    for number in range(20):
        kv.put("shop/number", str(number))
        assert settings.refresh()["number"] == str(number)
    kv.put("shop/number", "last")
    until(lambda: settings["number"] == "last")


FORKS = """
import os
from kvraft_client.settings import Settings

settings = Settings("shop/")
os.write(1, f"{settings['colour']}\\n".encode())
child = os.fork()
settings.refresh()
os.write(1, f"{settings['colour']}\\n".encode())
if child:
    os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
os._exit(0)
"""


def test_a_forked_child_loads_the_settings_again(settings, node):
    """In a process of its own, because a node runs in this one."""
    done = run(
        [sys.executable, "-c", FORKS], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout == "blue\n" * 3


def test_without_the_cluster_they_stay_and_say_since_when(
    settings, nodes, node, kv, closed_port, monkeypatch
):
    way = nodes.address(node.endpoint)
    found = Settings("shop/", endpoints=way.endpoint)
    assert found["colour"] == "blue"
    way.lead_to(closed_port)
    until(lambda: found.cut_off_s >= 1)
    assert found["colour"] == "blue"
    monkeypatch.setattr("kvraft_client.settings.DEFAULT_TIMEOUT_S", 0.1)
    with pytest.raises(Unavailable, match="could not be read"):
        found.refresh()

    kv.put("shop/colour", "red")
    way.lead_to(node.endpoint)
    until(lambda: found["colour"] == "red")
    assert found.cut_off_s == 0
    found.close()


def test_settings_that_are_closed_during_their_first_read_load_again(settings, kv, monkeypatch):
    watch = Client.watch

    def close_first(*given, **named):
        monkeypatch.setattr(Client, "watch", watch)
        settings.close()
        return watch(*given, **named)

    monkeypatch.setattr(Client, "watch", close_first)
    assert settings["colour"] == "blue"
    kv.put("shop/colour", "red")
    until(lambda: settings["colour"] == "red")


def test_those_that_nobody_has_any_more_leave_no_thread(kv):
    def threads():
        return {each for each in enumerate_threads() if each.name == "kvraft-settings"}

    before = threads()  # the threads of earlier tests may still be ending
    for _ in range(3):
        assert Settings("shop/").get("colour") is None
    until(lambda: threads() <= before)


OF_A_PROGRAM = Settings("shop/")


@pytest.mark.parametrize("colour", ["blue", "red"])
def test_a_programs_settings_are_reset_for_each_test(kvraft_store, colour):
    assert dict(OF_A_PROGRAM) == {}
    with Client(kvraft_store.endpoints) as kv:
        kv.put("shop/colour", colour)
    assert OF_A_PROGRAM.refresh() == {"colour": colour}


@pytest.mark.tier("release")
def test_a_cluster_that_is_down_holds_up_no_other_reader(settings, closed_port):
    down = Settings("shop/", endpoints=closed_port)
    with ThreadPoolExecutor() as pool:
        waits = [pool.submit(down.get, "colour") for _ in range(3)]
        until(lambda: any(each.name == "kvraft-settings" for each in enumerate_threads()))
        assert settings["colour"] == "blue"
        assert not any(each.done() for each in waits)
        for each in waits:
            with pytest.raises(Unavailable):
                each.result(30)
    down.close()
    shared.close()


def test_a_denied_watch_is_not_retried_in_a_tight_loop(monkeypatch):
    monkeypatch.setattr("kvraft_client.settings.DEFAULT_TIMEOUT_S", 60.0)
    node = FakeNode()
    node.script["Watch"] = [bare(grpc.StatusCode.PERMISSION_DENIED)] * 1_000
    with pytest.raises(AccessDenied, match="PERMISSION_DENIED"):
        Settings("shop/", endpoints=node.endpoint).get("colour")
    assert len(node.named("Watch")) < 5
    shared.close()
    node.stop()
