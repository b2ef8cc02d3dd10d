"""The work of parsing a request is limited by its elements, and not only by its size."""

import json

import pytest

from kvraft.etcd.kv_pb2 import TxnRequest
from kvraft.frontends.http import json_bodies
from kvraft.frontends.http.calls import JSON_TYPE
from kvraft.frontends.http.etcd_json import JsonError, Requests
from kvraft.frontends.http.keys import TAGS_MAX, tags_of

TXN = "/kvraft.v1.KVService/Txn"


@pytest.fixture(autouse=True)
def _few_values(monkeypatch):
    monkeypatch.setattr(json_bodies, "VALUES_MAX", 20)


@pytest.mark.parametrize(
    "content", [[0] * 21, [""] * 100, [[{"a": {"b": '\\"'}}]] * 6, {"\\": [0] * 20}]
)
def test_a_text_with_too_many_values_is_refused(content):
    with pytest.raises(json_bodies.TooManyValuesError):
        json_bodies.check_values(json.dumps(content))


@pytest.mark.asyncio
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
async def test_the_content_of_strings_does_not_count(http, encoding):
    action = {"jsonSet": {"pointer": "", "value": json.dumps(['",{['] * 50)}}
    content = {"then": [{"update": {"key": "aw==", "actions": [action]}}]}
    body = json.dumps(content).encode(encoding)
    assert (await http.ask("POST", TXN, body, Content_Type=JSON_TYPE)).status == 200


@pytest.mark.asyncio
async def test_both_apis_refuse_too_many_values_before_they_parse_them(http):
    body = b'{"then": [' + b"{}," * 20
    own = await http.ask("POST", TXN, body, Content_Type=JSON_TYPE)
    assert (own.status, own.json["reason"]) == (413, "TOO_LARGE")
    with pytest.raises(JsonError, match=own.json["detail"]):
        Requests(TxnRequest, body).read()


def test_a_short_body_with_many_values_leaves_the_nodes_thread():
    assert json_bodies.is_large(b"[%b]" % (b"{}," * 600))
    assert not json_bodies.is_large(b'["%b"]' % (b"a" * 60_000))


def test_the_etags_of_a_header_and_their_suffixes_are_limited():
    assert (len(tags_of("1," * TAGS_MAX)), tags_of("1," * (TAGS_MAX + 1))) == (TAGS_MAX, [])
    assert tags_of('"1' + "-gz" * 9 + '"') == ["1-gz"]
