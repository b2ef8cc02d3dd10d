"""The console in a real browser, before three real nodes."""
# ruff: noqa: F811 - tests name the imported fixtures

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft.replica.stats.contention import TRACKED
from kvraft_client import Client
from kvraft_client.idempotency import idempotent
from tests.harness.cluster import Cluster
from tests.support.console.console_page import (  # noqa: F401 - fixtures
    NEEDS_BROWSER,
    ODD_KEYS,
    console,
    expect_complaint,
    script_errors,
    tab,
)
from tests.support.console.site import NETWORK

pytestmark = NEEDS_BROWSER
MANY = 10_000
BROWSE_S = 3.0
"""For a page of names, on a busy machine; alone it takes a tenth of a second."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("nodes"), http=True, options=["--rejoin=false"]
    ) as cluster:
        yield cluster.start()


@pytest.fixture(scope="module")
def kv(cluster):
    with Client(cluster.endpoints) as kv:
        yield kv


def test_a_store_that_is_full_by_memory_is_shown_as_full(console):
    console.open("cluster")
    console.shows("of 512 MiB")
    assert "by memory" not in console.text()
    console.page.tell(
        "real = fetch; window.fetch = async (path, given) => {"
        "  const answer = await real(path, given);"
        "  if (!String(path).includes('Status')) return answer;"
        "  const status = await answer.json();"
        "  status.counters.store_used_permille = '1000';"
        "  return Response.json(status);"
        "}"
    )
    console.shows("of 512 MiB, 100 % full by memory")


@pytest.mark.tier("slow")
def test_every_view(console, kv, tmp_path):
    """Leaves a picture of each in pytest's folder."""

    def picture(view):
        console.page.picture(tmp_path / f"{view}.png")

    with kv.lock("jobs/report", owner="worker-1"):
        kv.put("session/one", "1", ttl=600)
        console.open("cluster")
        console.shows("is the leader", "n1", "n2", "n3", "leader", "of 512 MiB")
        picture("cluster")
        console.click("Keys")
        console.shows("session/", "New key")
        console.click("session/")
        console.click("one")
        console.shows("Expires", "in 9 min", selector=".entry")
        picture("keys")
        console.click("Locks")
        console.shows("jobs/report", "worker-1", "has held it for", "token")
        picture("locks")
        console.click("lease", ".lock")
        console.shows("Expires in")
        picture("leases")
        console.click("Contention")
        console.shows("Keys with conflicting writes")
        picture("contention")
        console.click("Changes")
        console.shows("Live", "session/one")
        kv.put("session/two", "2")
        console.shows("session/two")
        picture("changes")
        console.page.tell("history.back()")
        console.shows("Contention")


def test_a_lock_shows_its_waiters_and_their_blockers(console, cluster, kv):
    def wait():
        with Client(cluster.endpoints) as other, other.lock("deploy", owner="bob"):
            pass

    with ThreadPoolExecutor() as pool:
        with kv.lock("deploy", owner="alice"):
            waiter = pool.submit(wait)
            console.open("locks?prefix=dep")
            console.shows("alice", "bob", "behind alice")
            console.click("Contention")
            console.shows("bob → alice")
        waiter.result()


def test_a_hot_key_is_shown_with_its_turns(console, cluster):
    is_shown = threading.Event()

    def slowly(value):
        time.sleep(0.05)
        return b"%d" % (int(value or 0) + 1)

    def repeat():
        with Client(cluster.endpoints, timeout=60) as kv:
            while not is_shown.is_set():
                kv.modify("turns/hot", slowly)

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(repeat) for _ in range(3)]
        try:
            console.open("locks?prefix=turns/")
            console.shows("Turns on hot keys", "turns/hot", "No lock in use has this prefix")
        finally:
            is_shown.set()
        for each in writers:
            each.result()


