"""The console as an operator on call uses it, in a real browser before one node with users."""
# ruff: noqa: F811 - tests name the imported fixtures

import json
import shutil
import subprocess
import tarfile
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection

import pytest

from kvraft_client import Client, Unauthenticated
from kvraft_client._records.run_records import answer_of
from kvraft_client.idempotency import Runs
from kvraft_client.recipes import Queue
from tests.harness.cluster import Cluster
from tests.support.console.console_page import NEEDS_BROWSER, console, tab  # noqa: F401 - fixtures
from tests.support.processes.closable import wait_until_closable

pytestmark = NEEDS_BROWSER
PASSWORD = "correct horse battery"
USERS = {"root": "admin", "vera": "viewer", "alice": "prices"}
AXE = "axe-core@4.14.2"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("nodes"), 1, http=True) as cluster:
        yield cluster.start("--cluster", "shop", "--rejoin=false")


@pytest.fixture(scope="module")
def tokens(cluster):
    wait_until_closable(cluster.endpoints)
    with Client(cluster.endpoints) as anybody:
        access = anybody.access
        access.set_role("prices", ["read prices/", "write prices/eu/", "read shared/a/"])
        for user, role in USERS.items():
            access.add_user(user, roles=[role])
        access.set_password("vera", PASSWORD)
        made = {user: access.create_token(user).secret for user in USERS}
    with Client(cluster.endpoints, token=made["root"]) as root:
        root.access.set_mode("on")
    return made


@pytest.fixture(scope="module")
def kv(cluster, tokens):
    with Client(cluster.endpoints, token=tokens["root"]) as kv:
        yield kv


@pytest.fixture
def visit(console, tokens):
    """Open a view as a user who has logged in."""

    def open_as(fragment, user="root"):
        # Only the new page gets the token. The old page keeps polling until it is replaced.
        source = f"sessionStorage.setItem('kvraft-token', '{tokens.get(user, '')}')"
        script = console.page.call("Page.addScriptToEvaluateOnNewDocument", source=source)
        console.open(fragment)
        console.page.call("Page.removeScriptToEvaluateOnNewDocument", **script)
        console.shows(user or "Log in", selector="#session" if user else "#view")

    return open_as


def crash(cluster, tokens, name, key, **options):
    """Leave a run whose process has gone."""
    with closing(Runs(Client(cluster.endpoints, token=tokens["root"]))) as runs:
        runs.begin(name, key, **options)


def bury(kv, prefix, item_id):
    def fail(_body):
        raise ConnectionError("the mail server refused the address")

    queue = Queue(kv, prefix, tries=1)
    queue.add(b'{"to": "bob@example.com"}', item_id)
    queue.work(fail)


def controls(console):
    return console.page.tell(
        "[...document.querySelectorAll('#view :is(button, .button)')].map((it) => it.innerText)"
    )


def confirm(console, verb, said):
    console.shows("In the cluster shop", selector="dialog")
    console.click(verb, "dialog")
    console.shows(said, selector="dialog")
    console.click("Close", "dialog")
    console.page.until("!document.querySelector('dialog')")


def test_the_lock_page_shows_the_holders(console, visit, kv):
    with (
        kv.lock("a-calm", owner="worker-1"),
        kv.lock("kvraft/runs/ab"),
        kv.lock("z-stuck", owner="worker-2", max_hold=0.001),
    ):
        kv.put("tick", "")
        visit("locks")
        console.shows("z-stuck", "worker-2", "held too long", selector=".lock")
        assert "kvraft/runs" not in console.text()
        console.page.tell("document.querySelector('.switch input').click()")
        console.shows("kvraft/runs/ab")
    assert console.page.tell("document.title") == "shop · Locks · kvraft"
    assert console.text("#cluster") == "shop"


def test_the_leases_of_one_user_are_found_and_revoked(console, visit, cluster, kv):
    user = "<b>leaky</b> & co"
    kv.access.add_user(user, roles=["prices"])
    with Client(cluster.endpoints, token=kv.access.create_token(user).secret) as leaky:
        for _ in range(11):
            leaky.leases.grant(600)
        leaky.put("prices/eu/leaked", "", ttl=600)
    kv.access.remove_user(user)
    kept = kv.leases.grant(600).lease_id
    visit("leases", "vera")
    console.shows(user, "removed", "root", selector="tbody")
    console.click(user, "tbody")
    console.page.until("document.querySelectorAll('tbody tr').length === 12")
    assert "Revoke all" not in controls(console)
    visit("leases")
    console.fill("user", user)
    console.shows("Revoke all")
    console.click("Revoke all")
    console.shows(user, "revokes 12 leases, deletes 1 key", selector="dialog")
    confirm(console, "Revoke", "12 leases revoked, and 1 key deleted")
    console.shows("This user has no leases")
    assert [each.lease_id for each in kv.leases.list()] == [kept]
    kv.leases.revoke(kept)


