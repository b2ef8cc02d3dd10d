"""Celery tasks that are idempotent functions and call `self.retry`."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from celery import Celery
from celery.exceptions import Retry

from kvraft_client import KeyReused
from kvraft_client.idempotency import Runs, StillRunning, Unfinished, idempotent

pytestmark = pytest.mark.tier("slow")

LIMIT_S = 60.0


class BusyError(ConnectionError):
    """An error that cannot be unpickled, so that Celery substitutes its base class."""

    def __init__(self, *, code):
        super().__init__(code)


def task_of(fail, retry):
    """Return a task whose first attempt calls `fail`, and the list of its attempts."""
    attempts = []

    @Celery("shop", broker="memory://", set_as_current=False).task(bind=True, shared=False)
    @idempotent("mail", key="order", ignore=["self"], retry=retry)
    def mail(self, order):
        attempts.append(order)
        if len(attempts) == 1:
            fail(self)
        return "sent"

    return mail, attempts


@pytest.mark.parametrize("error", [ConnectionRefusedError(), BusyError(code=7)], ids=repr)
def test_a_retry_for_a_listed_error_runs_the_function_again(kv, error):
    mail, attempts = task_of(lambda task: task.retry(exc=error), (KeyError, type(error)))
    assert [mail.apply(["17"]).result for _ in range(2)] == ["sent", "sent"]
    assert (attempts, list(Runs(kv).list())) == (["17", "17"], [])


def test_the_last_retry_leaves_the_key_free(kv):
    mail, _ = task_of(lambda task: task.retry(exc=KeyError(), max_retries=0), KeyError)
    assert isinstance(mail.apply(["17"]).result, KeyError)
    assert mail.apply(["17"]).result == "sent"


def while_handling_a_listed_error(then):
    def fail(task):
        try:
            raise ConnectionRefusedError  # noqa: TRY301 - to set `__context__`
        except ConnectionRefusedError as error:
            then(task, error)

    return fail


def raise_from(error, cause):
    raise error from cause


def caused_by(error, cause):
    error.__cause__ = cause
    return error


class LooksLikeRetry(Exception):  # noqa: N818 - as Celery's class
    exc = ConnectionRefusedError()


@pytest.mark.parametrize(
    "then",
    [
        lambda task, _: task.retry(),
        lambda task, _: task.retry(exc=TimeoutError()),
        lambda task, error: task.retry(exc=caused_by(TimeoutError(), error)),
        lambda _, error: raise_from(Retry(), error),
        lambda _, error: raise_from(ValueError(error), error),
        lambda _, error: raise_from(LooksLikeRetry(), None),
    ],
    ids=["no exc", "unlisted", "cause of exc", "cause of Retry", "cause", "another class"],
)
def test_no_other_retry_runs_the_function_again(kv, then):
    mail, attempts = task_of(while_handling_a_listed_error(then), ConnectionRefusedError)
    mail.apply(["17"])
    assert isinstance(mail.apply(["17"]).result, Unfinished)
    assert (attempts, [each.state for each in Runs(kv).list()]) == (["17"], ["failed"])


def test_a_retry_that_is_stored_as_failed_stays_failed(kv):
    before, _ = task_of(lambda task: task.retry(exc=ConnectionRefusedError()), retry=False)
    before.apply(["17"])
    after, attempts = task_of(None, ConnectionRefusedError)
    assert (type(after.apply(["17"]).result), attempts) == (Unfinished, [])


@pytest.fixture
def waiting(monkeypatch):
    """An event that is set when a call starts to wait for another call."""
    event, wait = Event(), Runs._wait
    monkeypatch.setattr(Runs, "_wait", lambda *given: event.set() or wait(*given))
    return event


@pytest.mark.parametrize("server", ["first", "backup"])
def test_a_retry_that_arrives_before_the_first_attempt_has_ended(node, waiting, server):
    @idempotent("mail", key="order", retry=ConnectionRefusedError)
    def mail(order, server):
        if not retries:
            retries.append(pool.submit(mail, order, next_server))
            assert waiting.wait(LIMIT_S)
            raise Retry(exc=ConnectionRefusedError())
        return server

    retries, next_server = [], server
    with ThreadPoolExecutor(1) as pool, pytest.raises(Retry):
        mail("17", "first")
    assert retries[0].result() == server


@pytest.mark.parametrize(("wait", "error"), [(None, KeyReused), (0, StillRunning)])
def test_other_arguments_are_refused_once_the_first_attempt_succeeds(node, waiting, wait, error):
    @idempotent("mail", key="order", retry=ConnectionRefusedError, wait=wait)
    def mail(order, server):
        others.append(pool.submit(mail, order, "backup"))
        assert others[0].exception(LIMIT_S) if wait == 0 else waiting.wait(LIMIT_S)
        return server

    others = []
    with ThreadPoolExecutor(1) as pool:
        assert mail("17", "first") == "first"
    assert [type(each.exception()) for each in others] == [error]
    with pytest.raises(KeyReused):
        mail("17", "backup")
