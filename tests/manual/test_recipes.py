"""Recipes without faults: edge cases, refusals, and their documented examples."""

import ast
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from runpy import run_path
from textwrap import dedent

import pytest

from kvraft_client import (
    Client,
    InvalidRequest,
    KeyReused,
    LockTimeout,
    actions,
    operations,
    recipes,
)
from kvraft_client.conditions import number
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

RECIPES = ROOT / "docs/recipes"
PAGES = sorted(path.stem for path in RECIPES.glob("*.md") if path.stem != "README")
EXAMPLES = sorted(path.stem for path in RECIPES.glob("examples/*.py"))
HEADINGS = ["Stored as", "Owner", "Expires", "After a failure", "Guarantees", "Not guaranteed"]


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_runs_and_ends(name, module_cluster, monkeypatch, capsys):
    monkeypatch.setenv("KVRAFT_ENDPOINTS", module_cluster.endpoints)
    example = RECIPES / "examples" / f"{name}.py"
    _, comment = example.read_text().split("\n# Output:\n")
    shown = re.sub(r"^# ", "", comment, flags=re.MULTILINE)
    before = threads_to_wait_for()
    for _ in range(2):  # what the first run left does not hinder the second one
        run_path(str(example), run_name="__main__")
        assert capsys.readouterr().out == shown
    assert threads_to_wait_for() <= before


def threads_to_wait_for():
    """Return the threads for which Python waits at the end of a program."""
    return {each for each in threading.enumerate() if not each.daemon}


@pytest.mark.parametrize("name", PAGES)
def test_every_recipe_page_has_the_same_headings_and_its_example(name):
    text = page(name)
    assert re.findall(r"^- \*\*(.+?)\.\*\*", text, flags=re.MULTILINE) == HEADINGS
    assert f"(examples/{name}.py)" in text

    example = {line.strip() for line in (RECIPES / f"examples/{name}.py").read_text().splitlines()}
    blocks = re.findall(r"^```python\n(.*?)^```", text, flags=re.MULTILINE | re.DOTALL)
    assert blocks
    for code in blocks:
        if "@app.task" in code:  # tests/frameworks/test_celery_time_limit.py runs it in a worker
            continue
        assert [line for line in code.splitlines() if line.strip() not in {*example, ""}] == []
        ast.parse(dedent(code))


def test_every_recipe_has_a_page_and_an_example():
    index = (RECIPES / "README.md").read_text()

    assert PAGES == EXAMPLES
    assert sorted(re.findall(r"\((\w+)\.md\)", index)) == PAGES
    for name in recipes.__all__:
        plain = name.removeprefix("Async")
        assert any(plain in page(each) for each in PAGES), f"no page speaks of {plain}"
        assert plain in recipes.__all__


def page(name):
    return (RECIPES / f"{name}.md").read_text()


@pytest.fixture
def kv(module_cluster):
    with Client(module_cluster.endpoints) as client:
        yield client


def test_an_impossible_transfer_is_refused_with_its_reason(kv):
    accounts = recipes.Accounts(kv, "edge/bank")
    assert accounts.open("ann", 10)
    assert not accounts.open("ann", 99)
    accounts.open("bob")
    assert accounts.transfer("1", payer="ann", payee="bob", amount=4)
    with pytest.raises(KeyReused, match=r"different amount, payer or payee \(4 'ann' 'bob'\)"):
        accounts.transfer("1", payer="ann", payee="bob", amount=5)
    with pytest.raises(InvalidRequest, match="account 'cyd' does not exist"):
        accounts.transfer("2", payer="ann", payee="cyd", amount=1)
    for payee, amount in (("ann", 1), ("bob", 0), ("bob", -1)):
        with pytest.raises(InvalidRequest, match="cannot move"):
            accounts.transfer("3", payer="ann", payee=payee, amount=amount)
    assert (accounts.balance("ann"), accounts.balance("bob")) == (6, 4)
    assert accounts.balance("cyd") is None


def test_a_returned_seat_can_be_taken_again(kv):
    seats = recipes.Seats(kv, "edge/show")
    assert seats.open(1)
    assert not seats.open(5)
    assert not seats.give_back("ann")
    assert seats.take("ann")
    assert seats.give_back("ann")
    assert not seats.give_back("ann")
    assert seats.free() == 1

    quota = recipes.Quota(kv, "edge/quota", "eu", chunk=10)
    quota.open(15)
    assert quota.spend(1)
    assert not quota.give_back(10)
    assert quota.give_back(9)
    assert quota.spend(14)
    assert not quota.spend(1)


def test_a_confirmed_order_stays_and_a_cancelled_one_goes(kv):
    rooms = recipes.Reservations(kv, "edge/rooms", 2)
    assert rooms.hold("a", 60.0)
    assert rooms.confirm("a")
    assert rooms.confirm("a")
    assert not rooms.cancel("a")
    assert rooms.hold("b", 60.0)
    assert not rooms.hold("c", 60.0)
    assert rooms.cancel("b")
    assert not rooms.cancel("b")
    assert not rooms.confirm("b")
    entry = kv.get("edge/rooms/a")
    assert entry is not None
    assert entry.lease_id == 0, "a confirmed order would expire"
    assert rooms.taken() == {"a": True}