def test_a_request_for_several_locks_names_its_blocker_on_the_free_one(console, cluster, kv):
    def wait():
        with Client(cluster.endpoints) as other, other.lock(["both/a", "both/b"], owner="bob"):
            pass

    with ThreadPoolExecutor() as pool:
        with kv.lock("both/b", owner="alice"):
            waiter = pool.submit(wait)
            console.open("locks?prefix=both/a")
            console.shows("bob", "behind alice, for another lock")
        waiter.result()


def test_the_replays_of_idempotent_requests_are_no_conflicts(console, cluster, kv):
    @idempotent("charge", key="order", endpoints=cluster.endpoints)
    def charge(order):
        return order

    for number in range(9):
        assert charge("17") == "17"
        kv.try_cas(
            "replayed/stock", "", expect_value="x", idempotency_key=f"replayed-{number // 3}"
        )
    for _ in range(2):
        kv.try_cas("replayed/last", "", expect_value="x")
    console.open("contention?own=1")
    console.shows("replayed/last")  # the node has counted all earlier calls

    assert console.text("table").partition("replayed/stock")[2].split()[0] == "3"
    assert "kvraft/once/" not in console.text("table")


def test_a_conflict_rate_leaves_out_the_estimated_conflicts(console, kv):
    keys = [b"displaced/%d" % number for number in range(TRACKED + 1)]
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda key: kv.try_cas(key, "", expect_value="x"), keys))
    console.open("contention")
    console.shows("1 to 2", "100 %")
    assert "200 %" not in console.text("table")


def test_a_lease_is_revoked_once_though_the_answer_is_lost(console, kv):
    lease = kv.leases.grant(600).lease_id
    for name in ("one", "two"):
        kv.put(f"leased/{name}", "", lease=lease)
    console.open(f"leases?lease={lease}")
    console.click("Revoke")
    console.shows("deletes 2 keys", "leased/one", "leased/two", selector="dialog")
    console.page.press("Enter")  # cancels
    console.page.until("!document.querySelector('dialog')")
    assert kv.get("leased/one") is not None
    console.page.tell(
        "real = fetch; window.fetch = async (path, given) => {"
        "  const answer = await real(path, given);"
        "  if (!path.endsWith('/Revoke')) return answer;"
        "  window.fetch = real;"
        "  throw new TypeError('lost');"
        "}; 0"
    )
    console.click("Revoke")
    console.click("Revoke", "dialog")
    console.shows("revoked, and 2 keys deleted", selector="dialog")
    assert kv.get("leased/one") is None
    console.click("Close", "dialog")
    console.shows("This lease has expired or was revoked")
    console.click("Close", ".panel")
    console.open("leases")  # a poll that is still in flight would report another 404 later
    expect_complaint(console, "404")


@pytest.mark.parametrize("reloads", [False, True])
def test_an_action_outlives_its_dialog(console, kv, reloads):
    lease = kv.leases.grant(600).lease_id
    console.open(f"leases?lease={lease}")
    console.page.tell(
        "real = fetch; window.fetch = async (path, given) => {"
        "  const answer = await real(path, given);"
        "  if (path.endsWith('/Revoke')) await new Promise((go) => (window.release = go));"
        "  return answer;"
        "}; 0"
    )
    console.click("Revoke")
    console.shows("unless it is renewed", selector="dialog")
    console.click("Revoke", "dialog")
    console.page.until("!!window.release")
    console.go("locks")
    console.shows(f"lease {lease} Revoking…", selector="#writes")
    console.page.tell("location.reload()" if reloads else "release()")
    console.shows(f"lease {lease} Revoked." if reloads else "is revoked", selector="#writes")
    console.click("Dismiss")
    assert console.text("#writes") == ""
    console.page.complaints[:] = script_errors(console.page)  # a poll may have missed the lease


