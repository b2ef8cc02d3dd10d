"""Arguments of a wrong type: the error says how to convert them."""

import re
from array import array
from pathlib import Path

import pytest

import kvraft_client
from kvraft_client import Client, conditions

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def kv(store):
    with Client(store.endpoints) as made:
        made.put("key", "v")
        yield made


@pytest.mark.parametrize(
    ("line", "way"),
    [
        ("kv.txn(then=operations.get('key'))", "takes a list of operations"),
        ("kv.modify('key', 'new')", "kv.modify(key, lambda old: new)"),
        ("Client(None)", "endpoints must be 'HOST:PORT,...', not NoneType"),
        (
            "kv.put('copy', kv.get('key'))",
            "value must be bytes or str, not Entry: write entry.value",
        ),
        ("kv.put('key', 'v', lease=kv.try_lock('job'))", "not Lock: pass its .lease"),
        ("kv.watch('key', start_revision=kv.get('key'))", "not Entry: pass its .mod_revision"),
        ("kv.put('key', array('i', [1]))", "not array: pass its .tobytes()"),
        ("kv.update('key', [actions.add(1)])", "not list (pass actions as separate arguments)"),
        ("kv.delete(kv.get('key'))", "key must be bytes or str, not Entry: write entry.key"),
        ("kv.delete(['a', 'b'])", "key must be bytes or str, not list: make a separate call"),
        ("kv.put('key', 5)", "value must be bytes or str, not int: wrap it in str()"),
        ("kv.put(Path('key'), 'v')", "key must be bytes or str, not PosixPath: wrap it in str()"),
        (
            "kv.put('key', {'a': 1})",
            "value must be bytes or str, not dict: wrap it in json.dumps()",
        ),
        ("kv.put('key', Operator.EQ)", "value must be bytes or str, not Operator: pass its .value"),
        ("kv.update('key', actions.set([1]))", "not list: wrap it in json.dumps()"),
        ("kv.put('key', 'v', when=exists('key') == False)", "not bool: to require an absent key"),
        ("kv.leases.revoke(kv.leases.grant(5))", "not LeaseGrant: pass its .lease_id"),
    ],
)
def test_an_argument_of_a_wrong_type_says_how_to_convert_it(kv, line, way):
    with pytest.raises(TypeError, match=re.escape(way)):
        exec(
            line,
            {**vars(kvraft_client), **vars(conditions), "kv": kv, "Path": Path, "array": array},
        )
