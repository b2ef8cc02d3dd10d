"""`kvraft history`, `kvraft runs list` and `kvraft dead-letters`, against a state machine."""

import json
from contextlib import closing
from copy import copy
from dataclasses import asdict, replace
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft.cli.data.watch import event_json, event_line
from kvraft_client.idempotency import wsgi
from kvraft_client.idempotency.callers import shown_caller
from kvraft_client.recipes import Queue
from tests.support.client.thread_starts import locked_thread_starts
from tests.support.frameworks.web_apps import Wsgi
from tests.support.nodes.shared_node import kv, node, nodes

__all__ = ["kv", "locked_thread_starts", "node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")


def run(*arguments, status=0):
    result = CliRunner().invoke(app, list(arguments))
    assert result.exit_code == status, result.output
    return result.output


def test_history_shows_the_changes_of_one_key_newest_first(kv):
    first = kv.put("price", "1").mod_revision
    kv.put("price/other", "x")
    kv.put("price", "2")
    kv.delete("price")

    found = json.loads(run("history", "price", "-o", "json"))

    told = [(each["type"], each.get("value"), each["mod_revision"]) for each in found["events"]]
    assert told == [("delete", None, first + 3), ("put", "2", first + 2), ("put", "1", first)]
    assert (found["more"], found["oldest_revision"]) == (False, 2)
    assert "raise --limit" in run("history", "price", "--limit", "2")
    assert "no change of the key 'absent'" in run("history", "absent")
    assert "single key" in run("history", "prices/")


def test_an_event_shows_its_time_and_user_only_if_it_has_them(kv):
    kv.put("price", "1")
    time = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
    new = replace(kv.history("price").events[0], time=time, user="alice")
    old, anonymous = replace(new, time=None, user=None), replace(new, user=None)

    assert event_line(old) == event_line(anonymous) == f"{old.revision} put price 1"
    assert event_line(new) == f"{old.revision} put price 1 [2026-01-02T03:04:05+00:00 by alice]"
    assert (event_json(old)["time"], event_json(old)["user"]) == (None, None)
    assert (new, copy(new).user, asdict(new)["time"]) == (old, "alice", time)
    assert event_json(new)["time"] == "2026-01-02T03:04:05.000+00:00"


def test_dead_letters_are_listed_retried_and_discarded(kv):
    def fail(body):
        raise ValueError(body.decode())

    for prefix in ("mail", "shop/mail"):
        queue = Queue(kv, prefix, tries=1)
        queue.add(b"no address", "a")
        queue.work(fail)

    assert json.loads(run("dead-letters", "list", "mail", "-o", "json"))["dead_letters"] == [
        {"queue": "mail", "id": "a", "attempts": 1, "body": "no address",
         "error": "ValueError('no address')"}
    ]  # fmt: skip
    assert "shop/mail" in run("dead-letters", "list")
    run("dead-letters", "retry", "mail", "a")
    run("dead-letters", "discard", "shop/mail", "a")
    assert "no dead letter" in run("dead-letters", "retry", "mail", "a", status=1)
    assert [entry.key for entry in kv.list("")] == [b"mail/ready/a/0"]


@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ({"caller": "X-Customer"}, "alice"),
        ({"caller": "X-Customer", "show_caller": False}, None),
        ({"caller": "Authorization"}, None),
    ],
)
def test_a_failed_request_is_listed_with_its_caller_unless_that_is_secret(kv, options, shown):
    def broken(_environ, start_response):
        start_response("500 Internal Server Error", [])
        return [b""]

    key = "order-" + "7" * 80
    with closing(Wsgi(wsgi.IdempotencyMiddleware(broken, **options))) as web:
        web.request("/pay", Idempotency_Key=key, X_Customer="alice", Authorization="Bearer s3cret")

    (found,) = json.loads(run("runs", "list", "-o", "json"))["runs"]
    assert found["caller"] == shown
    assert found["key"] in run("runs", "list"), "the key is on one line"
    assert not any(b"s3cret" in entry.value for entry in kv.list(""))


@pytest.mark.parametrize(
    ("caller", "shown"),
    [("1", "1"), ("alice", "alice"), ("abc", ""), ("user 0123456789", ""), ("12345678", ""),
     ("k1", ""), ("q9", "")],
)  # fmt: skip
def test_a_caller_that_comes_from_a_credential_is_not_shown(caller, shown):
    headers = {
        "authorization": ["Bearer abc"],
        "cookie": ["theme=dark; sid=0123456789"],
        "x-api-key": ["k1"],
        "idempotency-key": ["alice"],
    }
    assert shown_caller(caller, headers, b"user=alice&access_token=q9") == shown