def test_a_lock_is_released_only_for_the_holder_that_was_shown(console, kv):
    alice = kv.lock("stuck", owner="alice")
    alice.acquire()
    console.open("locks?prefix=stuck")
    console.click("Free")
    console.shows("alice holds it", "frees 1 lock", selector="dialog")
    alice.release()
    bob = kv.lock("stuck", owner="bob")
    bob.acquire()
    console.click("Free", "dialog")
    console.shows("Not freed: this holder no longer holds the lock", selector="dialog")
    expect_complaint(console, "409")
    console.click("Close", "dialog")
    console.shows("bob")
    assert kv.check_fence("stuck", bob.token)
    console.click("Free")
    console.click("Free", "dialog")
    console.shows("is revoked", selector="dialog")
    assert not kv.check_fence("stuck", bob.token)
    console.page.press("Enter")
    console.page.until("document.activeElement.id === 'view'")
    console.shows("No lock in use has this prefix.")


def test_only_the_shown_keys_of_a_folder_are_deleted(console, kv):
    def fill(number):
        with kv.transaction() as txn:
            for each in range(number):
                txn.put(f"heap/{each:03}", "")

    def ask():
        console.click("Delete folder")
        console.page.until("document.activeElement.id === 'typed'")

    def refused(text):
        console.page.press("Enter")
        console.shows(text, selector="dialog")
        console.click("Close", "dialog")
        console.page.until("!document.querySelector('dialog')")

    kv.put("heap", "beside it")
    fill(255)
    console.open("keys?prefix=heap/")
    ask()
    console.page.write("25")
    console.page.press("Enter")
    assert console.text("dialog button") == "Delete"  # it still asks
    console.page.write("5")
    kv.put("heap/007", "changed")
    refused("Not deleted: somebody has just changed heap/007")
    ask()
    console.page.write("255")
    kv.put("heap/deeper/one", "")
    refused("Not deleted: somebody has just added or deleted a key")
    console.click("Delete folder")
    console.shows("Not deleted: it has more than 255 keys", selector="dialog")
    console.click("Close", "dialog")
    kv.delete("heap/000")
    ask()
    console.page.write("255")
    console.page.press("Enter")
    console.shows("255 keys deleted", selector="dialog")
    console.click("Close", "dialog")
    console.shows("No key has this prefix.")
    assert [entry.key for entry in kv.list("heap")] == [b"heap"]


def test_typing_narrows_the_list_and_keeps_the_focus(console, kv):
    for name in ("apple", "apricot", "banana"):
        kv.put(f"fruit/{name}", "")
    console.open("keys?prefix=fruit/")
    console.shows("banana", selector=".names")
    console.page.tell("document.getElementById('search').focus()")
    for text, left in (("a", 3), ("p", 2), ("p", 1)):
        console.page.write(text)
        console.page.until(f"document.querySelectorAll('.names li').length === {left}")
        assert console.page.tell("document.activeElement.id") == "search"
    console.click("fruit/")
    console.shows("banana", selector=".names")
    console.fill("search", "fruit/apr")
    console.page.until("document.querySelector('.names')?.innerText === 'apricot'")


def test_changes_go_on_without_a_gap(console, kv):
    console.open("changes?prefix=news/")
    console.shows("Live")
    kv.put("news/1", "seen")
    console.shows("seen")
    console.click("Pause")
    kv.put("news/2", "while paused")
    console.shows("Paused, 1 new")
    assert "while paused" not in console.text()
    console.click("Resume")
    console.shows("while paused")
    console.hide("true")
    kv.put("news/3", "while hidden")
    kv.delete("news/1")
    console.hide("false")
    console.shows("while hidden", "seen → deleted")
    assert console.text(".events").count("news/") == 4


def test_more_windows_than_a_browser_has_connections_follow_changes(console, kv):
    """It opens six to a host; a stream gives way to what waits for one."""
    console.open("cluster")
    console.page.tell(
        "seen = []; answers = 0; streams = new AbortController();"
        "for (let number = 0; number < 8; number += 1) {"
        "  import(`/console/api.js?${number}`).then(({ call, follow }) => {"
        "    const changed = ({ entry }) => seen.push(`${number} ${entry.value}`);"
        "    const state = (news) => news === 'live' && call('ClusterService/Members').then("
        "      () => (answers += 1));"
        "    follow('prefix=room/', 0, { signal: streams.signal, changed, state });"
        "  });"
        "} 0"
    )
    console.page.until("answers >= 8")
    kv.put("room/key", "new")
    console.page.until("new Set(seen).size === 8 && seen.length === 8")
    console.page.tell("streams.abort()")
    assert console.text("#notice") == ""


