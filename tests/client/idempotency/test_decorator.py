"""Functions that are @idempotent: one effect for each key, whatever happens on the way."""

import asyncio
import gc
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from functools import wraps

import pytest
from pydantic import BaseModel, Field

from kvraft.replica.outcomes import Outcome, Reason, RequestFailure
from kvraft_client import (
    FenceRequired,
    InvalidRequest,
    InvariantViolated,
    KeyReused,
    LeaseNotFound,
    LockLost,
    MisleadingUse,
    Unavailable,
    operations,
    shared,
)
from kvraft_client.idempotency import (
    AnswerNotKept,
    Runs,
    StillRunning,
    Unfinished,
    idempotent,
    this_run,
)
from kvraft_client.idempotency.wsgi import IdempotencyMiddleware
from tests.harness.waiting import be_patient, until

pytestmark = pytest.mark.tier("slow")


@pytest.fixture(params=["function", "coroutine"])
def define(request, node):
    """Decorate a function, or a coroutine that does the same."""
    runner = asyncio.Runner()

    def make(function, *names, **options):
        if request.param == "function":
            return idempotent(*names, **options)(function)

        async def coroutine(order, cents=1, note=None):
            return function(order, cents)

        begin = idempotent(*names, **options)(coroutine)
        return lambda *given, **named: runner.run(begin(*given, **named))

    yield make
    if request.param == "coroutine":
        runner.run(close())
    runner.close()


async def close():
    """Close what the loop's coroutines used."""
    await shared.async_runs().close()


def test_a_repeated_call_gets_the_first_answer(define, node, monkeypatch):
    be_patient(monkeypatch)
    calls = []

    def charge(order, cents=1, note=None):
        calls.append(order)
        return {"order": order, "cents": cents, "number": len(calls)}

    charged = define(charge, "charge", key="order")

    assert charged("a", 5) == {"order": "a", "cents": 5, "number": 1}
    before = len(node.submitted)
    assert charged("a", 5) == {"order": "a", "cents": 5, "number": 1}
    assert charged("b", cents=5)["number"] == 2
    assert calls == ["a", "b"]
    assert len(node.submitted) - before == 3  # one for the repeated call, two for the new one


def test_a_failed_run_is_listed_until_it_is_settled(define, kv):
    calls = []

    def charge(order, cents=1, note=None):
        calls.append(this_run().fences[0].token)
        if len(calls) < 3:
            raise ConnectionError("the bank did not answer")
        return "paid"

    charged = define(charge, "charge", key="order")
    for again in range(2):
        with pytest.raises(ConnectionError):
            charged("a")
        with pytest.raises(
            Unfinished, match=r"has failed \(ConnectionError: the bank did not"
        ) as told:
            charged("a")
        assert told.value.state == "failed"
        assert len(calls) == again + 1
        (job,) = Runs(kv).list("charge")
        assert (job.name, job.key, job.state) == (b"charge", b"a", "failed")
        Runs(kv).repeat(job)
        with pytest.raises(InvalidRequest, match="still running"):
            Runs(kv).repeat(job)

    assert charged("a") == "paid"
    assert calls == sorted(set(calls)), "each run has a newer fence"
    assert list(Runs(kv).list()) == []


def test_a_settled_call_gets_the_answer_that_somebody_gave(define, kv):
    charged = define(lambda order, cents=1: 1 / 0, "charge", key="order")
    with pytest.raises(ZeroDivisionError):
        charged("a")

    runs = Runs(kv)
    (job,) = runs.list()
    runs.settle(job, {"paid": True})
    assert charged("a") == {"paid": True}


@pytest.fixture
def running(node):
    """Begin a call that goes on until it is told to end; return its future, its run, and how."""
    begun, ends, runs = threading.Event(), threading.Event(), []

    def charge(order):
        runs.append(this_run())
        begun.set()
        ends.wait(30)
        return "paid"

    with ThreadPoolExecutor() as pool:
        first = pool.submit(idempotent("charge", key="order")(charge), "a")
        assert begun.wait(30)
        yield first, runs[0], ends
        ends.set()


def test_a_second_call_waits_for_the_first(define, running):
    first, _, ends = running
    with pytest.raises(StillRunning):
        idempotent("charge", key="order", wait=0)(lambda order: "twice")("a")

    threading.Timer(0.05, ends.set).start()
    assert idempotent("charge", key="order")(lambda order: "twice")("a") == "paid"
    assert first.result(30) == "paid"


