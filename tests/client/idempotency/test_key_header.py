"""The `Idempotency-Key` header in FastAPI, Flask and Django."""

import gzip
import json
from contextlib import ExitStack, closing, suppress
from functools import cache
from random import Random

import django
import pytest
from django.db import models
from fastapi import BackgroundTasks
from pydantic import SecretStr

from kvraft.replica.outcomes import Outcome, Reason, RequestFailure
from kvraft_client import InvalidRequest, NotApplied
from kvraft_client import operations as op
from kvraft_client.idempotency import Runs, this_run
from tests.harness.waiting import eventually
from tests.support.frameworks.web_apps import FRAMEWORKS, route_django

pytestmark = pytest.mark.tier("slow")


class Shop:
    """Counts what it handles."""

    def __init__(self):
        self.handled = []

    def __call__(self, path, body):
        self.handled.append((path, body))
        number = b"%d" % len(self.handled)
        match path:
            case "busy" if len(self.handled) == 1:
                return 503, b"later"
            case "broken":
                return 500, b"sorry"
            case "raises":
                raise ZeroDivisionError
            case "binary":
                return 201, b"\xff\x00" + number
            case "large":
                return 200, number * 1_200_000
            case _:
                return 201, number


@pytest.fixture
def shop():
    return Shop()


@pytest.fixture(params=FRAMEWORKS)
def make_web(request, node):
    """Makes applications with a handler and options of the middleware."""
    with ExitStack() as apps:
        yield lambda handle, caller="X-Api-Key", **options: apps.enter_context(
            closing(FRAMEWORKS[request.param](handle, caller=caller, **options))
        )


@pytest.fixture
def web(make_web, shop):
    return make_web(shop)


ANN = {"Idempotency_Key": "k1", "X_Api_Key": "ann"}


def test_a_repeated_request_is_answered_from_the_store(web, shop):
    for path, answer in ("/pay", b"1"), ("/binary", b"\xff\x002"):
        status, headers, body = web.request(path, b"5 euros", **ANN)
        assert (status, body) == (201, answer)
        assert "idempotent-replayed" not in headers
        status, again, body = web.request(path, b"5 euros", **ANN)
        assert (status, body) == (201, answer)
        assert again == headers | {"idempotent-replayed": "true"}
        assert again["x-path"] == path[1:]
    assert shop.handled == [("pay", b"5 euros"), ("binary", b"5 euros")]


def test_a_key_counts_for_one_caller_method_and_path(web, shop):
    bodies = [
        web.request("/pay", b"5", **ANN)[2],
        web.request("/pay", b"5", **ANN | {"X_Api_Key": "bob"})[2],
        web.request("/refund", b"5", **ANN)[2],
        web.request("/pay", b"5", **ANN | {"Idempotency_Key": "k2"})[2],
        web.request("/pay", method="GET", **ANN)[2],
        web.request("/pay", b"5", X_Api_Key="ann")[2],
        web.request("/pay", b"5")[2],
    ]
    assert bodies == [b"%d" % number for number in range(1, 8)]
    assert len(shop.handled) == 7


def test_a_form_is_the_same_whatever_separates_its_parts(web):
    def send(boundary, text):
        body = f"--{boundary}\r\n\r\n{text}\r\n--{boundary}--\r\n".encode()
        kind = f'multipart/form-data; boundary="{boundary}"'
        return web.request("/upload", body, Content_Type=kind, **ANN)[0]

    assert [send("first", "5 euros"), send("second", "5 euros")] == [201, 201]
    assert send("third", "7 euros") == 422


def test_another_request_under_the_key_is_refused(web, shop):
    web.request("/pay", b"5 euros", query="a=1", **ANN)
    for sent, query in (b"7 euros", "a=1"), (b"5 euros", "a=2"), (b"15 euros", "a="):
        status, headers, body = web.request("/pay", sent, query=query, **ANN)
        assert (status, headers["content-type"]) == (422, "application/problem+json")
        assert b"was used for another request" in body
    assert len(shop.handled) == 1


