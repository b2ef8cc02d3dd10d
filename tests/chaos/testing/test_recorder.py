"""The recorder for users' calls, and the assertion on what it recorded."""

import asyncio
import contextlib
import multiprocessing
import re
import threading

import pytest

from kvraft_chaos.checkers.specification import Model
from kvraft_chaos.cluster.observer import ClusterError
from kvraft_chaos.history.events import HistoryError, load
from kvraft_client import ConditionFailed, OutcomeUnknown, Unavailable, Unmet
from kvraft_client.testing import History, LocalCluster, assert_linearizable


@pytest.fixture
def history(tmp_path):
    recorded = History(tmp_path / "history.jsonl")
    yield recorded
    recorded.close()


def put(history, value, key="seat"):
    with history.call("put", key, {"value": value}):
        pass


def saw(history, value, key="seat"):
    with history.call("get", key) as call:
        call.result = {"value": value}


def kinds(history):
    return [event.type for event in history.events]


def test_a_call_is_recorded_before_and_after_it_runs(history):
    with history.call("get", "seat") as call:
        assert kinds(history) == ["invoke"]
        call.result = {"value": b"ann"}

    assert [event.value for event in history.events] == [None, {"value": "ann"}]
    assert load(history.path) == list(history.events)


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (Unavailable("nobody"), "fail"),
        (ConditionFailed("no", current=None, unmet=Unmet(0, (), ())), "fail"),
        (OutcomeUnknown("who knows"), "info"),
        (RuntimeError("a bug of the program"), "info"),
        (KeyboardInterrupt(), "info"),
        (asyncio.CancelledError(), "info"),
    ],
)
def test_an_error_is_recorded_by_its_outcome(history, error, kind):
    with pytest.raises(type(error)), history.call("put", "seat", {"value": "ann"}):
        raise error

    assert kinds(history) == ["invoke", kind]
    assert type(error).__name__ in history.events[1].error


def test_the_program_can_record_the_outcome_itself(history):
    with history.call("put", "seat", {"value": "ann"}) as call:
        call.fail()
    with contextlib.suppress(TimeoutError), history.call("put", "seat", {"value": "ann"}) as call:
        call.ok({})
        raise TimeoutError
    with history.call("put", "seat", {"value": "ann"}) as call:
        call.unknown()

    assert kinds(history)[1::2] == ["fail", "ok", "info"]


def test_the_caller_gets_a_new_process_number_after_an_unknown_outcome(history):
    saw(history, None)
    with history.call("put", "seat", {"value": "ann"}) as call:
        call.unknown()
    saw(history, "ann")

    assert [event.process for event in history.events] == [0, 0, 0, 0, 1, 1]
    assert_linearizable(history)


def test_threads_tasks_and_inner_calls_are_processes_of_their_own(history):
    threads = [threading.Thread(target=saw, args=(history, None)) for _ in range(2)]
    with history.call("get", "outer") as call:
        call.result = {"value": None}
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        saw(history, None)

    async def meet():
        both = asyncio.Barrier(2)

        async def task():
            with history.call("get", "seat") as call:
                await both.wait()
                call.result = {"value": None}

        await asyncio.gather(task(), task())

    asyncio.run(meet())
    assert_linearizable(history)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_decorator_records_every_call(history, is_async):
    words = {
        "key": lambda name, _who: f"seat/{name}",
        "argument": lambda _name, who: {"value": who},
        "result": lambda revision: {"mod_revision": revision},
    }

    async def waited(_name, _who):
        return 2

    def called(_name, _who):
        return 2

    take = history.recorded("put", **words)(waited if is_async else called)
    answer = asyncio.run(take("1a", "ann")) if is_async else take("1a", "ann")

    assert answer == 2
    invoked, done = history.events
    assert (invoked.key, invoked.value) == ("seat/1a", {"value": "ann"})
    assert done.value == {"mod_revision": 2}


@pytest.mark.parametrize(("key", "recorded"), [(b"seat", "seat"), (7, "7"), (None, None)])
def test_a_key_is_recorded_as_text(history, key, recorded):
    """As `entry.key` is bytes; a file with anything else could not be read again."""
    with history.call("put", key, {"value": "ann"}):
        pass

    assert [event.key for event in load(history.path)] == [recorded] * 2


def test_a_folder_may_be_text_and_an_unstarted_cluster_is_named(tmp_path):
    with contextlib.closing(History(str(tmp_path / "history.jsonl"))) as recorded:
        assert recorded.path == tmp_path / "history.jsonl"
    with pytest.raises(ClusterError, match="not started: use `with LocalCluster"):
        LocalCluster(str(tmp_path)).client()


def test_a_value_that_json_cannot_represent_is_refused(history):
    with pytest.raises(TypeError, match="not object: <object"):
        history.call("put", "seat", {"value": object()}).__enter__()
    with pytest.raises(ValueError, match="JSON"):  # it equals nothing, itself included
        history.call("put", "seat", {"value": float("nan")}).__enter__()
    with pytest.raises(TypeError, match="not set: "), history.call("get", "seat") as call:
        call.result = {"value": {1, 2}}
    saw(history, None)

    assert kinds(history) == ["invoke", "info", "invoke", "ok"]
    load(history.path)


