"""`kvraft undo`, and the moments of `history`, `get` and `list`."""

import json
import shlex
from datetime import UTC, datetime, timedelta

import grpc
import pytest

from kvraft_client import Client, Compacted
from kvraft_client.operations import delete, put
from tests.support.client.fake_node import deny
from tests.support.client.undoing import values

pytestmark = pytest.mark.tier("slow")

NOON = datetime(2020, 1, 9, 12, tzinfo=UTC)


def at(minute):
    return (NOON + timedelta(minutes=minute)).isoformat()


@pytest.fixture
def kv(node):
    with Client(node.endpoint, timeout=60) as client:
        yield client


@pytest.fixture
def write(node, kv):
    """Return a function that commits operations at a minute past noon."""

    def commit(minute, *operations):
        node.store.set_time(NOON + timedelta(minutes=minute))
        return kv.txn(then=operations).revision

    return commit


@pytest.fixture
def damaged(write):
    """Make a mistake from minute 10 to minute 11. Return its revisions."""
    write(0, *(put(f"app/{key}", "old") for key in "abc"))
    first = write(10, put("app/a", "bad"), delete("app/b"))
    last = write(11, put("app/c", "bad"), put("app/d", "bad"))
    write(20, put("app/c", "good"), put("app/e", "good"))
    return first, last


def listed(result):
    assert result.exit_code == 0, result.output
    return {each["key"]: each["value"] for each in json.loads(result.stdout)["entries"]}


def test_the_report_ends_with_the_command_that_applies_it(kvraft, kv, damaged):
    before = values(kv)

    report = kvraft("undo", "app/", "--since", at(10), "--until", at(11))

    assert (report.exit_code, values(kv)) == (2, before)
    assert "app/c: it was changed later" in report.stdout
    assert (
        f"the transaction at revision {damaged[1]} would be reversed only in part" in report.stdout
    )
    _, *command = shlex.split(report.stdout.splitlines()[-1])
    assert command[:6] == [
        "undo",
        "app/",
        "--since",
        f"rev:{damaged[0]}",
        "--until",
        f"rev:{damaged[1]}",
    ]
    for _ in range(2):
        assert kvraft(*command).exit_code == 2
        assert values(kv) == {"app/a": "old", "app/b": "old", "app/c": "good", "app/e": "good"}


def test_json_lists_every_key(kvraft, damaged):
    result = kvraft("undo", "app/", "--since", at(5), "--until", at(15), "--apply", "-o", "json")

    found = json.loads(result.stdout)
    keys = [[each["key"] for each in found[name]] for name in ("restored", "deleted", "kept")]
    assert keys == [["app/a", "app/b"], ["app/d"], ["app/c"]]
    assert [(it["keys"], it["first_revision"], it["last_revision"]) for it in found["users"]] == [
        (4, *damaged)
    ]
    assert [(it["revision"], it["kept"]) for it in found["partial"]] == [
        (damaged[1], [{"key": "app/c"}])
    ]


@pytest.mark.parametrize("prefix", ["", "-a b/", "it's/"])
def test_the_command_quotes_its_prefix_and_keeps_the_fence(kvraft, kv, write, prefix):
    write(10, put(f"{prefix}key", "bad"))
    kv.guard(f"{prefix}k", lock="the lock")
    with kv.lock("the lock") as lock:
        report = kvraft(
            "undo", "--since", at(10), "--fence", f"the lock={lock.token}", "--", prefix
        )
        applied = kvraft(*shlex.split(report.stdout.splitlines()[-1])[1:])

    assert (report.exit_code, applied.exit_code, values(kv)) == (0, 0, {})


@pytest.mark.parametrize(
    ("arguments", "hint"),
    [
        (["--since", "1h", "--apply"], "--until or --by"),
        (["--since", "1h", "--by", "", "--apply"], "--by is empty"),
        (["--since", "20"], "rev:20"),
        (["--since", "2020-01-09T12:00"], "2020-01-09T12:00:00Z"),
        (["--since", "5m", "--until", "20m"], "after its end"),
    ],
)
def test_an_unclear_selection_is_refused(kvraft, arguments, hint):
    result = kvraft("undo", "app/", *arguments)

    assert (result.exit_code, hint in result.stderr) == (1, True)


@pytest.mark.usefixtures("damaged")
def test_a_user_that_changed_nothing_selects_nothing(kvraft, kv):
    before = values(kv)

    result = kvraft("undo", "app/", "--since", at(0), "--by", "deploy", "--apply")

    assert (result.exit_code, values(kv), "have no user" in result.stderr) == (0, before, True)