def test_a_call_whose_process_seems_dead_is_not_repeated_and_may_still_end(kv, running):
    first, run, ends = running
    kv.release_lock(*run.fences[0])  # as the end of its lease does
    second = idempotent("charge", key="order")(lambda order: "twice")
    with pytest.raises(Unfinished, match="has crashed, and may have had an effect") as told:
        second("a")
    assert told.value.state == "crashed"
    (job,) = Runs(kv).list()
    assert str(told.value).endswith(f"settle it. It was started by {job.mark.by} at {job.mark.at}")
    assert (job.state, bool(job.mark.by)) == ("crashed", True)

    ends.set()
    assert first.result(30) == "paid"
    assert second("a") == "paid"


def test_a_call_that_was_repeated_elsewhere_meanwhile_has_no_effect(kv, running):
    first, run, ends = running
    run.write(operations.put("stock", "from the first"))
    kv.release_lock(*run.fences[0])
    again = idempotent("charge", key="order", retry=True)(lambda order: "by the second")
    assert again("a") == "by the second"

    ends.set()
    with pytest.raises(LockLost, match="settled by another process"):
        first.result(30)
    assert kv.get("stock") is None
    assert again("a") == "by the second"


def test_changes_in_the_store_come_with_the_end_or_not_at_all(define, kv):
    def take(order, cents=1):
        this_run().write(operations.update("stock", "value -= 1"))
        if order == "broken":
            raise ValueError(order)
        return order

    kv.put("stock", "1")
    kv.set_invariant("stock", minimum=0)
    taken = define(take, "take", key="order", retry=(ValueError, InvariantViolated))
    with pytest.raises(ValueError, match="broken"):
        taken("broken")
    assert kv.get("stock") == "1"
    assert [taken("a"), taken("a")] == ["a", "a"]
    with pytest.raises(InvariantViolated):
        taken("b")
    assert kv.get("stock") == "0"

    kv.put("stock", "5")
    assert taken("b") == "b", "an error that `retry` names means that nothing was done"
    assert kv.get("stock") == "4"


def test_a_write_of_a_non_operation_is_refused_and_fails_the_run(define):
    """A list of them, where each is an argument of its own."""
    taken = define(
        lambda order, cents=1: this_run().write([operations.delete("a")]), "t", key="order"
    )
    with pytest.raises(TypeError, match="not list"):
        taken("a")
    with pytest.raises(Unfinished, match="has failed"):
        taken("a")


def test_another_request_under_the_key_is_refused(define):
    charged = define(lambda order, cents, note="": cents, "charge", key="order", ignore="note")
    assert charged("a", 5, note="first") == 5
    assert charged("a", 5, note="second") == 5
    with pytest.raises(KeyReused):
        charged("a", 7)


class Shown:
    """A web framework's request, whose text is the same for all customers."""

    def __str__(self):
        return "<Request: POST '/pay'>"


MISSING = [None, "", (), ("a", None), ["a", ""], ("a", [b""]), ("a", ())]


@pytest.mark.parametrize("key", [*MISSING, object(), lambda: "a", {"a", "b"}, {"a": 1}, Shown()])
def test_a_key_that_others_would_share_or_none_repeats_is_refused(define, key):
    charged = define(lambda order, cents=1: pytest.fail("called"), "charge", key="order")
    with pytest.raises(InvalidRequest):
        charged(key)


def test_a_key_that_would_have_to_be_awaited_is_refused(node):
    async def key(order):
        """Be a coroutine, which differs in each call."""

    charged = idempotent("charge", key=key)(lambda order: pytest.fail("called"))
    with pytest.warns(RuntimeWarning), pytest.raises(InvalidRequest, match="a coroutine"):
        charged("a")


def test_an_answer_that_cannot_be_kept_is_returned_once(define):
    answers = {"object": threading, "nan": float("nan"), "large": "x" * 2_000_000}
    charged = define(lambda order, cents=1: answers[order], "charge", key="order")
    for order, answer in answers.items():
        with pytest.warns(MisleadingUse, match="is not kept"):
            assert charged(order) is answer
        with pytest.raises(AnswerNotKept, match="already succeeded"):
            charged(order)


@pytest.mark.parametrize("answer", [None, 0, False, "", [], [1, 2.0], {"a": None}])
def test_the_first_answer_is_the_same_as_the_later_ones(define, answer):
    charged = define(lambda order, cents=1: answer, "charge", key="order")
    first, second = charged("a"), charged("a")
    assert (first is answer, repr(second)) == (True, repr(answer))


class Order(BaseModel):
    number: int = Field(alias="no")
    day: date


class OneWay(BaseModel):
    number: int = Field(default=0, serialization_alias="no")