def test_a_lease_with_hidden_keys_is_not_called_harmless(console, visit, kv):
    lease = kv.put("hidden/key", "", ttl=600).lease_id
    visit(f"leases?lease={lease}", "alice")
    console.shows("Expiry may affect keys or locks that alice may not see.")
    visit("cluster")
    kv.leases.revoke(lease)


def test_the_history_names_a_keys_writer_and_restores_the_value(
    console, visit, cluster, tokens, kv
):
    kv.put("prices/eu/tea", '{"cents": 150, "unit": "cup"}')
    with Client(cluster.endpoints, token=tokens["alice"]) as alice:
        alice.put("prices/eu/tea", '{"cents": 15, "unit": "cup"}')
    for number in range(250):
        kv.put(f"orders/{number}", "paid")
    visit("changes?prefix=prices/eu/tea")
    console.shows("alice", selector=".events li")
    console.shows("reaches back to the creation of the store")
    age = "Date.now() - new Date(document.querySelector('.events time').dateTime)"
    assert 0 <= console.page.tell(age) < 600_000

    console.click("prices/eu/tea")
    console.shows("by alice", selector=".facts")
    console.page.tell("document.querySelector('.version').click()")
    assert console.text(".diff del").strip() == '-   "cents": 150,'
    assert console.text(".diff ins").strip() == '+   "cents": 15,'
    console.page.tell("document.querySelectorAll('.version')[1].click()")
    console.click("Restore this version")
    console.shows("replaces the current value", selector="dialog")
    kv.put("prices/eu/tea", "meanwhile")
    confirm(console, "Restore", "Not restored: somebody has just changed the key")
    console.page.complaints.clear()  # the write was refused
    console.click("Restore this version")
    confirm(console, "Restore", "restored")
    assert kv.get("prices/eu/tea").value == b'{"cents": 150, "unit": "cup"}'

    console.go("changes?prefix=orders/")
    for rows in (100, 200):
        console.page.until(f"document.querySelectorAll('.events li').length === {rows}")
        console.click("Show more")
    console.shows("orders/0\n", "reaches back")
    console.go("keys?prefix=orders/")
    console.click("Show more")
    console.page.until("document.querySelectorAll('.names li').length === 200")
    kv.put("orders/0-late", "")
    console.shows("0-late", selector=".names")
    console.go("keys")
    console.fill("search", "EU/TE")
    console.page.until("document.querySelector('.names')?.innerText === 'prices/eu/tea'")


def test_watches_and_history_tell_the_same_time_and_user(cluster, tokens, kv):
    with kv.watch("watched") as watch:
        revision = kv.put("watched", "1").mod_revision
        event = watch.next(timeout=60)
    assert event.user == "root"
    assert abs(datetime.now(UTC) - event.time) < timedelta(minutes=5)
    (past,) = kv.history("watched").events
    assert (past.time, past.user) == (event.time, "root")
    with closing(HTTPConnection(cluster.nodes[0].http, timeout=60)) as http:
        headers = {"Authorization": f"Bearer {tokens['vera']}"}
        http.request("GET", f"/v1/watch?key=watched&after={revision - 1}", headers=headers)
        line = next(each for each in http.getresponse() if each.startswith(b"data:"))
    sent = json.loads(line.removeprefix(b"data:"))
    assert (datetime.fromisoformat(sent["time"]), sent["user"]) == (event.time, "root")