def test_a_browser_of_2022_is_enough(console, kv):
    kv.put("phone/key", "there")
    script = "delete AbortSignal.any; delete AbortSignal.timeout"
    added = console.page.call("Page.addScriptToEvaluateOnNewDocument", source=script)
    try:
        console.open("keys?prefix=phone/&key=phone/key")
        console.shows("there", selector=".value")
        console.click("Cluster")
        console.shows("is the leader")
    finally:
        console.page.call("Page.removeScriptToEvaluateOnNewDocument", **added)


def test_a_page_that_cannot_begin_says_what_it_needs(console):
    block = {"urls": ["*/console/main.js*"]}
    console.page.call("Network.setBlockedURLs", **block)
    try:
        console.open("cluster")
        console.shows("a browser of 2022 or later")
    finally:
        console.page.call("Network.setBlockedURLs", urls=[])


def test_markup_in_stored_values_never_runs(console, kv):
    for key in ODD_KEYS:
        kv.put(key, "<script>ran = 1</script>")
    for view in ("keys?prefix=odd/", "changes?prefix=odd/"):
        console.open(view)
        console.shows("<img src=x" if view.startswith("keys") else "<script>ran = 1</script>")
        assert console.page.tell("typeof ran") == "undefined"
    console.page.visit(f"http://{console.node.http}/v1/kv?key=odd/")
    assert console.text("body") == "<script>ran = 1</script>"
    assert console.page.tell("typeof ran") == "undefined"


def test_the_leader_is_killed_while_a_key_is_edited(console, cluster, kv):
    kv.put("config/leader", "old")
    leads = kv.status()[0].leader
    leader, follower = sorted(cluster.nodes, key=lambda node: node.name != leads)[:2]
    console.open("keys?prefix=config/&key=config/leader", follower)
    console.click("Edit")
    console.edit("new")
    leader.kill()
    console.click("Save")
    console.shows("Edit")
    entry = kv.get("config/leader")
    assert (entry.value, entry.version) == (b"new", 2)
    console.click("Cluster")
    console.shows(f"{leader.name} does not respond", "It cannot lose another node.")
    cluster.start()
    console.page.until("!document.getElementById('view').innerText.includes('not respond')")
    console.page.complaints.clear()  # a request may have been refused for want of a leader


def open_the_leader(console, cluster, kv):
    """Open the page of the node that leads, and return all nodes, that one first."""
    while True:  # on a busy machine another one may take over meanwhile
        leads = kv.status()[0].leader
        nodes = sorted(cluster.nodes, key=lambda node: node.name != leads)
        console.open("cluster", nodes[0])
        console.page.until("!!document.querySelector('.verdict')")
        if f"{leads} (this node) is the leader" in console.text(".verdict"):
            return nodes


def test_the_cluster_is_not_shown_as_healthy_while_a_node_hangs(console, cluster, kv):
    leader, follower, hanging = open_the_leader(console, cluster, kv)
    console.shows("Healthy", "all 3 nodes are in contact")
    hanging.pause()
    try:
        console.shows(f"{hanging.name} does not respond", "has not responded for")
        kv.put("lag", "")
        lagging = "[...document.querySelectorAll('[data-title=Lag]')].filter("
        lagging += "(cell) => /entr/.test(cell.innerText)).map((cell) => cell.parentNode.key)"
        console.page.until(f"{lagging}.join() === '{hanging.name}'")
        console.open("cluster", follower)
        console.shows(f"{leader.name} is the leader", f"{hanging.name} does not respond")
        assert "Healthy" not in console.text()
    finally:
        hanging.resume()