def test_a_model_is_returned_as_the_annotation_says(node):
    def annotated(order) -> Order:
        return Order(no=7, day="2026-12-22")

    async def coroutine(order) -> Order:
        return annotated(order)

    async def twice():
        ordered = idempotent("coroutine", key="order")(coroutine)
        found = [await ordered("a"), await ordered("a")]
        await close()
        return found

    ordered = idempotent("annotated", key="order")(annotated)
    assert [ordered("a"), ordered("a"), *asyncio.run(twice())] == [annotated("a")] * 4
    plain = idempotent("plain", key="order", typed=False)(lambda order: [annotated(order)])
    assert [plain("a"), plain("a")] == [[{"no": 7, "day": "2026-12-22"}]] * 2


def test_a_model_that_does_not_read_what_it_writes_is_stored_by_field_name(node):
    def order(order) -> OneWay:
        return OneWay(number=7)

    ordered = idempotent("order", key="order")(order)
    assert [ordered("a"), ordered("a")] == [OneWay(number=7)] * 2


@pytest.mark.filterwarnings("ignore:coroutine")
def test_a_coroutine_that_nobody_awaits_is_not_done(node):
    async def pay(order):
        """Run only if somebody awaits it."""

    @wraps(pay)
    def traced(order):
        return pay(order)

    def forgetful(order):
        return pay(order)  # perhaps after it has done something itself

    for _ in range(2):
        with pytest.raises(TypeError, match="body did not run"):
            idempotent("traced", key="order")(traced)("a")
    with pytest.raises(TypeError, match="never run: await it"):
        idempotent("forgetful", key="order")(forgetful)("a")
    with pytest.raises(Unfinished):
        idempotent("forgetful", key="order")(forgetful)("a")
    gc.collect()  # a traceback holds the coroutine, whose warning must not reach a later test


def test_a_call_inside_itself_is_refused(node):
    @idempotent("charge", key="order")
    def charge(order):
        return charge(order)

    with pytest.raises(InvalidRequest, match="would wait for itself"):
        charge("a")


def test_arguments_are_compared_by_value(node):
    @idempotent("charge", key=("order", "part"))
    def charge(order, part, cents, *, tags=frozenset({"a", "b"})):
        return len(tags)

    assert charge(1, "x/y", Decimal("1.50")) == 2
    assert charge(1, "x/y", cents=Decimal("1.50"), tags={"b", "a"}) == 2
    assert charge("1/x", "y", Decimal(9)) == 2
    assert charge(1, "x/y", Decimal("1.5")) == 2
    with pytest.raises(KeyReused):
        charge(1, "x/y", Decimal("1.51"))
    with pytest.raises(TypeError, match=r"'cents' cannot be compared .* add it to ignore="):
        charge(1, "x/y", object())


@pytest.mark.parametrize("keep", [7 * 86_400, 0.5, 0, -1, float("nan")])
def test_a_time_that_the_store_would_refuse_after_the_work_is_refused_before(keep):
    with pytest.raises(InvalidRequest, match="keep must be"):
        idempotent("charge", key="order", keep=keep)
    with pytest.raises(InvalidRequest, match="keep must be"):
        IdempotencyMiddleware(None, caller=None, keep=keep)


def test_a_wait_that_is_no_time_is_refused_at_once():
    with pytest.raises(TypeError, match="wait must be"):
        idempotent("charge", key="order", wait="5")
    with pytest.raises(TypeError, match="wait must be"):
        IdempotencyMiddleware(None, caller=None, wait="5")


def test_names_that_the_function_lacks_are_refused_at_once():
    with pytest.raises(TypeError, match="has no parameter oder"):
        idempotent("charge", key="oder")(lambda order: order)
    with pytest.raises(TypeError, match="it is a generator"):
        idempotent("charge", key="order")(lambda order: (yield))
    with pytest.raises(TypeError, match="needs a key"):
        idempotent("charge", key=())(lambda order: order)
    for retry in ("ValueError", [ValueError], ValueError()):
        with pytest.raises(TypeError, match="an exception class or a tuple"):
            idempotent("charge", key="order", retry=retry)


def test_without_the_store_nothing_is_called(define, node, few_tries):
    charged = define(lambda order, cents=1: order, "charge", key="order")
    assert charged("first") == "first"
    node.script = [RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "cut off")] * 10_000
    with pytest.raises(Unavailable):
        charged("a")
    node.script = []
    assert charged("a") == "a"


@pytest.fixture
def losing(node, monkeypatch, few_tries):
    """Let the node apply the next write, but answer nothing that anybody could use for a while."""
    lost = threading.Event()
    submit = node.submit

    def swallow(command, deadline, done, *_):
        if lost.is_set():
            node.apply(command)
            done(RequestFailure(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, "the leader is gone"))
        else:
            submit(command, deadline, done)

    monkeypatch.setattr(node, "submit", swallow)
    return lost


