"""The console's editor in a real browser: directly, over TLS, and behind the manual's nginx."""
# ruff: noqa: F811 - tests name the imported fixtures

import json
from urllib.parse import quote

import pytest

from tests.harness.waiting import until
from tests.support.console.console_page import (  # noqa: F401 - a fixture
    NEEDS_BROWSER,
    ODD_KEYS,
    expect_complaint,
    tab,
)
from tests.support.console.site import (  # noqa: F401 - fixtures
    ALL_KEYS,
    FRONTS,
    console,
    kv,
    site_behind,
)

pytestmark = NEEDS_BROWSER


@pytest.fixture(scope="module", params=FRONTS)
def site(request, tmp_path_factory):
    with site_behind(request.param, tmp_path_factory.mktemp("site")) as site:
        yield site


def editing(console, key, stored, typed, **options):
    console.site.kv.put(key, stored, **options)
    console.open(f"keys?key={key}")
    console.click("Edit")
    console.edit(typed)


def saved(console):
    console.shows("Saved.", selector="#writes")
    console.shows("Edit", selector=".entry")


# -- One state for each edit


def test_save_stores_the_text_on_the_page_after_the_view_is_opened_again(console, kv):
    editing(console, "state/one", "old", "limit=1")
    kv.access.set_role("alice", [*ALL_KEYS, "lock a"])
    console.refresh()
    console.page.write("0")
    for mode in ("off", "on"):
        kv.access.set_mode(mode)
        console.refresh()
        assert console.typed() == "limit=10"
    console.go("keys?prefix=state/&key=state/one")
    console.shows("state/", selector=".crumbs")
    console.page.write("00")
    assert console.typed() == "limit=1000"
    console.click("Save")
    saved(console)
    assert kv.get("state/one").value == b"limit=1000"


def test_a_conflict_survives_a_reload_and_another_view(console, kv):
    editing(console, "state/conflict", "old", "mine")
    kv.put("state/conflict", "theirs")
    console.click("Save")
    console.shows("Not saved", "Save mine")
    console.reload()
    console.shows("Not saved", "theirs", "Save mine", selector=".editor")
    console.click("Leases")
    console.shows("state/conflict Not saved", selector="#writes")
    kv.put("state/conflict", "unseen")
    console.page.tell("history.back()")
    console.shows("Stored earlier", "theirs", selector=".theirs")
    console.click("Save mine")
    console.shows("Stored now", "unseen", selector=".theirs")
    assert (console.typed(), kv.get("state/conflict").value) == ("mine", b"unseen")


def test_a_double_click_does_not_overwrite_a_conflict(console, kv):
    editing(console, "state/double", "old", "mine")
    kv.put("state/double", "theirs")
    console.click("Save")
    console.shows("Save mine")
    button = "document.querySelector('.editor .primary')"
    console.page.tell(f"{button}.dispatchEvent(new MouseEvent('click', {{ detail: 2 }}))")
    assert "Not saved" in console.text(".editor")


def test_unsaved_text_is_shown_only_to_its_user(console):
    editing(console, "state/private", "old", "secret 1")
    console.go("keys?prefix=state/&new=1")
    console.fill("name", "state/secret 2")
    console.fill("mine", "secret 3")
    console.log_in_as("bob")
    console.shows("New key", selector=".entry")
    assert "secret" not in console.everything()
    console.go("keys?key=state/private")
    console.shows("Versions")
    assert "secret" not in console.everything()
    console.log_in_as("alice")
    console.page.until("document.getElementById('mine')?.value === 'secret 1'")


def test_a_new_edit_leaves_the_kept_text_alone(console, kv):
    editing(console, "state/kept", "old", "an hour of work")
    kv.put("state/kept", "theirs")
    console.click("Save")
    console.click("Keep theirs")
    console.shows("theirs", selector=".value")
    console.click("Edit")
    console.page.write("x")
    console.click("Save")
    saved(console)
    console.click("Continue editing")
    assert console.typed() == "an hour of work"


def test_a_cancelled_new_key_stays_in_its_folder(console):
    console.open("keys?prefix=here/&new=1")
    console.fill("name", "here/name")
    console.fill("mine", "value")
    console.click("Cancel")
    console.page.until("!document.getElementById('name')")
    console.go("keys?prefix=there/&new=1")
    console.page.until("document.getElementById('name')?.value === 'there/'")
    assert console.typed() == ""


