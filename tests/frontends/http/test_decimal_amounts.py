"""The numbers of a JSON request keep their decimal meaning."""

from base64 import b64encode

import pytest

from tests.support.nodes.http_node import serving

pytestmark = pytest.mark.tier("slow")


@pytest.mark.asyncio
async def test_three_withdrawals_empty_an_account():
    key = b64encode(b"k").decode()
    clause = {
        "key": key,
        "target": "TARGET_JSON",
        "pointer": "/n",
        "operator": "OPERATOR_GREATER_OR_EQUAL",
    }
    request = {
        "key": key,
        "condition": {"clause": {**clause, "operands": [{"number": 0.1}]}},
        "actions": [{"jsonAdd": {"pointer": "/n", "number": -0.1}}],
    }
    async with serving() as http:
        await http.ask("PUT", "/v1/kv/k", '{"n": 0.30}')
        answers = [await http.json("KVService/Update", request) for _ in range(4)]

        assert [b"unmet" in each.body for each in answers] == [False, False, False, True], answers
        assert (await http.ask("GET", "/v1/kv/k")).body == b'{"n":0.0}'