def test_which_runs_need_attention(console, visit, cluster, tokens, kv):
    for prefix in ("kvraft/once/", "letters/"):  # a worker may have run the later tests first
        kv.delete_prefix(prefix)
    crash(cluster, tokens, "POST /checkout", "a/1", caller="customer-17")
    crash(cluster, tokens, "refund", "2")
    bury(kv, "mail", "welcome")
    visit("cluster")
    console.click("2 unfinished runs and 1 dead letter")
    console.shows("POST /checkout", "a/1", "customer-17", "crashed", "refused the address")

    console.click("Settle")
    console.fill("answer", "{broken")
    console.click("Settle", "dialog")
    assert not console.page.tell("document.getElementById('answer').validity.valid")
    console.fill("answer", '{"order": 12345678901234567890}')
    confirm(console, "Settle", "The run is settled")
    console.page.until("!document.getElementById('view').innerText.includes('customer-17')")
    done = Runs(kv).begin("POST /checkout", "a/1")
    assert (answer_of(b"", done), done.answer_type) == ({"order": 12345678901234567890}, "dict")
    assert kv.get("kvraft/once/POST /checkout/a%2F1").lease_id, "the record expires"

    console.click("Repeat")
    console.shows("had no effect", selector="dialog")
    (job,) = Runs(kv).list()
    Runs(kv).settle(job, "by the CLI")
    confirm(console, "Repeat", "Not marked for a repeat")
    assert Runs(kv).begin("refund", "2").answer == "by the CLI"
    console.shows("No run needs attention")
    crash(cluster, tokens, "refund", "3")
    console.click("Repeat")
    confirm(console, "Repeat", "will run it again")
    assert json.loads(kv.get("kvraft/once/refund/3").value)["state"] == "again"

    kv.put("mail/ready/welcome/0", "another item with this ID")
    console.click("Retry")
    confirm(console, "Retry", "another item with this ID is waiting")
    kv.delete("mail/ready/welcome/0")
    console.click("Retry")
    confirm(console, "Retry", "requeued")
    assert [entry.key for entry in kv.list("mail/")] == [b"mail/ready/welcome/0"]


def test_json_is_checked_and_typed_text_survives(console, visit, kv):
    kv.put("config", '{"id":12345678901234567890,"on":true}')
    visit("keys?key=config")
    console.click("Edit")
    broken = '{\n  "id": 12345678901234567890,\n  "on": fals\n}'
    console.edit(broken)
    console.click("Save")
    console.shows("Not saved: the value is not valid JSON", "Save anyway")
    console.click("Cancel")
    console.click("Continue editing")
    console.page.visit(f"http://{console.node.http}/?again#keys?key=config")
    console.page.until(f"document.getElementById('mine')?.value === {json.dumps(broken)}")
    console.fill("mine", broken.replace("fals", "false"))
    console.click("Save")
    console.shows("Versions")
    assert kv.get("config").value == b'{"id":12345678901234567890,"on":false}'


def test_a_viewer_logs_in_sees_no_controls_and_logs_out(console, visit, cluster, tokens, kv):
    kv.put("viewed/key", "1")
    kv.put("viewed/key", "2")
    crash(cluster, tokens, "viewed", "1")
    visit("keys?prefix=viewed/&key=viewed/key", user="")
    console.fill("user", "vera")
    console.fill("password", "wrong")
    console.page.press("Enter")
    console.shows("Not logged in")
    console.page.complaints.clear()  # the login was refused
    console.fill("password", PASSWORD)
    console.page.press("Enter")
    console.shows("Versions")
    console.page.tell("document.querySelectorAll('.version')[1].click()")
    assert not {"Edit", "Delete", "New key", "Delete folder", "Restore this version"} & {
        *controls(console)
    }
    console.click("Runs")
    console.shows("viewed", "crashed")
    assert controls(console) == []
    login = console.page.tell("sessionStorage.getItem('kvraft-token')")
    with (
        Client(cluster.endpoints, token=login) as copy,
        Client(cluster.endpoints, user="vera", password=PASSWORD) as program,
        Client(cluster.endpoints, token=program.access.token()) as other,
    ):
        assert copy.access.whoami().user == "vera"
        assert console.page.complaints == []
        console.click("Log out")
        console.shows("User name")
        assert console.page.tell("sessionStorage.getItem('kvraft-token')") is None
        assert other.access.whoami().user == "vera"
        with pytest.raises(Unauthenticated):
            copy.access.whoami()
    # A periodic request is refused if it falls between the end of the login and the reload.
    console.page.complaints[:] = [it for it in console.page.complaints if "status of 401" not in it]


