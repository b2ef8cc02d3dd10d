"""Today's client continues the work that the clients of all releases have left in the store."""

import json
from collections import OrderedDict
from ipaddress import IPv6Address
from types import SimpleNamespace

import pytest

from kvraft_client import Client, InvalidRequest, KeyReused, recipes
from kvraft_client.apscheduler import name_of
from kvraft_client.idempotency import AnswerNotKept, Unfinished, idempotent
from tests.harness.paths import ROOT
from tests.support.client import key_values, recorded_program
from tests.support.client.key_values import MAPPED, VALUES
from tests.support.client.recorded_program import ORDER, Customer, fail

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.filterwarnings("ignore::kvraft_client.MisleadingUse"),
]

DATA = ROOT / "tests/data/client"
RELEASES = sorted(each.stem.removeprefix("keys_") for each in DATA.glob("keys_*.jsonl"))
with_integrations = pytest.mark.parametrize("release", RELEASES[2:])


def lines_of(name):
    return dict(map(json.loads, (DATA / f"{name}.jsonl").read_text().splitlines()))


ON_3_11, ON_3_15 = lines_of("hashes_python3.11"), lines_of("hashes_python3.15")
"""What release 1.0.0 has stored for each value. The second has only the values that differ."""


@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        yield client


@pytest.fixture
def recorded(kv, release):
    for key, value in lines_of(f"keys_{release}").items():
        kv.put(key, value)


def never():
    pytest.fail("the function has run again")


@pytest.mark.parametrize("release", RELEASES)
def test_recipes_continue(kv, recorded):
    accounts, pool, seen = recipes.Accounts(kv, "accounts"), recipes.TokenPool(kv, "pool"), []

    assert accounts.transfer("1", payer="ann", payee="bob", amount=3)
    assert (accounts.balance("ann"), accounts.balance("bob")) == (2, 3)
    assert (sorted(pool.take("1") + pool.take("2")), pool.take("3")) == (["a", "b"], ())
    assert not recipes.DailyJob(kv, "report").run("2026-12-01", fail)
    recipes.Outbox(kv, "outbox").drain(lambda _, body: seen.append(body))
    recipes.WorkQueue(kv, "work").work(lambda _, body: seen.append(body))
    assert recipes.Saga(kv, "saga", [recipes.Step(it, fail) for it in (fail, seen.append)]).run()
    assert seen == [b"1", b"2", b"1", b"2", "saga/1/do"]


@with_integrations
def test_a_queue_continues(kv, recorded):
    queue, attempts = recipes.Queue(kv, "mails"), {}

    assert [each.error for each in queue.dead()] == ["ConnectionError('recorded')"]
    assert queue.revive("dead")
    queue.work(lambda item: attempts.update({item.body: item.attempt}), with_item=True)
    assert attempts == {b"dead": 1, b"paused": 2, b"ready": 1}
    assert list(kv.list("mails/")) == []


@with_integrations
def test_only_a_failed_job_is_repeated_and_only_on_request(kv, recorded):
    def runs(key, **options):
        with kv.once("backup", key=key, **options) as job:
            return bool(job)

    assert (runs("done", retry=True), runs("failed")) == (False, False)
    assert runs("failed", retry=True)


@with_integrations
def test_idempotent_calls_and_requests_are_replayed(recorded, release):
    calls = recorded_program.idempotent_calls(never)
    errors = {"secret": AnswerNotKept, "failing": Unfinished}

    assert calls["plain"]() == {"cents": 1}
    if release < "2.0":
        assert calls["model"]() == ORDER
    else:  # a key that lists an object's fields is accepted only if it has a record
        errors["model"] = InvalidRequest
    if release == "0.3":  # which could not store a dataclass
        errors["dataclass"] = AnswerNotKept
    else:
        assert calls["dataclass"]() == Customer(7)
    for name, error in errors.items():
        with pytest.raises(error):
            calls[name]()
    with pytest.raises(KeyReused):
        calls["plain"](cents=2)
    assert recorded_program.post(never) == (201, b"paid \xff")
    assert recorded_program.post(never, b"cents=2")[0] == 422


@with_integrations
def test_schedulers_make_up_the_missed_run_and_repeat_none(recorded):
    assert recorded_program.schedule(days=1.5) == ["daily"]
    assert (recorded_program.beat(0.2, 12), recorded_program.beat(25)) == (0, 1)


@pytest.mark.parametrize("names", [list(VALUES)[start::8] for start in range(8)], ids=range(8))
def test_keys_and_hashes_are_those_of_python_3_11(kv, kvraft_store, names):
    for name in names:
        # Some of these keys are accepted only if they have a record.
        for key in ON_3_11[name]:
            marker = (key_values.PREFIX + key).encode(errors="surrogateescape")
            kv.put(marker, json.dumps({"state": "again", "token": 0}))
        key_values.call_with(VALUES[name], kvraft_store.endpoints)
        expected = ON_3_11[name]
        if name == "list":  # A key with a missing part never replays a record.
            expected = expected | {it: [""] * 3 for it in expected if it.startswith(("key", "tup"))}
        assert (name, key_values.take_hashes(kv)) == (name, expected)


@pytest.mark.parametrize("name", ON_3_15)
def test_a_record_with_the_text_of_python_3_15_is_replayed(kv, kvraft_store, name):
    for key, hashes in ON_3_15[name].items():
        record = dict(zip(key_values.FIELDS, hashes, strict=True))
        kv.put(key_values.PREFIX + key, json.dumps({"state": "done", **record}))

    assert key_values.call_with(VALUES[name], kvraft_store.endpoints) == []


@pytest.mark.parametrize("text", ["::ffff:c000:201", "::ffff:192.0.2.1"])
def test_the_middleware_finds_a_caller_under_the_text_of_either_python(kv, text):
    ran = []
    for caller in text, IPv6Address(text):
        recorded_program.post(lambda: ran.append(1), caller=lambda _, it=caller: it)

    assert ran == [1]


def test_a_job_has_the_name_that_it_had_on_python_3_11():
    job = SimpleNamespace(id="0" * 32, func=len, args=(MAPPED,), trigger="date")
    job.kwargs = {"a": OrderedDict(b=1)}

    assert name_of(job) == (
        "builtins:len (IPv6Address('::ffff:c000:201'),){'a': OrderedDict([('b', 1)])} date"
    )


def test_a_frozendict_is_refused_as_a_key_because_its_text_has_an_order(kv):
    with pytest.raises(InvalidRequest, match="is a frozendict"):
        idempotent("f", key="key")(lambda key: never())(frozendict(a=1, b=2))