@pytest.mark.parametrize(
    ("headers", "told"),
    [
        ({"Idempotency_Key": "k1"}, b"X-Api-Key, which identifies the caller"),
        (ANN | {"Idempotency_Key": "k" * 300}, b"1 to 255 characters"),
        (ANN | {"Idempotency_Key": ""}, b"1 to 255 characters"),
    ],
)
def test_a_request_whose_key_has_no_meaning_is_refused(web, shop, headers, told):
    status, _, body = web.request("/pay", b"5", **headers)
    assert (status, told in body, shop.handled) == (400, True, [])


def nobody(request):
    """Know no caller."""


@pytest.mark.parametrize("caller", ["X_Api_Key", nobody])
@pytest.mark.parametrize("framework", ["fastapi", "flask"])
def test_a_setting_that_finds_no_caller_is_logged_once(node, shop, caplog, framework, caller):
    with closing(FRAMEWORKS[framework](shop, caller=caller)) as web:
        assert [web.request("/pay", b"5", **ANN)[0] for _ in range(2)] == [400, 400]
    (logged,) = [each.getMessage() for each in caplog.records if each.name == "kvraft_client"]
    assert f"option caller={caller!r}" in logged


def test_failed_requests_are_listed_and_not_repeated(web, shop, kv):
    assert web.request("/broken", **ANN)[::2] == (500, b"sorry")
    with suppress(ZeroDivisionError):  # Starlette hands it on to the server
        assert web.request("/raises", **ANN)[0] == 500
    for path in "/broken", "/raises":
        status, _, body = web.request(path, **ANN)
        assert status == 500
        assert b"request is not repeated" in body
    assert len(shop.handled) == 2

    failed = {job.name: job.mark.error for job in Runs(kv).list()}
    assert failed.keys() == {b"POST /broken", b"POST /raises"}
    assert "status 500" in failed[b"POST /broken"]


@pytest.mark.parametrize(
    ("answer", "status", "body"),
    [(None, 409, b"its response was not stored"), ({"paid": 5}, 200, b'{"paid": 5}')],
)
def test_a_settled_request_gets_the_answer_that_somebody_gave(web, kv, answer, status, body):
    web.request("/broken", **ANN)
    runs = Runs(kv)
    (job,) = runs.list("POST /broken")
    runs.settle(job, answer)
    found, headers, text = web.request("/broken", **ANN)
    assert (found, body in text) == (status, True)
    assert headers.get("idempotent-replayed") == (None if answer is None else "true")


def test_a_status_that_says_that_nothing_was_done_lets_the_request_be_repeated(web):
    assert web.request("/busy", **ANN)[::2] == (503, b"later")
    assert web.request("/busy", **ANN)[::2] == (201, b"2")
    assert web.request("/busy", **ANN)[::2] == (201, b"2")


def test_a_large_answer_is_given_once(web, shop):
    status, _, body = web.request("/large", **ANN)
    assert (status, body) == (200, b"1" * 1_200_000)
    status, _, body = web.request("/large", **ANN)
    assert (status, b"already processed, but its response was not stored" in body) == (409, True)
    assert len(shop.handled) == 1


def test_without_the_store_nothing_is_handled(web, shop, node, few_tries):
    node.script = [RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "cut off")] * 10_000
    status, headers, body = web.request("/pay", **ANN)
    assert (status, headers["retry-after"], b"was not processed" in body) == (503, "1", True)
    assert shop.handled == []
    node.script = []
    assert web.request("/pay", **ANN)[::2] == (201, b"1")


def test_a_response_does_not_wait_for_background_tasks(node):
    web, done = FRAMEWORKS["fastapi"](None, caller=None), []
    web.app.router.routes.clear()

    async def later(run):
        await eventually(lambda: web.sent)
        with pytest.raises(InvalidRequest, match="already finished"):
            run.write()
        done.append(1)

    @web.app.post("/order")
    def order(tasks: BackgroundTasks):
        tasks.add_task(later, this_run())
        return "ordered"

    for _ in range(2):
        assert web.request("/order", Idempotency_Key="k")[::2] == (200, b'"ordered"')
    assert done == [1]
    web.close()


