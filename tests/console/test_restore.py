"""Restoring a version in the console, in a real browser: the key gets that version's lease."""
# ruff: noqa: F811 - tests name the imported fixtures

import pytest

from tests.support.console.console_page import NEEDS_BROWSER, tab  # noqa: F401 - a fixture
from tests.support.console.site import console, kv, site  # noqa: F401 - fixtures

pytestmark = NEEDS_BROWSER


@pytest.fixture
def key(request):
    return f"restored/{request.node.name}"


def lease_of_alice(console, ttl):
    with console.site.cluster.client(token=console.site.tokens["alice"]) as alice:
        return alice.leases.grant(ttl).lease_id


def open_version(console, key, number=1):
    console.open(f"keys?key={key}")
    console.page.until(f"document.querySelectorAll('.version').length > {number}")
    console.page.tell(f"document.querySelectorAll('.version')[{number}].click()")


def ask(console, key, *stated):
    """Open the dialog for the key's previous version."""
    open_version(console, key)
    console.click("Restore this version")
    console.shows(*stated, selector="dialog .expiry")


def choose(console, value):
    console.page.tell(f"expiry.value = '{value}'; expiry.dispatchEvent(new Event('change'))")


def restored(console, key):
    console.click("Restore", "dialog")
    console.shows("The version is restored.", selector="dialog")
    entry = console.site.kv.get(key)
    assert entry.value == b"good"
    return entry


def is_held_back(console):
    console.click("Restore", "dialog")
    return console.page.tell("!!document.querySelector('dialog .expiry :invalid')")


@pytest.mark.parametrize("mistake", ["bad", "good"])
def test_a_permanent_version_does_not_keep_the_ttl_of_the_mistake(console, kv, key, mistake):
    kv.put(key, "good")
    kv.put(key, mistake, ttl=600)
    ask(console, key, "loses its current one", "will never expire")
    assert not restored(console, key).lease_id


@pytest.mark.parametrize("mistake", ["put", "ttl", "delete"])
def test_a_lease_that_is_alive_returns(console, kv, key, mistake, tmp_path):
    lease_id = lease_of_alice(console, 7_200)
    kv.put(key, "good", lease=lease_id)
    if mistake == "delete":
        kv.delete(key)
    else:
        kv.put(key, "bad", ttl=600 if mistake == "ttl" else None)
    ask(console, key, "will expire at", " h")
    console.page.picture(tmp_path / "alive.png")
    assert restored(console, key).lease_id == lease_id


def test_a_ttl_that_the_mistake_has_kept_stays(console, kv, key):
    lease_id = kv.put(key, "good", ttl=600).lease_id
    kv.put(key, "bad", keep_lease=True)
    ask(console, key, "will expire at")
    assert restored(console, key).lease_id == lease_id


@pytest.mark.parametrize("choice", ["ttl", "never"])
def test_an_ended_lease_needs_a_choice(console, kv, key, choice, tmp_path):
    kv.put(key, "good", ttl=600)
    kv.put(key, "bad")
    console.page.size(390, 800)
    ask(console, key, "has ended")
    assert is_held_back(console)
    choose(console, choice)
    if choice == "never":
        console.shows("will never expire", selector="dialog")
        assert not restored(console, key).lease_id
        return
    assert is_held_back(console)
    console.fill("ttl", "900")
    console.shows("will expire 15 min after", selector="dialog")
    console.page.picture(tmp_path / "ended.png")
    assert kv.leases.describe(restored(console, key).lease_id).ttl_ms == 900_000


def test_a_lease_that_ends_during_the_dialog_changes_nothing(console, kv, key):
    lease_id = lease_of_alice(console, 600)
    kv.put(key, "good", lease=lease_id)
    kv.put(key, "bad")
    ask(console, key, "will expire at")
    kv.leases.revoke(lease_id)
    console.click("Restore", "dialog")
    console.shows("Not restored", selector="dialog")
    assert kv.get(key) == "bad"


def test_a_ttl_can_replace_a_lease_that_the_user_may_not_use(console, kv, key):
    kv.put(key, "good", lease=kv.leases.grant(600).lease_id)
    kv.put(key, "bad")
    ask(console, key, "will expire at")
    console.click("Restore", "dialog")
    console.shows("Not restored", "lease", selector="dialog .said")
    console.click("Close", "dialog")
    console.click("Restore this version")
    console.shows("will expire at", selector="dialog")
    choose(console, "ttl")
    console.fill("ttl", "60")
    assert kv.leases.describe(restored(console, key).lease_id).ttl_ms == 60_000


def test_an_opened_version_stays_while_newer_ones_arrive(console, kv, key, tmp_path):
    kv.put(key, "good")
    kv.put(key, "bad")
    open_version(console, key)
    for number in range(25):
        kv.put(key, f"later {number}")
    console.shows("later 24", "in between are not shown", selector=".versions")
    console.shows("good", selector=".opened .diff")
    console.page.tell("document.querySelector('.opened').scrollIntoView()")
    console.page.picture(tmp_path / "apart.png")
    console.click("Restore this version")
    console.shows("will never expire", selector="dialog")
    restored(console, key)