def test_the_assertion_explains_the_first_contradiction(history):
    put(history, "free")
    put(history, "ann")
    saw(history, "free")

    with pytest.raises(AssertionError) as raised:
        assert_linearizable(history)
    assert re.sub(r"[\d.]+-[\d.]+ s  ", "", str(raised.value)).splitlines() == [
        "no order of the operations explains this register history:",
        (
            "  linearizability: seat: not linearizable (3 operations): the longest valid order has "
            "length 2 (last: put "
            '{"value": "ann"} -> null (process 0, events 2 to 3)) and leaves \'ann\'; get -> '
            '{"value": "free"} (process 0, events 4 to 5) is impossible after that'
        ),
        '    process 0  put seat value="free" -> ok  (event 1)',
        '    process 0  put seat value="ann" -> ok  (event 3)',
        '    process 0  get seat -> value="free"  (event 5)',
        f"  full history: {history.path}",
    ]


def shown_events(history):
    with pytest.raises(AssertionError) as raised:
        assert_linearizable(history)
    return [int(each) for each in re.findall(r"\(event (\d+)\)$", str(raised.value), re.MULTILINE)]


@pytest.mark.parametrize(
    ("free", "expect"), [(None, {"absent": True}), ("free", {"value": "free"})]
)
def test_the_assertion_shows_both_winners_and_no_bystander(history, free, expect):
    put(history, free)
    for buyer, won in (("ann", True), ("bob", False), ("eve", True)):
        with history.call("cas", "seat", {"value": buyer, "expect": expect}) as call:
            call.result = {"succeeded": won}

    assert shown_events(history)[-2:] == [3, 7]


@pytest.mark.parametrize("outcome", ["ok", "fail", "unknown"])
def test_the_assertion_shows_the_disputed_write_whatever_its_outcome(history, outcome):
    with history.call("put", "seat", {"value": "ann"}) as call:
        getattr(call, outcome)()
    saw(history, "ann")
    put(history, "bob")
    saw(history, "ann")

    assert shown_events(history)[0] == 1


def test_a_long_value_is_cut_short(history):
    put(history, "a" * 5_000)
    saw(history, "b" * 5_000)

    with pytest.raises(AssertionError) as raised:
        assert_linearizable(history)
    assert max(map(len, str(raised.value).splitlines())) < 6_000
    assert f'{{"value": "{"b" * 189}...' in str(raised.value)


def test_files_and_lists_of_events_are_checked_too(history):
    put(history, "ann")
    for given in (history, history.path, str(history.path), history.events):
        assert_linearizable(given)
    saw(history, "bob")
    for given in (history, history.path, str(history.path), history.events):
        with pytest.raises(AssertionError, match="is impossible after that"):
            assert_linearizable(given)


def test_a_bank_and_a_lock(history):
    def did(f, argument=None, result=None, key=None):
        with history.call(f, key, argument) as call:
            call.result = result

    did("open", {"balances": {"ann": 10}})
    did("transfer", {"from": "ann", "to": "bob", "amount": 7})
    did("transfer", {"from": "ann", "to": "bob", "amount": 7}, {"done": False})
    did("read", None, {"balances": {"ann": 3, "bob": 7}})
    did("acquire", key="job")
    did("release", key="job")
    assert_linearizable(history, model="bank")

    did("read", None, {"balances": {"ann": 3, "bob": 6}})
    with pytest.raises(AssertionError, match="leaves ann: 3, bob: 7; read"):
        assert_linearizable(history, model="bank")


def test_users_can_give_their_own_model(history):
    """A counter that says what it came to."""
    counter = Model(
        "counter",
        0,
        lambda operation: (
            lambda state: state + 1 if operation.result in (None, state + 1) else None
        ),
        lambda _operation: False,
    )
    for answer in (1, 2, 3):
        with history.call("next", "id") as call:
            call.result = answer
    assert_linearizable(history, model=counter)
    with history.call("next", "id") as call:
        call.result = 3
    with pytest.raises(AssertionError, match="this counter history"):
        assert_linearizable(history, model=counter)


def test_a_history_without_a_verdict_fails_the_assertion(history):
    with history.call("acquire", "job") as call:
        call.unknown()
    with pytest.raises(AssertionError, match="the verdict for this lock history is unknown"):
        assert_linearizable(history, model="lock")
    with pytest.raises(
        HistoryError, match="unknown model 'queue': use one of register, bank, lock"
    ):
        assert_linearizable(history, model="queue")


@pytest.mark.parametrize(
    ("f", "argument", "answer", "words"),
    [
        ("read", None, {"ann": 10}, "malformed read: 'balances' is missing"),
        (
            "read",
            None,
            {"balances": {"ann": 9.5}},
            "9.5 is not an integer: record amounts in cents",
        ),
        ("transfer", {"from": "ann", "to": "bob", "amount": 0.5}, None, "0.5 is not an integer"),
    ],
)
def test_amounts_that_the_model_does_not_compare_are_refused(history, f, argument, answer, words):
    with history.call(f, None, argument) as call:
        call.result = answer
    with pytest.raises(HistoryError, match=re.escape(words)):
        assert_linearizable(history, model="bank")


def test_an_operation_unknown_to_the_model_is_named(history):
    put(history, "ann")
    with history.call("acquire", "job"):  # for another model
        pass
    assert_linearizable(history)
    with history.call("read", "seat") as call:
        call.result = {"value": "bob"}
    with pytest.warns(UserWarning, match="not judged: 1 of 'read', which is not an operation of"):
        assert_linearizable(history)


@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")  # of fork, with threads
def test_recording_in_a_forked_process_is_refused(history):
    def child(said):
        try:
            put(history, "ann")
        except HistoryError as error:
            said.send(str(error))

    forking = multiprocessing.get_context("fork")
    heard, said = forking.Pipe()
    process = forking.Process(target=child, args=(said,))
    process.start()
    process.join(30)

    assert heard.poll()
    assert "a forked process cannot add to its parent's history" in heard.recv()