@pytest.mark.parametrize(
    ("length", "status"), [("12", 400), ("-1", 400), ("twelve", 400), ("99999999", 413)]
)
def test_a_body_that_does_not_match_its_length_leaves_no_record(web, shop, kv, length, status):
    assert web.request("/pay", b"cents=125", Content_Length=length, **ANN)[0] == status
    assert (shop.handled, list(kv.list("kvraft/once/"))) == ([], [])
    assert web.request("/pay", b"cents=125000", Content_Length="12", **ANN)[0] == 201
    assert shop.handled == [("pay", b"cents=125000")]


def test_a_response_shorter_than_its_length_is_a_failure(make_web, kv):
    web = make_web(lambda path, body: (200, b"paid 12", {"Content-Length": "11"}))
    status, _, body = web.request("/pay", **ANN)
    assert (status, b"the response was incomplete" in body) == (500, True)
    status, _, body = web.request("/pay", **ANN)
    assert (status, b"request is not repeated" in body) == (500, True)
    (job,) = Runs(kv).list()
    assert job.mark.error == "IncompleteResponse: the body has 7 bytes, but Content-Length is 11"


@pytest.mark.parametrize(("status", "headers"), [(304, {}), (200, {"X-Sendfile": "/receipt.pdf"})])
def test_a_response_that_needs_no_body_is_complete(make_web, status, headers):
    web = make_web(lambda path, body: (status, b"", headers | {"Content-Length": "11"}))
    assert [web.request("/pay", **ANN)[0] for _ in range(2)] == [status, status]


def test_a_truncated_response_stored_by_the_last_release_is_not_replayed(web, kv):
    web.request("/broken", **ANN)
    runs = Runs(kv)
    (job,) = runs.list()
    runs.settle(job, {"status": 200, "headers": [["content-length", "11"]], "text": "paid 12"})
    assert web.request("/broken", **ANN)[0] == 409


@pytest.mark.parametrize("failure", [500, 503, ZeroDivisionError])
def test_retry_true_repeats_a_failed_request_and_commits_once(make_web, kv, failure):
    failures = [failure]

    def buy(path, body):
        this_run().write(op.update("sold", "value += 1"))
        outcome = failures.pop() if failures else 201
        if outcome is ZeroDivisionError:
            raise outcome
        return outcome, b"sold"

    web = make_web(buy, retry=True)
    with suppress(ZeroDivisionError):  # Starlette passes it on to the server
        assert web.request("/buy", **ANN)[0] >= 500
    assert kv.get("sold") is None
    assert [web.request("/buy", **ANN)[::2] for _ in range(2)] == [(201, b"sold")] * 2
    assert (kv.get("sold"), list(Runs(kv).list())) == ("1", [])


def test_retry_true_repeats_a_request_whose_process_died(make_web, kv):
    web = make_web(lambda path, body: (201, b"sold"), retry=True)
    web.request("/buy", **ANN)
    (record,) = kv.list("kvraft/once/")
    crashed = json.loads(record.value) | {"state": "running", "lock": "gone", "answer": None}
    kv.put(record.key, json.dumps(crashed))
    assert [job.state for job in Runs(kv).list()] == ["crashed"]
    status, headers, body = web.request("/buy", **ANN)
    assert (status, body, "idempotent-replayed" in headers) == (201, b"sold", False)


def test_retry_true_gives_a_request_without_a_key_a_run_of_its_own(make_web, kv):
    def buy(path, body):
        this_run().write(op.update("sold", "value += 1"))
        return 201, b"a private receipt"

    web = make_web(buy, retry=True)
    assert [web.request("/buy")[::2] for _ in range(2)] == [(201, b"a private receipt")] * 2
    assert kv.get("sold") == "2"
    assert not any(b"private" in record.value for record in kv.list("kvraft/once/"))


