"""What the console shows of drafts, changes, counts and earlier users, in a real browser."""
# ruff: noqa: F811 - tests name the imported fixtures

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft.core.format.limits import RequestLimits
from kvraft_client.recipes.queue_keys import Layout
from tests.support.console.console_page import NEEDS_BROWSER, tab  # noqa: F401 - a fixture
from tests.support.console.site import console, kv, site  # noqa: F401 - fixtures

pytestmark = NEEDS_BROWSER
LONG = "The settings of the shop, which operators edit by hand. " * 4


def test_a_logout_leaves_no_key_name_in_the_page_its_title_or_its_url(console, kv):
    page = console.page
    kv.access.set_role("bob", ["read public/"])
    console.open("keys?search=secret")
    for fragment in ("keys?prefix=secret/", "keys?prefix=secret/&key=secret/merger"):
        console.go(fragment)
        console.shows("secret/", selector=".crumbs")
    console.shows("There is no such key")
    console.click("Log out")
    console.shows("User name")
    traces = "[location.href, document.title, document.body.innerText].join()"
    assert "secret" not in page.tell(traces)
    console.click("Use a token")
    console.fill("secret", console.site.tokens["bob"])
    page.press("Enter")
    console.shows("bob", selector="#session")
    for _ in range(2):
        assert "secret" not in page.tell(traces)
        before = page.tell("navigation.currentEntry.index")
        page.tell("history.back()")
        page.until(f"navigation.currentEntry.index < {before} && location.hash === ''")
    assert "secret" not in page.tell(traces)
    console.go("keys?prefix=public/")
    console.shows("public/", selector=".crumbs")


def test_unsaved_text_is_listed_with_the_keys(console, kv, tmp_path):
    kv.put("drafts/old", "stored")
    console.open("keys?key=drafts/old")
    console.click("Edit")
    console.edit("typed")
    console.go("keys?prefix=cfg/&new=1")
    console.fill("name", "cfg/limit")
    console.fill("mine", "10")
    assert "cfg/limit" not in console.text(".unsaved")
    console.click("Leases")
    console.shows("Leases", selector="h1")
    console.click("Keys")
    console.shows("drafts/old", "cfg/limit (new key)", selector=".unsaved")
    console.page.picture(tmp_path / "unsaved.png")
    console.click("Discard", ".unsaved")
    assert "drafts/old" not in console.text(".unsaved")
    console.click("cfg/limit (new key)")
    console.page.until("document.getElementById('mine')?.value === '10'")
    assert console.text(".unsaved") == ""


def test_an_untouched_editor_does_not_hide_the_current_value(console, kv):
    kv.put("untouched", "old")
    console.open("keys?key=untouched")
    console.click("Edit")
    console.click("Leases")
    console.shows("Leases", selector="h1")
    kv.put("untouched", "new")
    console.go("keys?key=untouched")
    console.shows("new", selector=".value")
    assert console.typed() is None


def test_a_conflict_marks_a_removed_line(console, kv, tmp_path):
    kv.put("lines", "one\ntwo\nthree\nfour")
    console.open("keys?key=lines")
    console.click("Edit")
    console.edit("mine")
    kv.put("lines", "one\nthree\nfour")
    console.click("Save")
    console.shows("removed the struck-out lines", selector=".theirs")
    assert console.text(".theirs del") == "two\n"
    assert console.text(".theirs pre") == "one\ntwo\nthree\nfour"
    console.page.picture(tmp_path / "removed.png")


def test_enter_in_the_name_of_a_new_key_continues_or_creates(console, kv):
    limit = RequestLimits().key_bytes
    console.open("keys?new=1")
    console.fill("name", "é" * (limit // 2) + "x")
    console.shows(f"The name has {limit + 1:,} bytes, but the limit is {limit:,}.")
    console.page.press("Enter")
    console.page.write("value")
    assert console.typed() == "value"
    assert console.page.tell("document.querySelector('.entry .primary').disabled")
    console.fill("name", "é" * (limit // 2))
    console.page.press("Enter")
    console.shows("value", selector="pre.value")
    assert kv.delete("é" * (limit // 2))


@pytest.mark.parametrize(
    ("before", "after", "shown"),
    [
        ({"about": LONG, "fee": 1}, {"about": LONG, "fee": 2}, ('"fee": 1', '"fee": 2')),
        ({"about": LONG, "fee": 1}, {"about": LONG}, ('"fee": 1', "… }")),
        ({"about": f"{LONG}old"}, {"about": f"{LONG}new"}, ("hand. old", "hand. new")),
        (f"{LONG}old", f"{LONG}new", ("hand. old", "hand. new")),
        (f"{LONG}\nkept\nlast", f"{LONG}\nkept", ("… kept last", "… kept")),
    ],
    ids=["member", "removed member", "string", "text", "removed line"],
)
def test_a_change_late_in_a_value_is_visible(console, kv, before, after, shown, tmp_path):
    for value in (before, after):
        kv.put("late", value if isinstance(value, str) else json.dumps(value))
    console.open("changes?prefix=late")
    console.shows("→", selector=".events .what")
    old, new = console.text(".events .what").split("→")
    assert (shown[0] in old, shown[1] in new) == (True, True), (old, new)
    console.page.picture(tmp_path / "changes.png")


def test_the_cluster_counts_the_leases_that_the_list_shows(console, kv):
    kv.put("expiring", "", ttl=600)
    console.open("cluster")
    console.shows("\n1 lease\n")
    console.click("Leases")
    console.page.until("document.querySelectorAll('[data-view=leases] tbody tr').length === 1")
    kv.delete("expiring")


def test_the_cluster_counts_only_the_backlog_that_the_user_may_read(console, kv):
    for name in ("mine", "hidden", "hidden/too"):
        kv.put(f"kvraft/once/{name}/1", '{"state": "failed", "token": 1}')
    layout = Layout("mail", 1, 1.0, 1.0)
    kv.put(layout.key("dead", "a", 3), "body")
    kv.put(layout.error("a"), "why")
    console.open("cluster")
    console.shows("3 unfinished runs and 1 dead letter need attention")
    kv.access.set_role("alice", ["read kvraft/once/mine/"])
    console.shows("1 unfinished run needs attention")
    kv.access.set_role("alice", ["read other/"])
    console.page.until("document.querySelector('.verdict') && !document.querySelector('.backlog')")


def test_contention_counts_the_holder_and_the_waiters(console, kv):
    def wait():
        with kv.lock("busy"):
            pass

    console.open("contention", "root")
    with ThreadPoolExecutor(3) as pool, kv.lock("busy"):
        waiters = [pool.submit(wait) for _ in range(3)]
        console.shows("3", selector="[data-title='Waiting now']")
        counts = [console.text(f"[data-title={each}]").strip() for each in ("Grants", "Waits")]
    assert [each.result() for each in waiters] == [None] * 3
    assert counts == ["1", "3"]