def tell_members(console, voters, learners="", down="", **more):
    """Let the page hear from n1 of other members, without a reload."""
    names = sorted({*voters.split(), *learners.split()})
    status = {
        "header": {"node": "n1"}, "role": "ROLE_LEADER", "leader": "n1", "quorumReachable": True,
        "voters": voters.split(), "learners": learners.split(), "problems": [],
        "peers": [{"name": each, "connected": each not in down} for each in names if each != "n1"],
    }  # fmt: skip
    members = [
        {"name": name, "commandVersion": 4, "diskId": "0f"}
        if name in voters
        else {"name": name, "commandVersion": 1, "waitsFor": "the newest data"}
        for name in names
    ]
    told = {"Status": status | more, "Members": {"members": members}}
    console.page.tell(
        f"window.told = {json.dumps(told)}; window.real ??= window.fetch;"
        "window.fetch = async (url, options) => {"
        "  const answer = await real(url, options);"
        "  const news = told[String(url).match(/ClusterService.(\\w+)/)?.[1]];"
        "  return news ? Response.json({ ...(await answer.json()), ...news }, answer) : answer;"
        "}; 0"
    )


def test_learners_and_an_even_number_of_voters_are_shown(console, cluster):
    console.open("cluster", cluster.nodes[0])
    tell_members(console, "n1 n2 n3", "n4 n5", down="n4 n5")
    console.shows("all 3 voters are in contact", "n4 and n5 are learners", selector=".verdict")
    console.shows("learner", "waits for the newest data", selector="table")
    assert "older version" not in console.text()
    tell_members(console, "n1 n2 n3", "n4 n5", down="n3")
    console.shows("n3 does not respond", "It cannot lose another node", selector=".verdict")
    tell_members(console, "n1 n3 n4 n5")
    console.shows("Serving, with problems", "4 voters tolerate no more failures than 3")
    assert "n2" not in console.text("table")


def test_a_node_without_a_vote_does_not_tell_of_a_lost_majority(console, cluster):
    console.open("cluster", cluster.nodes[0])
    waiting = {"role": "ROLE_REJOINING", "leader": None, "quorumReachable": False}
    tell_members(console, "", **waiting)
    console.shows("Not a member yet", "kvraft member add", selector=".verdict")
    assert "copying" not in console.text()
    tell_members(console, "n2 n3 n4", "n1", **waiting)
    console.shows("n1 is a learner", selector=".verdict")
    assert "No quorum" not in console.text()


def test_without_a_majority_the_page_does_not_claim_that_nothing_changed(console, cluster, kv):
    kv.put("config/majority", "1", ttl=600)
    first, *others = cluster.nodes
    with first.client() as at_first:
        assert at_first.get("config/majority").value == b"1"  # it may be the last to have it
    cluster.kill(others)
    console.open("cluster", first)
    console.shows("No quorum")
    console.click("Changes")
    console.shows("Connecting")
    assert "No changes yet" not in console.text()
    console.click("Locks")
    console.shows("Refresh failed: no majority", selector="#notice")
    assert console.text() == "Locks"
    console.page.tell("location.hash = 'keys?prefix=config/&key=config/majority'")
    console.shows("majority", selector=".names")
    console.shows("1", selector=".value")
    console.shows("cannot load versions without a quorum", selector=".history")
    console.shows("Showing its local data, as of", selector="#notice")
    console.go("keys?search=MAJOR")
    console.page.until("document.querySelector('.names .name')?.innerText === 'config/majority'")
    console.shows("Showing its local data, as of", selector="#notice")
    console.click("Changes")
    cluster.start()
    console.shows("Live", "config/majority")
    kv.delete("config/majority")
    console.page.complaints.clear()  # requests were refused


def is_dimmed(console, selector):
    return console.page.tell(
        f"(function dim(it) {{ return !!it && (getComputedStyle(it).opacity < 1"
        f" || dim(it.parentElement)) }})(document.querySelector('{selector}'))"
    )