def test_a_call_whose_start_has_an_unknown_outcome_does_not_run(define, kv, losing):
    charged = define(lambda order, cents=1: order, "charge", key="order")
    assert charged("first") == "first"
    losing.set()
    with pytest.raises(Unavailable, match="was not started"):
        charged("a")
    losing.clear()
    assert charged("a") == "a", "the mark was taken back"


def test_an_end_that_the_store_did_not_confirm_is_stored_later(define, kv, losing):
    def charge(order, cents=1):
        losing.set()
        return order

    charged = define(charge, "charge", key="order")
    assert charged("a") == "a"
    losing.clear()
    assert charged("a") == "a"


def test_changes_that_the_store_did_not_confirm_are_unknown_until_the_next_call(define, kv, losing):
    def charge(order, cents=1):
        this_run().write(operations.update("count", "value += 1"))
        losing.set()
        return order

    charged = define(charge, "charge", key="order")
    with pytest.raises(Unfinished, match="call again to learn"):
        charged("a")
    losing.clear()
    assert charged("a") == "a"
    assert kv.get("count") == "1"


def test_the_lock_of_a_process_outlives_the_thread_that_took_it(kv, caplog):
    caplog.set_level(logging.DEBUG, "kvraft_client")
    runs = Runs(kv, ttl=5.0)  # outlasts a stall; the thread's exit is noticed after half the TTL
    thread = threading.Thread(target=runs.begin, args=("charge", "a"))
    thread.start()
    thread.join()
    until(lambda: "which acquired it, has exited" in caplog.text)
    assert [each for each in caplog.records if each.levelno > logging.DEBUG] == []
    assert [each.state for each in runs.list()] == ["running"]


def test_answers_share_leases_and_are_kept_for_a_day(define, node, kv, monkeypatch):
    for each in "_sync", "_async":
        monkeypatch.setattr(f"kvraft_client.{each}.lease_pool.KEYS", 10)
    charged = define(lambda order, cents=1: order, "charge", key="order")
    before = node.store.leases.granted_count
    assert [charged(each) for each in range(25)] == [*range(25)]
    assert node.store.leases.granted_count - before <= 1 + 3

    (lease,) = {kv.get(f"kvraft/once/charge/{each}").lease_id for each in range(20, 25)}
    kv.leases.revoke(lease)  # as a restore does
    assert charged("next") == charged("next") == "next"
    node.time_ms += 86_000 * 1_000
    kv.put("clock", "")
    assert len([*kv.list("kvraft/once/charge/")]) == 21
    node.time_ms += 401 * 1_000
    kv.put("clock", "")
    assert [*kv.list("kvraft/once/charge/")] == []


def test_a_change_with_a_lease_that_has_ended_is_refused(define, kv):
    def announce(order, cents=1):
        this_run().write(operations.put("key", "value", lease=12345))

    announced = define(announce, "announce", key="order")
    with pytest.raises(LeaseNotFound):
        announced("a")
    with pytest.raises(Unfinished, match="LeaseNotFound"):
        announced("a")


@pytest.mark.parametrize("changes", [(), (operations.put("stock", "1"),)])
def test_a_run_whose_commit_is_permanently_refused_counts_as_crashed(define, kv, changes):
    def charge(order, cents=1):
        this_run().write(*changes)
        if order == "a":
            kv.guard("kvraft/once/", lock="ops")
        return order

    charged = define(charge, "charge", key="order")
    with pytest.raises(FenceRequired if changes else Unfinished, match="is guarded"):
        charged("a")
    assert [(job.key, job.state) for job in Runs(kv).list()] == [(b"a", "crashed")]
    with pytest.raises(Unfinished, match="has crashed"):
        charged("a")
    kv.unguard("kvraft/once/")
    assert charged("b") == "b"


def test_an_end_that_is_refused_in_the_background_counts_as_crashed(kv, losing):
    def charge(order):
        kv.guard("kvraft/once/", lock="ops")
        losing.set()
        return order

    assert idempotent("charge", key="order")(charge)("a") == "a"
    losing.clear()
    until(lambda: [job.state for job in Runs(kv).list()] == ["crashed"])


def test_an_error_with_a_lone_surrogate_is_recorded(define, kv):
    def read(order, cents=1):
        raise FileNotFoundError("\udcff")

    with pytest.raises(FileNotFoundError):
        define(read, "read", key="order")("a")
    (job,) = Runs(kv).list()
    assert (job.state, job.mark.error) == ("failed", "FileNotFoundError: \\udcff")