def test_sold_tokens_are_not_minted_again(kv):
    pool = recipes.TokenPool(kv, "edge/tokens")
    codes = [f"T{number}" for number in range(150)]
    pool.mint(codes)
    bought = pool.take("1", 64)
    pool.mint(codes)
    assert recipes.TokenPool(kv, "edge/tokens").take("1", 64) == bought
    rest = pool.take("2", 64) + pool.take("3", 22)
    assert sorted(bought + rest) == sorted(codes)
    assert pool.take("4") == ()
    with pytest.raises(InvalidRequest, match="count must be from 1 to 64, not 65"):
        pool.take("5", 65)


def test_an_exceeded_bound_is_named(kv):
    with pytest.raises(InvalidRequest, match="batch must be 1 to 5, not 6"):
        recipes.RateLimiter(kv, "edge/rate", limit=5, window=1.0, batch=6)
    with pytest.raises(InvalidRequest, match="limit must be at least 1, not 0"):
        recipes.RateLimiter(kv, "edge/rate", limit=0, window=1.0)
    with pytest.raises(InvalidRequest, match="chunk must be at least 1"):
        recipes.Quota(kv, "edge/quota", "eu", chunk=0)
    with pytest.raises(InvalidRequest, match="an amount must be at least 1, not 0"):
        recipes.Quota(kv, "edge/quota", "eu", chunk=1).spend(0)
    with pytest.raises(InvalidRequest, match="non-empty and contain no '/'"):
        recipes.WorkQueue(kv, "edge/work").add("a/b", b"")


def test_the_window_of_a_rate_may_be_a_duration_of_any_type(kv):
    calls = recipes.RateLimiter(kv, "edge/window", limit=1, window=timedelta(minutes=1))

    assert [calls.take(), calls.take()] == [True, False]


def test_a_saga_is_undone_if_its_condition_fails_and_continues_after_an_exception(kv):
    seats = number("edge/saga/seats")
    seat = operations.update("edge/saga/seats", actions.add(-1))
    back = operations.update("edge/saga/seats", actions.add(1))
    kv.put("edge/saga/seats", "1")
    calls = []

    def flaky(key):
        calls.append(key)
        if len(calls) == 1:
            raise TimeoutError
        return recipes.Effect()

    take = recipes.Step(
        lambda _: recipes.Effect([seat], seats >= 1), lambda _: recipes.Effect([back])
    )
    first = recipes.Saga(kv, "edge/saga/1", [take, recipes.Step(flaky, flaky)])
    with pytest.raises(TimeoutError):
        first.run()
    assert first.run()
    assert first.run()
    assert calls == ["edge/saga/1/1/do"] * 2

    second = recipes.Saga(kv, "edge/saga/2", [take, recipes.Step(flaky, flaky)])
    assert not second.run()
    assert not second.run()
    entry = kv.get("edge/saga/seats")
    assert entry is not None
    assert entry.value == b"0"


def test_a_failed_daily_job_runs_again_only_on_request(kv):
    runs = []

    def work(run):
        runs.append(run.lock.token)
        raise LookupError

    for retry, attempts in ((False, 1), (True, 2)):
        job = recipes.DailyJob(kv, f"edge/nightly-{retry}", retry=retry)
        with pytest.raises(LookupError):
            job.run("monday", work)
        if retry:
            with pytest.raises(LookupError):
                job.run("monday", work)
        else:
            assert not job.run("monday", work)
        assert len(runs) == attempts
        runs.clear()


def test_a_running_job_is_not_started_again(kv):
    job = recipes.DailyJob(kv, "edge/busy")
    with kv.lock("edge/busy"), ThreadPoolExecutor(1) as somebody_else:
        assert not somebody_else.submit(job.run, "monday", print).result()

    def needs_another(_run):
        raise LockTimeout("another lock")

    with pytest.raises(LockTimeout, match="another lock"):
        job.run("monday", needs_another)


def test_an_item_with_an_id_is_added_once(kv):
    queue = recipes.WorkQueue(kv, "edge/items")
    queue.add("ann", b"1", "1")
    assert queue.work(lambda _key, _body: []) == 1
    queue.add("ann", b"1", "1")
    assert queue.work(lambda _key, _body: []) == 0
    assert queue.waiting() == []


def test_work_without_writes_to_the_store_may_return_nothing(kv):
    """Requiring a result would refuse finished work, which would then run again."""
    sent = []
    queue = recipes.WorkQueue(kv, "silent/work")
    queue.add("ann", b"hello")
    assert queue.work(lambda _key, body: sent.append(body)) == 1
    assert queue.waiting() == []

    steps = [recipes.Step(sent.append, sent.append), recipes.Step(refuse, sent.append)]
    assert recipes.Saga(kv, "silent/saga", steps).run() is False
    assert sent == [b"hello", "silent/saga/0/do", "silent/saga/0/undo"]


def refuse(_key):
    raise recipes.Abort