def test_writes_at_an_isolated_node_end_with_their_true_outcome(console, cluster, kv):
    first, *others = cluster.nodes
    for name in ("sent", "unsent", "deleted"):
        kv.put(f"isolated/{name}", "old")
    console.open("changes", first)
    console.page.tell(f"{NETWORK}; network.plan = {{ hold: 'request' }}")
    console.go("keys?key=isolated/sent")
    console.click("Edit")
    console.edit("new")
    console.click("Save")
    console.page.until("!!network.release")
    console.go("changes")
    console.shows("Live")
    cluster.kill(others)
    console.shows("Interrupted")
    console.go("contention")
    console.shows("Contended locks")
    console.shows("cannot reach a quorum", selector="#notice")
    console.go("keys?key=isolated/unsent")
    console.click("Edit")
    console.edit("new")
    console.click("Save")
    console.shows("Still saving: no majority", selector=".entry")
    assert (is_dimmed(console, ".list"), is_dimmed(console, ".editor p")) == (True, False)
    console.go("keys?key=isolated/deleted")
    console.shows("isolated/deleted", selector=".entry h2")
    console.click("Delete", ".entry")
    console.click("Delete", "dialog")
    console.shows("Still deleting: no majority", selector=".entry")
    console.go("cluster")
    console.page.tell("now = Date.now; Date.now = () => now() + 30_000; network.release()")
    console.shows(
        "isolated/sent It is unknown whether it was saved",
        "isolated/unsent Not saved: no majority",
        "isolated/deleted Not deleted: no majority",
        selector="#writes",
    )
    cluster.start()
    console.shows("isolated/sent Not saved", selector="#writes")
    assert [entry.value for entry in kv.list("isolated/")] == [b"old"] * 3
    console.page.complaints.clear()  # requests were refused


def test_the_node_goes_away_and_comes_back(console, cluster, kv):
    kv.put("config/away", "old")
    console.open("keys?prefix=config/&key=config/away")
    console.click("Edit")
    console.edit("new")
    console.node.kill()
    console.shows("The node has not responded since", selector="#notice")
    console.shows("config/")
    cluster.start()
    console.page.until("document.getElementById('notice').innerText === ''")
    console.click("Save")
    console.shows("Edit")
    assert kv.get("config/away").value == b"new"
    console.page.complaints.clear()  # the browser reports each attempt


def test_a_stopped_node_is_not_called_healthy(console, cluster, tmp_path):
    console.open("cluster")
    console.shows("in contact", selector=".verdict")
    console.node.kill()
    console.shows("State unknown", selector=".verdict")
    assert not console.page.tell("!!document.querySelector('#view .dot.good')")
    console.page.picture(tmp_path / "stopped.png")
    cluster.start()
    console.shows("in contact", selector=".verdict")
    console.page.complaints.clear()  # the browser reports each attempt


def test_going_back_returns_to_the_place_in_the_list(console, kv):
    for number in range(60):
        kv.put(f"way/{number:02}", "שלום.")
    console.page.size(360, 700)
    console.open("keys?prefix=way/")
    console.click("50")
    console.shows("Edit")
    assert (
        console.page.tell("getComputedStyle(document.querySelector('.value')).direction") == "rtl"
    )
    console.page.tell("history.back()")
    console.page.until("document.activeElement.innerText === '50'")
    assert console.page.tell("scrollY") > 700