@pytest.mark.usefixtures("damaged")
def test_a_history_that_is_too_short_is_refused_with_its_reach(kvraft, kv, node, write):
    node.store.compact()
    oldest = write(30, put("app/a", "worse"))
    before = values(kv)

    for command in (
        ["undo", "app/", "--since", at(10), "--until", at(40), "--apply"],
        ["undo", "app/", "--since", f"rev:{oldest - 1}", "--until", at(40), "--apply"],
        ["get", "app/a", "--at", at(10)],
    ):
        result = kvraft(*command)
        assert (result.exit_code, values(kv)) == (1, before)
        assert f"revision {oldest} (2020-01-09T12:30:00.000+00:00)" in result.stderr
        assert "backup" in result.stderr
    with pytest.raises(Compacted):
        kv.undo(kv.history("app/a"))
    assert kvraft("undo", "app/", "--since", f"rev:{oldest}").exit_code == 0


@pytest.mark.usefixtures("damaged")
def test_a_failed_undo_advises_a_repetition(kvraft, node):
    node.script["Txn"] = [deny(grpc.StatusCode.FAILED_PRECONDITION, "STALE_FENCE")]

    result = kvraft("undo", "app/", "--since", at(10), "--until", at(11), "--apply")

    assert (result.exit_code, "repeat it" in result.stderr) == (1, True)


def test_history_shows_a_prefix_in_a_period(kvraft, damaged):
    first, last = damaged

    def revisions(*arguments):
        found = json.loads(kvraft("history", *arguments, "-o", "json").stdout)
        return [each["mod_revision"] for each in found["events"]], found["complete"]

    period = ("--since", at(10), "--until", at(11))
    assert revisions("--prefix", "app/", *period) == ([last, last, first, first], True)
    assert revisions("--prefix", "app/", *period, "--limit", "4")[1]
    assert revisions("--prefix", "app/", *period, "--limit", "3") == ([last, last, first], False)
    assert revisions("app/c", "--since", f"rev:{first}", "--until", f"rev:{last}") == ([last], True)
    assert "app/d" in kvraft("history", "--prefix", "app/", *period).stdout
    assert kvraft("history", "app/a", "--prefix", "app/").exit_code == 1


def test_a_period_lifts_the_default_limit(kv, write):
    for part in range(3):
        write(part, *(put(f"{part}/{number}", "") for number in range(150)))

    assert len(kv.history(prefix="").events) == 100
    assert len(kv.history(prefix="", since=NOON).events) == 450
    assert len(kv.history(prefix="", until=NOON, limit=120).events) == 120
    assert len(kv.history(prefix="", until=NOON + timedelta(minutes=1)).events) == 300


def test_a_period_is_a_range_of_revisions_although_the_clock_jumps(kv, write):
    revisions = [write(minute, put("key", str(minute))) for minute in (12, 5, 11, 30, 12, 20)]

    found = kv.history("key", since=at(10), until=at(15))

    assert [each.revision for each in found.events] == revisions[4:1:-1]


def test_get_and_list_read_the_state_of_a_moment(kvraft, damaged):
    old = dict.fromkeys(("app/a", "app/b", "app/c"), "old")

    assert listed(kvraft("list", "app/", "--at", at(9), "--json")) == old
    assert listed(kvraft("list", "--start", "app/b", "--at", at(10), "--json")) == {"app/c": "old"}
    for moment, value in ((at(11), "bad"), (f"rev:{damaged[0]}", "old"), ("0s", "good")):
        assert kvraft("get", "app/c", "--at", moment, "--raw").stdout == value
    assert kvraft("get", "app/a", "--at", at(-1)).exit_code == 2
    assert kvraft("get", "app/a", "--at", "9999-12-31T23:59:59.999Z").exit_code == 1
    assert kvraft("get", "app/a", "--at", "1h", "--revision", "2").exit_code == 1


def test_only_a_listing_that_has_listed_keys_is_advised_to_continue(kv, node, write):
    revision = write(0, *(put(key, "old") for key in "abcdefgh"))
    write(1, delete("h"))
    begun = kv.list("", revision=revision)
    next(begun)
    node.store.compact()

    for listing, is_advised in ((begun, True), (kv.list("", revision=revision), False)):
        with pytest.raises(Compacted) as dropped:
            list(listing)
        assert ("after=" in str(dropped.value)) == is_advised


@pytest.mark.parametrize(("sent_at", "status"), [("1578571200.25", 3), ("nan", 1), ("-1", 1)])
def test_sent_at_accepts_fractions(kvraft, sent_at, status):
    assert kvraft("outcome", "--idempotency-key", "k", "--sent-at", sent_at).exit_code == status