def test_a_draft_of_another_cluster_is_compared_before_it_is_saved(console, kv):
    editing(console, "state/redo", "stored", "mine")
    console.page.tell(
        "drafts = JSON.parse(sessionStorage['kvraft-drafts']); drafts.records[0].cluster = 'ab';"
        "sessionStorage['kvraft-drafts'] = JSON.stringify(drafts)"
    )
    console.reload()
    console.click("Save")
    console.shows("stored", selector=".theirs")
    console.click("Save mine")
    saved(console)
    assert kv.get("state/redo").version == 2


# -- True reports


@pytest.mark.parametrize("lose", [None, "request", "response"])
def test_equal_bytes_do_not_make_a_refused_save_a_success(console, kv, lose):
    editing(console, "report/stock", "5", "4")
    theirs = kv.put("report/stock", "4").mod_revision
    console.disturb(lose=lose)
    console.click("Save")
    console.shows("Not saved: somebody has changed this key", selector=".entry")
    assert kv.get("report/stock").mod_revision == theirs


def test_equal_bytes_do_not_make_a_refused_creation_a_success(console, kv):
    kv.put("report/seat", "taken")
    console.open("keys?new=1")
    console.fill("name", "report/seat")
    console.fill("mine", "taken")
    console.click("Create")
    console.shows("Not created", "Show it", selector=".entry")


def test_an_applied_save_is_reported_although_its_retry_is_forbidden(console, kv):
    editing(console, "report/right", "old", "mine")
    console.disturb(hold="response", lose="response", answer=502)
    console.click("Save")
    console.page.until("!!network.release")
    kv.put("report/right", "overwritten")
    kv.access.set_role("alice", ["read *"])
    console.release()
    console.shows("report/right Saved.", selector="#writes")


def test_a_save_that_a_reload_has_cancelled_is_never_applied(console, kv):
    editing(console, "report/late", "old", "mine")
    console.disturb(hold="request")
    console.click("Save")
    console.page.until("!!network.release")
    late = console.page.tell("JSON.stringify({ ...network.last.options, body: 'mine' })")
    path = console.page.tell("network.last.path")
    console.reload()
    console.shows("Not saved: the page was reloaded", selector=".entry")
    send = f"fetch({json.dumps(path)}, {{ ...{late}, signal: null }})"
    console.page.tell(f"{send}.then((it) => it.json()).then((it) => (window.late = it.reason))")
    console.page.until("window.late === 'ABANDONED'")
    assert (console.typed(), kv.get("report/late").value) == ("mine", b"old")


@pytest.mark.parametrize("change", ["time", "mode"])
def test_the_outcome_is_unknown_if_the_store_may_not_find_the_request(console, kv, change):
    editing(console, "report/unknown", "old", "mine")
    console.disturb(hold="request", lose="request", answer=200)
    console.click("Save")
    console.page.until("!!network.release")
    try:
        if change == "time":
            console.page.tell("now = Date.now; Date.now = () => now() + 600_000")
        else:
            kv.access.set_mode("off")
        console.release()
        console.shows("It is unknown whether it was saved", selector=".entry .said")
    finally:
        kv.access.set_mode("on")


def test_a_pending_delete_and_its_failure_are_shown_in_another_view(console, kv):
    kv.put("report/delete", "old")
    console.open("keys?key=report/delete")
    console.disturb(hold="request")
    console.click("Delete", ".entry")
    console.click("Delete", "dialog")
    console.shows("Deleting…", selector=".entry")
    console.click("Leases")
    console.shows("report/delete Deleting…", selector="#writes")
    kv.put("report/delete", "new")
    console.release()
    console.shows("report/delete Not deleted: somebody has just changed", selector="#writes")


# -- Leases and layout


def test_a_key_that_expires_during_an_edit_is_reported_as_expired(console, kv):
    editing(console, "lease/expires", "old", "mine", ttl=600)
    console.shows("The key expires in ", selector=".editor")
    kv.put("lease/expires", "old", ttl=1)
    until(lambda: kv.get("lease/expires") is None)
    console.click("Save")
    console.shows("this key has expired since", "the new key will never expire")
    console.click("Save mine")
    saved(console)
    assert not kv.get("lease/expires").lease_id


def test_a_conflict_shows_that_only_the_lease_has_changed(console, kv):
    editing(console, "lease/added", "old", "mine")
    kv.put("lease/added", "old", ttl=600)
    console.click("Save")
    console.shows("The value is the same", "has given the key a lease", "The key expires in ")