def test_a_user_of_some_prefixes_is_never_refused_until_revoked(console, visit, kv):
    for key in (
        "prices/eu/milk",
        "prices/us/milk",
        "shared/a/milk",
        "shared/b/milk",
        "secret/milk",
    ):
        kv.put(key, "1")
    created = kv.access.create_token("alice")
    visit("keys", user="")
    console.click("Use a token")
    console.fill("secret", f" {created.secret} ")
    console.page.press("Enter")
    console.shows("Only the keys that alice may read", "shared/")
    assert console.text(".names").split() == ["prices/", "shared/"]
    console.fill("search", "milk")
    console.shows("shared/a/milk")
    assert console.text(".names").split() == ["prices/eu/milk", "prices/us/milk", "shared/a/milk"]
    for key, is_writable in (("prices/us/milk", False), ("prices/eu/milk", True)):
        console.click(key)
        console.shows(key, "Versions", selector=".entry")
        assert ("Edit" in controls(console)) is is_writable
    for view, text in (
        ("keys?key=secret/milk", "may not read"), ("runs", "Dead letters"), ("leases", "Only the"),
        ("contention", "Only the"), ("cluster", "Memory used"), ("changes", "shared/a/milk"),
    ):  # fmt: skip
        console.go(view)
        console.shows(text)
    assert "secret/" not in console.text()
    assert console.page.complaints == []
    kv.access.revoke_token(created.id)
    console.shows("no longer accepts your login")
    visit("cluster")
    console.page.complaints.clear()  # requests with the revoked token were refused


@pytest.fixture(scope="module")
def axe(tmp_path_factory):
    """The source of the accessibility checker, which comes from npm."""
    folder = tmp_path_factory.mktemp("axe")
    if npm := shutil.which("npm"):
        with suppress(subprocess.TimeoutExpired):
            command = [npm, "pack", "--prefer-offline", AXE]
            subprocess.run(command, cwd=folder, capture_output=True, timeout=60, check=False)
    for archive in folder.glob("*.tgz"):
        with tarfile.open(archive) as files:
            return files.extractfile("package/axe.min.js").read().decode()
    pytest.skip("axe-core cannot be had from npm")


RUN_AXE = """window.found = null; axe.run({ preload: false }).then(({ violations }) => (found =
    violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`)))); 0"""
SCENES = (
    ("cluster", "peak", None), ("keys?prefix=menu/&key=menu/tea", "Versions", ".version"),
    ("changes?prefix=menu/", "Live", None), ("locks", "held too long", None),
    ("leases", "Expires in", "tbody a"), ("contention", "Contended locks", None),
    ("runs", "customer-42", None), ("runs", "customer-42", "tbody button"),
)  # fmt: skip


def test_every_view_is_accessible(console, visit, cluster, tokens, kv, axe, tmp_path):
    """Leaves a picture of each view in pytest's folder, for two widths and both colour schemes."""
    page, problems = console.page, {}

    def check(name):
        for width, scheme in ((1400, "light"), (1400, "dark"), (390, "dark"), (390, "light")):
            page.size(width, 844)
            page.scheme(scheme)
            page.until("document.getAnimations().length === 0")
            page.picture(tmp_path / f"{name}-{width}-{scheme}.png")
            assert page.tell("document.documentElement.scrollWidth") <= width, name
            if scheme == ("light" if width > 600 else "dark"):
                page.tell(RUN_AXE)
                page.until("found !== null")
                problems[name, width] = page.tell("found")

    for cents in (140, 150, 15):
        kv.put("menu/tea", json.dumps({"cents": cents, "unit": "cup", "tags": ["hot"]}))
    kv.put("menu/coffee", "220", ttl=600)
    crash(cluster, tokens, "POST /checkout", "6f1ed002ab5595859014ebf0951522d9/order-1042",
          caller="customer-42")  # fmt: skip
    bury(kv, "letters", "invoice-7")
    visit("cluster", user="")
    page.tell(f"{axe}; 0")
    check("login")
    with kv.lock("jobs/report", owner="worker-2", max_hold=0.001), kv.lock("deploy", owner="ci"):
        kv.put("tick", "")
        visit("cluster")
        page.tell(f"{axe}; 0")
        for number, (fragment, text, opener) in enumerate(SCENES):
            console.go(fragment)
            console.shows(text)
            if opener:
                page.tell(f"document.querySelector('{opener}').click()")
                page.until("!!document.querySelector('.diff, .panel, dialog textarea')")
            check(f"{number}-{fragment.partition('?')[0]}")
        console.click("Cancel", "dialog")
    assert {scene: found for scene, found in problems.items() if found} == {}


def test_a_settled_job_without_a_retention_limit_does_not_expire(console, visit, kv):
    kv.delete_prefix("kvraft/once/")
    with pytest.raises(ZeroDivisionError), kv.once("report", key="december") as job:
        raise ZeroDivisionError
    visit("runs")
    console.click("Settle")
    confirm(console, "Settle", "The run is settled")
    assert not kv.get(job.marker).lease_id
