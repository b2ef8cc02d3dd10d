"""A bound `:name` inside a key or a string is refused, in the shell and in Python."""

import json
import shlex

import pytest

from kvraft_client import Client, InvalidRequest, operations
from kvraft_client.testing import MemoryStore

USES_IT = """--if 'not value("k") = :name'"""


@pytest.mark.parametrize(
    "line",
    [
        "txn --then 'put user/:name :name'",
        "txn --then 'put user_:name/age :name'",
        """txn --then 'put k "dear :name"' --else 'get :name'""",
        "txn --then 'delete-prefix :name/' --else 'get :name'",
        """txn --if 'exists("user/:name")' --then 'get :name'""",
        """update k 'value = "dear :name"' 'value .= :name'""",
        "update user/:name 'value = :name'",
        f"put user/:name 1 {USES_IT}",
        f"cas user/:name 1 --expect-absent {USES_IT}",
        f"delete --start user/:name --end v {USES_IT}",
    ],
)
def test_a_command_refuses_a_bound_name_inside_a_text(kvraft, line):
    done = kvraft(*shlex.split(line), "--text", "name=ann")

    assert (done.exit_code, "is ambiguous: :name" in done.stderr) == (1, True)
    assert "the whole key" in done.stderr
    assert kvraft("list", "--count").stdout == "0\n"


@pytest.mark.parametrize("key", ["lock:name", "7:name", "\u00e9:name", "a/:names", "a/:other"])
def test_other_colons_are_text(kvraft, key):
    words = "--if", f'not exists("{key}")', "--then", f"put {key} :name"

    assert kvraft("txn", *words, "--text", "name=a/:name").exit_code == 0
    assert json.loads(kvraft("list", "-o", "json").stdout)["entries"][0].items() >= {
        ("key", key),
        ("value", "a/:name"),
    }


BOUND = {"when": 'not value("k") = :name', "values": {"name": "ann"}}
PUT = operations.put("user/:name", "1")
CALLS = {
    "condition": lambda kv: kv.txn(**BOUND | {"when": 'value("user/:name") = :name'}),
    "action": lambda kv: kv.update("k", 'value./a = {"b": ":name"}', **BOUND),
    "put": lambda kv: kv.put("user/:name", "1", **BOUND),
    "cas": lambda kv: kv.cas("user/:name", "1", expect_absent=True, **BOUND),
    "update": lambda kv: kv.update("user/:name", "value += 1", **BOUND),
    "delete": lambda kv: kv.delete("user/:name", **BOUND),
    "prefix": lambda kv: kv.delete_prefix("user/:name/", **BOUND),
    "range": lambda kv: kv.delete_range("a", "user/:name", **BOUND),
    "txn": lambda kv: kv.txn(orelse=[operations.txn(then=[PUT])], **BOUND),
    "inner txn": lambda _: operations.txn(then=[PUT], **BOUND),
    "inner update": lambda _: operations.update(":name", "value = :name", values={"name": 1}),
}


@pytest.mark.parametrize("call", CALLS)
def test_a_call_refuses_a_bound_name_inside_a_text(call):
    with MemoryStore() as store, Client(store.endpoints) as kv:
        with pytest.raises(InvalidRequest, match=r"is ambiguous: :name .* the whole key"):
            CALLS[call](kv)
        assert kv.count() == 0


def test_a_value_of_a_call_is_data():
    with MemoryStore() as store, Client(store.endpoints) as kv:
        kv.put("k", "bob")
        assert kv.txn(then=[operations.put("lock:name", "dear :name")], **BOUND).succeeded
