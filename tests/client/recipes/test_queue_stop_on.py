"""`stop_on` ends the work of both queues at an exception such as a time limit."""

import pytest

from kvraft_client import AsyncClient, Client, Unavailable
from kvraft_client.recipes import AsyncQueue, AsyncWorkQueue, Queue, WorkQueue
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def kv(store):
    with Client(store.endpoints) as client:
        yield client


class TimeLimitError(Exception):
    pass


class SlowQuery:
    """A result that is evaluated when it is iterated, like a Django query."""

    def __init__(self, error):
        self._error = error

    def __iter__(self):
        raise self._error


class Handler:
    """Fails as scripted for each item's body, and records the bodies."""

    def __init__(self, **outcomes):
        self.seen, self._outcomes = [], outcomes

    def __call__(self, *given):
        body = getattr(given[-1], "body", given[-1]).decode()
        self.seen.append(body)
        outcome = self._outcomes.get(body)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def work_queue(kv):
    queue = WorkQueue(kv, "q")
    for name in "abc":
        queue.add(name, name.encode())
    return queue


def retry_queue(kv):
    queue = Queue(kv, "q", pause=3_600.0, ttl=3_600.0)
    for name in "abc":
        queue.add(name.encode())
    return queue


WAYS = {
    "WorkQueue.work": lambda kv, *given, **named: work_queue(kv).work(*given, **named),
    "Queue.work": lambda kv, *given, **named: retry_queue(kv).work(*given, **named),
    "Queue.run": lambda kv, *given, **named: retry_queue(kv).run(*given, **named),
    "with_item": lambda kv, *given, **named: retry_queue(kv).work(*given, with_item=True, **named),
}
every_way = pytest.mark.parametrize("work", WAYS.values(), ids=WAYS)


@every_way
@pytest.mark.parametrize("stop", [TimeLimitError(), Unavailable("of another cluster")], ids=repr)
def test_a_named_exception_is_raised_at_once_and_earlier_errors_are_logged(kv, caplog, work, stop):
    handle = Handler(a=ValueError(), b=stop)
    with pytest.raises(type(stop)):
        work(kv, handle, stop_on=(KeyError, type(stop)))

    assert handle.seen == ["a", "b"]
    assert [each.exc_info[0] for each in caplog.records if each.exc_info] == [ValueError]
    assert list(kv.list_locks()) == []


@every_way
def test_the_class_exception_stops_at_the_first_error(kv, work):
    handle = Handler(a=SlowQuery(ValueError("closed")), b=KeyError())
    with pytest.raises(KeyError):
        work(kv, handle, stop_on=Exception)

    assert handle.seen == ["a", "b"]


@every_way
def test_a_named_exception_is_raised_while_the_result_is_read(kv, work):
    handle = Handler(a=SlowQuery(TimeLimitError()))
    with pytest.raises(TimeLimitError):
        work(kv, handle, stop_on=TimeLimitError)

    assert handle.seen == ["a"]


@every_way
@pytest.mark.parametrize("wrong", [TimeLimitError(), [TimeLimitError], None, (int,)], ids=repr)
def test_a_wrong_argument_is_refused_before_any_item(kv, work, wrong):
    handle = Handler()
    with pytest.raises(TypeError, match="stop_on"):
        work(kv, handle, stop_on=wrong)

    assert handle.seen == []


def test_by_default_the_work_queue_serves_the_other_keys(kv):
    handle = Handler(a=TimeLimitError())
    with pytest.raises(TimeLimitError):
        work_queue(kv).work(handle)

    assert handle.seen == ["a", "b", "c"]


@pytest.mark.parametrize("fill", [work_queue, retry_queue])
def test_the_interrupted_item_is_delivered_again(kv, fill):
    queue, handle = fill(kv), Handler()
    with pytest.raises(TimeLimitError):
        queue.work(Handler(b=TimeLimitError()), stop_on=TimeLimitError)
    until(lambda: queue.work(handle) == 0 and len(handle.seen) >= 2)

    assert sorted(handle.seen) == ["b", "c"]


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("fill", "kind"), [(work_queue, AsyncWorkQueue), (retry_queue, AsyncQueue)]
)
async def test_the_asynchronous_queues_stop_too(store, kv, fill, kind):
    handler = Handler(a=TimeLimitError())

    async def handle(*given):
        return handler(*given)

    fill(kv)
    async with AsyncClient(store.endpoints) as client:
        with pytest.raises(TimeLimitError):
            await kind(client, "q").work(handle, stop_on=TimeLimitError)

    assert handler.seen == ["a"]