def test_the_keyboard_is_enough(console, kv):
    kv.put("board/first", "")
    kv.put("board/key", "old")
    console.open("keys?prefix=board/")
    console.shows("key", selector=".names")
    page = console.page

    def tab_to(text):
        for _ in range(40):
            page.press("Tab")
            focused = page.tell("document.activeElement.innerText")
            outline = page.tell("getComputedStyle(document.activeElement).outlineStyle")
            assert outline != "none", f"the focus cannot be seen on {focused}"
            if focused == text:
                return
        raise AssertionError(f"the Tab key never reaches {text}")

    tab_to("first")
    page.press("ArrowDown")
    page.press("Enter")
    console.shows("old", selector=".value")
    page.press("Escape")
    page.until("document.activeElement.innerText === 'key'")
    page.press("Enter")
    console.shows("old", selector=".value")
    tab_to("Edit")
    page.press("Enter")
    console.edit("new")
    tab_to("Save")
    page.press("Enter")
    console.shows("new", selector=".value")
    assert kv.get("board/key").value == b"new"


CONTRAST = """(() => {
  const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
  const over = (colours) => {
    canvas.clearRect(0, 0, 1, 1);
    for (const colour of colours) { canvas.fillStyle = colour; canvas.fillRect(0, 0, 1, 1); }
    return canvas.getImageData(0, 0, 1, 1).data;
  };
  const light = (rgb) => [0.2126, 0.7152, 0.0722].reduce((sum, part, index) => {
    const value = rgb[index] / 255;
    return sum + part * (value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4);
  }, 0);
  const found = [];
  for (const element of document.querySelectorAll("body *")) {
    const hasText = [...element.childNodes].some((each) => each.nodeValue?.trim());
    if (!hasText || !element.checkVisibility() || element.disabled) continue;
    const below = [];
    for (let each = element; each; each = each.parentElement) {
      below.unshift(getComputedStyle(each).backgroundColor);
    }
    const ground = light(over(below));
    const ink = light(over([...below, getComputedStyle(element).color]));
    const ratio = (Math.max(ground, ink) + 0.05) / (Math.min(ground, ink) + 0.05);
    if (ratio < 4.5) found.push(`${element.innerText.slice(0, 40)}: ${ratio.toFixed(2)}`);
  }
  return found;
})()"""


READ = (
    ("cluster", "is the leader"), ("keys?prefix=wide/", "json"), ("keys?key=wide/json", "Edit"),
    ("keys?prefix=wide/&new=1", "Create"), ("locks", "Locks"), ("leases", "Expires in"),
    ("contention", "Keys with"), ("changes", "Live"), ("runs", "Dead letters"),
)  # fmt: skip


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_every_view_fits_on_a_phone(console, kv, scheme):
    kv.put("wide/" + "x" * 300, "y" * 300)
    kv.put("wide/json", '{"a": 1}', ttl=600)
    console.page.scheme(scheme)
    console.open("cluster")
    for width in (360, 1280):
        console.page.size(width, 700)
        for fragment, text in READ:
            console.page.tell(f"location.hash = {json.dumps(fragment)}")
            console.shows(text)
            assert console.page.tell("document.documentElement.scrollWidth") <= width, fragment
            assert console.page.tell(CONTRAST) == [], fragment
        console.page.tell("location.hash = 'keys?prefix=wide/'")
        console.click("Delete folder")
        console.shows("This deletes 2 keys", selector="dialog")
        assert console.page.tell("document.querySelector('dialog').scrollWidth") <= width - 32
        assert console.page.tell(CONTRAST) == []
        console.click("Cancel", "dialog")


def test_many_keys_browse_quickly(console, kv):
    def fill(first):
        with kv.transaction() as txn:
            for number in range(first, first + 250):
                txn.put(f"many/{10 * number // MANY}/{number:05}", "")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(fill, range(0, MANY, 250)))

    def browse():
        """Return the longest wait for a page."""
        console.open("keys")
        console.shows("many/")
        waits = []
        for folder, last in (("many/", "9/"), ("7/", "07099"), ("Show more", "07199")):
            begun = time.monotonic()
            console.click(folder, "#view")
            console.shows(last, selector=".names")
            waits.append(time.monotonic() - begun)
        return max(waits)

    assert any(browse() < BROWSE_S for _ in range(3))  # the machine itself may halt for a while
    assert console.page.tell("document.querySelectorAll('.names li').length") == 200