@pytest.mark.parametrize("retry", [False, True])
def test_a_required_key_is_checked_before_the_handler_starts(make_web, shop, retry):
    web = make_web(shop, required=True, retry=retry)
    status, _, body = web.request("/pay", X_Api_Key="ann")
    assert (status, b"needs one Idempotency-Key" in body, shop.handled) == (400, True, [])
    assert [web.request("/pay", **ANN)[0], web.request("/pay", method="GET")[0]] == [201, 201]


def test_retry_false_is_the_default(make_web, shop):
    web = make_web(shop, retry=False)
    statuses = [web.request(path, **ANN)[0] for path in ("/busy", "/busy", "/broken", "/broken")]
    assert (statuses, len(shop.handled)) == ([503, 201, 500, 500], 3)


@pytest.mark.parametrize("retry", [503, "503", NotApplied, (NotApplied,)])
def test_retry_takes_only_statuses(retry):
    with pytest.raises(TypeError, match="neither True nor a collection of HTTP statuses"):
        FRAMEWORKS["flask"](None, caller=None, retry=retry)


def test_omitted_headers_reach_only_the_first_client(make_web, kv):
    cookie = {"Set-Cookie": "session=secret"}
    web = make_web(lambda path, body: (200, b"hello", cookie), omit_headers=["set-cookie"])
    first, again = (web.request("/login", **ANN) for _ in range(2))
    assert first[1].pop("set-cookie") == "session=secret"
    assert again == (200, first[1] | {"idempotent-replayed": "true"}, b"hello")
    (record,) = kv.list("kvraft/once/")
    assert b"secret" not in record.value


def test_gzip_is_replayed_only_to_clients_that_accept_it(make_web):
    packed = gzip.compress(b"paid")
    web = make_web(lambda path, body: (200, packed, {"Content-Encoding": "gzip"}))
    for accepted in "gzip", "br, GZIP;q=0.5", "*":
        assert web.request("/pay", Accept_Encoding=accepted, **ANN)[2] == packed
    for accepted in "", "identity", "*, gzip; q=0.0":
        _, headers, body = web.request("/pay", Accept_Encoding=accepted, **ANN)
        assert (body, headers["content-length"]) == (b"paid", "4")
        assert "content-encoding" not in headers
    assert [web.request("/always-gzip", **ANN)[2] for _ in range(2)] == [packed] * 2


@pytest.mark.parametrize("framework", ["fastapi", "flask"])
@pytest.mark.parametrize(
    ("make_body", "status"),
    [
        pytest.param(lambda: b"a" * 990_000, 200, id="text"),
        pytest.param(lambda: bytes(740_000), 200, id="text that needs escapes"),
        pytest.param(lambda: Random(1).randbytes(740_000), 200, id="binary"),
        pytest.param(lambda: Random(1).randbytes(760_000), 409, id="larger binary"),
    ],
)
def test_the_documented_sizes_are_stored(node, framework, make_body, status):
    body = make_body()
    with closing(FRAMEWORKS[framework](lambda *_: (200, body), caller=None)) as web:
        first, again = (web.request("/report", **ANN) for _ in range(2))
    assert (first[2] == body, again[0], again[2] == body) == (True, status, status == 200)


@cache
def customer_model():
    """Define a Django model, which needs configured settings and may be defined only once."""
    route_django(None)
    django.setup()

    class Customer(models.Model):
        class Meta:
            app_label = "middleware"

        def __str__(self):
            return "Kim Lee"

    return Customer


@pytest.mark.parametrize("identify", [SecretStr, lambda user: customer_model()(pk=int(user))])
def test_callers_that_print_alike_do_not_share_a_response(make_web, shop, identify):
    callers = iter([identify("1"), identify("2"), identify("1")])
    web = make_web(shop, caller=lambda request: next(callers))
    first, other, again = (web.request("/pay", **ANN) for _ in range(3))
    assert (first[::2], other[0], again[::2]) == ((201, b"1"), 422, (201, b"1"))


def test_a_function_decides_which_requests_need_a_key(make_web, shop):
    def required(request):
        return request.get("path", request.get("PATH_INFO")) == "/pay"

    web = make_web(shop, required=required)
    assert [web.request(path)[0] for path in ("/pay", "/login")] == [400, 201]
