"""The JSON form of etcd's messages. The accepted and refused inputs are those of etcd 3.7."""

import json
import random

import pytest
from google.protobuf import json_format

from kvraft.etcd import kv_pb2, lease_pb2, maintenance_pb2, watch_pb2
from kvraft.frontends.http.etcd_json import STEP_BYTES, JsonError, Requests, pieces

pytestmark = pytest.mark.tier("slow")

Range = kv_pb2.RangeRequest


def read(kind, text):
    return Requests(kind, text.encode()).read()


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        ("", {}),
        (' \r\n{"key": null, "limit": null, "colour": [1, {}], "colour": 2}', {}),
        ('{"range_end": "YQ=="}', {"range_end": b"a"}),
        ('{"rangeEnd": "YQ"} and more', {"range_end": b"a"}),
        ('{"key": "+/8="}', {"key": b"\xfb\xff"}),
        ('{"key": "-_8"}', {"key": b"\xfb\xff"}),
        ('{"key": "YWJj\\nYWJj\\n"}', {"key": b"abcabc"}),
        ('{"limit": 100, "revision": "-7"}', {"limit": 100, "revision": -7}),
        ('{"limit": 1e2, "revision": "7.0"}', {"limit": 100, "revision": 7}),
        ('{"limit": 9223372036854775807}', {"limit": 2**63 - 1}),
        ('{"sort_order": "DESCEND", "sortTarget": 3}', {"sort_order": 2, "sort_target": 3}),
        ('{"sort_order": "descend", "sort_target": 9}', {"sort_target": 9}),
    ],
)
def test_requests_are_read_in_every_spelling(text, fields):
    assert read(Range, text) == Range(**fields)


@pytest.mark.parametrize(
    "text",
    [
        "{",
        "[]",
        "key=a",
        '{"key": "a b!"}',
        '{"key": "Y"}',
        '{"key": "YQ="}',
        '{"key": "é"}',
        '{"key": 7}',
        '{"limit": 1.5}',
        '{"limit": ""}',
        '{"limit": " 1"}',
        '{"limit": true}',
        '{"limit": NaN}',
        '{"limit": 9223372036854775808}',
        '{"limit": 1e999999999}',
        '{"limit": "1e99999999999999999999"}',
        '{"keys_only": "true"}',
        '{"keys_only": 1}',
        '{"range_end": "", "rangeEnd": ""}',
        pytest.param("[" * 90_000, id="deep"),
        pytest.param('{"colour": [' + "1," * 100_000 + "1]}", id="wide"),
    ],
)
def test_malformed_requests_are_refused(text):
    with pytest.raises(JsonError):
        read(Range, text)


@pytest.mark.parametrize(
    "text",
    [
        '{"compare": {}}',
        '{"compare": [null]}',
        '{"compare": [{"version": 0, "lease": 0}]}',
        pytest.param('{"success": [{"request_txn": ' * 40 + "{}" + "}]}" * 40, id="deep"),
    ],
)
def test_malformed_transactions_are_refused(text):
    with pytest.raises(JsonError):
        read(kv_pb2.TxnRequest, text)


def test_an_empty_object_or_a_zero_selects_an_alternative():
    assert read(watch_pb2.WatchRequest, '{"progress_request": {}}').HasField("progress_request")
    assert read(kv_pb2.Compare, '{"mod_revision": 0}').HasField("mod_revision")


def test_a_body_can_hold_several_requests():
    requests = Requests(lease_pb2.LeaseKeepAliveRequest, b'{"ID": 1}{"ID": "2"}\n {"ID": 3}\n')
    assert [requests.read().ID for _ in range(3)] == [1, 2, 3]
    assert not requests.left


def as_json(message):
    return json.loads(b"".join(pieces(type(message), message.SerializeToString())))


def test_responses_have_protobufs_json_form_with_the_original_names():
    status = maintenance_pb2.StatusResponse(errors=['"é"', ""], leader=2**64 - 1, isLearner=True)
    status.downgradeInfo.SetInParent()
    watched = watch_pb2.WatchResponse(watch_id=-1, events=[{}, {"type": 1, "kv": {"key": b"\xff"}}])
    alarms = maintenance_pb2.AlarmResponse(alarms=[{"alarm": 1}, {"alarm": 9}])
    for message in (status, watched, alarms, maintenance_pb2.HashResponse(hash=7), Range()):
        expected = json_format.MessageToDict(message, preserving_proto_field_name=True)
        assert as_json(message) == expected


def test_a_large_nested_response_is_decoded_in_steps_without_changing():
    draw = random.Random(1)
    response = kv_pb2.TxnResponse(succeeded=True)
    for count in (1, 900, 0, 300):
        found = response.responses.add().response_txn.responses.add().response_range
        found.count, found.header.revision = count, 5
        for number in range(count):
            size = 3 * STEP_BYTES if number % 250 == 7 else draw.randrange(300)
            found.kvs.add(key=b"%d" % number, value=draw.randbytes(size), lease=-number)
    data = response.SerializeToString()

    assert as_json(response) == json_format.MessageToDict(
        response, preserving_proto_field_name=True
    )
    assert list(pieces(kv_pb2.TxnResponse, data)).count(b"") >= 8