@pytest.mark.parametrize(
    ("stored", "typed", "expected"),
    [
        ('{"a":1}', '{\n  "a": 1,\n  "b": [1, "x y"]\n}', '{"a":1,"b":[1,"x y"]}'),
        ('{"a": 1}', '{\n  "a": [1,2]\n}\n', '{"a": [1, 2]}'),
        ('{"a":1}', '{"a":  2}', '{"a":  2}'),
        ('{\n"a":1}', '{\n\t"a": [1,2]}', '{\n\t"a": [1,2]}'),
    ],
    ids=["compact", "spaced", "typed-on-one-line", "stored-on-two-lines"],
)
def test_only_json_that_was_stored_on_one_line_is_joined(console, kv, stored, typed, expected):
    editing(console, "layout", stored, typed)
    assert ("stored on one line" in console.text(".editor")) is (typed != expected)
    console.click("Save")
    saved(console)
    assert kv.get("layout").value.decode() == expected


# -- Refusals and unusual data


def test_an_edit_does_not_overwrite_another_one(console, kv):
    kv.put("config/limits", "workers = 4\nqueue = 9\n", ttl=600)
    lease = kv.get("config/limits").lease_id
    console.open("keys?prefix=config/&key=config/limits")
    console.click("Edit")
    console.edit("workers = 5\n")
    kv.put("config/limits", "workers = 8\nqueue = 9\n", keep_lease=True)
    console.shows("Somebody has just changed this key")
    console.click("Cancel")
    console.shows("workers = 8", selector=".value")
    console.click("Edit")
    console.edit("workers = 5\n")
    kv.put("config/limits", "workers = 9\nqueue = 9\n", keep_lease=True)
    console.click("Save")
    console.shows("Not saved", "workers = 9", "Yours")
    assert console.text("mark") == "workers = 9"
    assert kv.get("config/limits").value == b"workers = 9\nqueue = 9\n"
    expect_complaint(console, "412")

    console.click("Save mine")
    console.shows("Edit")
    entry = kv.get("config/limits")
    assert (entry.value, entry.version, entry.lease_id) == (b"workers = 5\n", 4, lease)


def test_a_refusal_says_why_and_can_be_tried_again(console, kv):
    kv.put("rule/number", "7")
    kv.set_invariant("rule/number", maximum=9)
    console.open("keys?prefix=rule/&key=rule/number")
    console.click("Edit")
    console.edit("12")
    console.click("Save")
    console.shows("Not saved: ", "12")
    expect_complaint(console, "409")
    kv.remove_invariant("rule/number")
    console.click("Save")
    console.shows("12", selector=".value")
    assert kv.get("rule/number").value == b"12"


GATEWAY = "new Response('<h1>Bad gateway</h1>', { status: 502 })"
LOGIN = "new Response('<form>Password</form>', { status: 200 })"
FULL = (
    "Response.json({ status: 507, reason: 'NO_SPACE', outcome: 'UNKNOWN',"
    " detail: 'the store is full' }, { status: 507 })"
)


@pytest.mark.parametrize(
    ("answer", "reaches", "said"),
    [
        (GATEWAY, True, ""),  # the answer is lost, and the next attempt gets it
        (LOGIN, True, ""),
        (LOGIN, False, "Not saved: a proxy in front of the node"),
        ("new Response('{}', { status: 403 })", False, "Not saved: a proxy in front"),
        (FULL, False, "Not saved: the store is full"),
        (FULL, True, ""),  # the proxy's first attempt has filled the store
    ],
    ids=["gateway", "login-after", "login-before", "forbidden", "full-before", "full-after"],
)
def test_a_proxys_response_leaves_the_outcome_of_a_save_unknown(console, kv, answer, reaches, said):
    kv.put("proxy/key", "old")
    console.open("keys?prefix=proxy/&key=proxy/key")
    console.click("Edit")
    console.edit("new")
    console.page.tell(
        "real = fetch; window.fetch = async (path, given) => {"
        "  if (given.method !== 'PUT') return real(path, given);"
        f"  if ({json.dumps(reaches)}) await real(path, given);"
        "  window.fetch = real;"
        f"  return {answer};"
        "}; 0"
    )
    console.click("Save")
    console.shows(said or "new", selector=".said" if said else ".value")
    assert kv.get("proxy/key").value == (b"new" if reaches else b"old")
    if said:
        console.click("Save")
        console.shows("new", selector=".value")
        assert kv.get("proxy/key").value == b"new"


