"""Settings are fresh or say that they are not: during an outage, and if their thread fails."""

import time
from math import inf
from threading import Event, Thread
from threading import enumerate as enumerate_threads

import pytest

from kvraft_client import Client, Unavailable, Watch, shared
from kvraft_client.settings import Settings
from tests.harness.waiting import own_time, until

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        client.put("shop/colour", "blue")
        yield client


@pytest.fixture
def settings(kv, monkeypatch):
    monkeypatch.setattr("kvraft_client.settings.HEARTBEAT_S", 0.01)
    monkeypatch.setattr("kvraft_client.settings.RETRY_S", 0.05)
    return Settings("shop/")


@pytest.fixture
def outage(kvraft_store, settings, monkeypatch):
    """The store, unreachable until `heal`; the first read waits only briefly."""
    monkeypatch.setattr("kvraft_client.settings.DEFAULT_TIMEOUT_S", 0.2)
    kvraft_store.cut()
    return kvraft_store


def test_a_process_that_starts_during_an_outage_waits_only_once(outage):
    found = Settings("shop/")
    started = own_time()
    for _ in range(100):  # 20 s if each read waited
        with pytest.raises(Unavailable, match="could not be read"):
            found.get("colour", "a default is not returned as if it were the setting")
    assert own_time() - started < 10
    assert found.cut_off_s == inf

    outage.heal()
    until(lambda: found.cut_off_s == 0)
    assert found["colour"] == "blue"


def test_a_fallback_is_used_until_the_first_load_and_is_not_called_fresh(outage, caplog):
    found = Settings("shop/", fallback={"size": "9"})
    assert (dict(found), found.get("colour", "grey")) == ({"size": "9"}, "grey")
    assert found.cut_off_s == inf
    until(lambda: "are not loaded yet" in caplog.text)
    with pytest.raises(Unavailable):
        found.refresh()

    outage.heal()
    until(lambda: found.cut_off_s == 0)
    assert dict(found) == {"colour": "blue"}


def test_a_fallback_must_be_text():
    with pytest.raises(TypeError, match="strings, not 'checkout' to False"):
        Settings("shop/", fallback={"checkout": False})


def interrupt_watch(monkeypatch, action):
    """Make the watch thread call `action` instead of waiting for changes; return when it does."""
    reached = Event()

    def instead(*_, **__):
        reached.set()
        action()

    monkeypatch.setattr(Watch, "next", instead)
    assert reached.wait(30)


def raises(error):
    def action(*_):
        raise error

    return action


def test_an_unexpected_error_is_reported_and_the_watch_resumes(settings, kv, monkeypatch, caplog):
    assert settings["colour"] == "blue"
    with monkeypatch.context() as patch:
        interrupt_watch(patch, raises(AttributeError("of another library")))
        until(lambda: settings.cut_off_s > 0)
    kv.put("shop/colour", "red")
    until(lambda: settings["colour"] == "red" and settings.cut_off_s == 0)
    assert "AttributeError: of another library" in caplog.text


@pytest.mark.parametrize("cause", ["SystemExit", "closed client"])
def test_the_first_read_after_the_thread_has_died_is_fresh(settings, kv, monkeypatch, cause):
    before = set(enumerate_threads())
    assert settings["colour"] == "blue"
    (thread,) = (each for each in {*enumerate_threads()} - before if each.name == "kvraft-settings")
    with monkeypatch.context() as patch:
        if cause == "SystemExit":
            interrupt_watch(patch, raises(SystemExit))
        else:
            shared.runs().kv.close()
        thread.join(30)
    kv.put("shop/colour", "red")
    assert (settings["colour"], settings.cut_off_s) == ("red", 0)


def test_settings_without_a_thread_say_that_they_are_stale(settings, kv, monkeypatch):
    assert settings["colour"] == "blue"
    with monkeypatch.context() as patch:
        patch.setattr(Thread, "start", raises(RuntimeError("can't start new thread")))
        interrupt_watch(patch, raises(SystemExit))
        until(lambda: settings.cut_off_s > 0)
        assert settings["colour"] == "blue"
        assert settings.cut_off_s > 0
    kv.put("shop/colour", "red")
    until(lambda: settings["colour"] == "red")


def test_a_thread_that_hangs_is_reported_and_loads_again_afterwards(settings, kv, monkeypatch):
    assert settings["colour"] == "blue"
    released = Event()
    interrupt_watch(monkeypatch, released.wait)  # from now on, the watch delivers no changes
    monkeypatch.setattr("kvraft_client.settings.STALL_S", 0.1)
    try:
        kv.put("shop/colour", "red")
        until(lambda: settings.cut_off_s > 0.2)
    finally:
        released.set()
    until(lambda: settings.cut_off_s == 0)
    assert settings["colour"] == "red"


def test_idle_settings_stay_fresh(settings, monkeypatch):
    monkeypatch.setattr("kvraft_client.settings.STALL_S", 0.2)
    assert settings["colour"] == "blue"
    loaded = time.monotonic()
    until(lambda: time.monotonic() > loaded + 0.4 and settings.cut_off_s == 0)