def test_a_value_that_is_too_large_is_refused_by_name(console, kv):
    kv.put("large/one", "1")
    console.open("keys?prefix=large/&key=large/one")
    for size in (1_700_000, 3_300_000):
        console.click("Edit")
        console.page.tell(
            f"document.activeElement.value = 'x'.repeat({size});"
            "document.activeElement.dispatchEvent(new Event('input'))"
        )
        console.click("Save")
        is_for_nginx = size > 2 << 20 and console.site.front.startswith("nginx")
        console.shows("Not saved: ", "413" if is_for_nginx else str(size))
        console.click("Cancel")
        expect_complaint(console, "413")


def test_a_key_deleted_meanwhile_is_recreated_only_on_request(console, kv):
    kv.put("config/gone", "1")
    console.open("keys?prefix=config/&key=config/gone")
    console.click("Edit")
    kv.delete("config/gone")
    console.click("Save")
    console.shows("somebody has deleted this key")
    expect_complaint(console, "412")
    console.click("Keep theirs")
    console.shows("There is no such key")
    assert kv.get("config/gone") is None


def test_a_new_key_replaces_no_existing_one(console, kv):
    kv.put("new/there", "old")
    console.open("keys?prefix=new/")
    console.click("New key")
    console.page.until("document.activeElement.id === 'name'")
    console.page.write("there")
    console.click("Create")
    console.shows("already a key of this name")
    expect_complaint(console, "412")
    console.page.tell("document.getElementById('name').focus()")
    console.page.write("/ü")
    console.page.tell("document.getElementById('mine').focus()")
    console.page.write("new")
    console.click("Create")
    console.shows("new/there/ü", "new", selector=".entry h2")
    assert (kv.get("new/there").value, kv.get("new/there/ü").value) == (b"old", b"new")


def test_a_delete_is_asked_for_twice(console, kv):
    kv.put("old/one", "1")
    console.open("keys?prefix=old/&key=old/one")
    console.click("Delete")
    console.page.press("Enter")  # cancels
    console.page.until("!document.querySelector('dialog')")
    assert kv.get("old/one") is not None
    console.click("Delete")
    console.click("Delete", "dialog")
    console.shows("There is no such key")
    assert kv.get("old/one") is None


def test_values_are_not_damaged(console, kv):
    kv.put("raw/binary", b"\x00\xff")
    kv.put("raw/lines", "one\r\ntwo\r\n")
    kv.put("raw/json", '{"id":12345678901234567890}')
    console.open("keys?prefix=raw/&key=raw/binary")
    console.shows("Binary", "00 ff", selector=".entry")
    assert "Edit" not in console.text(".entry")
    console.click("json")
    console.shows('"id": 12345678901234567890', selector=".value")
    console.click("lines")
    console.shows("two", selector=".value")
    console.click("Edit")
    console.edit("one\nthree\n")
    console.click("Save")
    console.shows("Edit")
    assert kv.get("raw/lines").value == b"one\r\nthree\r\n"


def test_a_page_of_another_cluster_changes_nothing(console, kv):
    """The revisions of a recreated cluster could match by coincidence."""
    kv.put("redo/key", "old")
    console.open("keys?prefix=redo/&key=redo/key")
    console.click("Edit")
    console.edit("new")
    console.page.tell(
        "real = fetch; window.fetch = (path, given) => {"
        "  given.headers['Kvraft-Cluster-Id'] = 'ab';"
        "  return real(path, given);"
        "}; 0"
    )
    console.click("Save")
    console.shows("Not saved: the cluster was recreated. Reload this page")
    assert kv.get("redo/key").value == b"old"
    console.click("Cancel")


def test_any_key_can_be_opened_and_edited(console, kv):
    console.open("keys?prefix=odd/")
    for number, key in enumerate(ODD_KEYS):
        markup = f"<img src=x onerror='ran = {number}'>"
        kv.put(key, markup)
        fragment = f"keys?prefix=odd/&key={quote(key)}"
        console.page.tell(f"location.hash = {json.dumps(fragment)}")
        console.shows(markup, selector=".value")
        console.click("Edit")
        console.edit(markup * 2)
        console.click("Save")
        console.shows(markup * 2, selector=".value")
        assert kv.get(key).value.decode() == markup * 2, key
        assert console.page.tell("typeof ran") == "undefined", key
