"""Keys by HTTP: values, tags, preconditions, lists and long polls."""

import asyncio
from base64 import b64encode
from itertools import product
from urllib.parse import quote

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvraft.core.format.commands import Delete, Put
from kvraft.frontends.http.watches import Watches
from tests.harness.waiting import eventually
from tests.support.nodes.http_node import close

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]


# -- values


async def test_a_value_is_returned_unchanged(http):
    made = await http.ask("PUT", "/v1/kv/seat/14C", "free")
    assert (made.status, made.tag, made.headers["kvraft-revision"]) == (201, '"2"', "2")
    read = await http.ask("GET", "/v1/kv/seat/14C")
    assert (read.status, read.tag, read.body) == (200, '"2"', b"free")
    assert (await http.ask("PUT", "/v1/kv/seat/14C", b"\xff\x00")).status == 200
    again = await http.ask("GET", "/v1/kv/seat/14C")
    assert (again.body, again.headers["content-type"]) == (b"\xff\x00", "application/octet-stream")
    head = await http.ask("HEAD", "/v1/kv/seat/14C")
    assert (head.status, head.tag, head.headers["content-length"]) == (200, '"3"', "2")


async def test_no_such_key(http):
    told = await http.ask("GET", "/v1/kv/a")
    assert (told.status, told.json["reason"], told.json["outcome"]) == (
        404,
        "KEY_NOT_FOUND",
        "NOT_APPLIED",
    )
    assert told.headers["content-type"] == "application/problem+json"
    assert (await http.ask("DELETE", "/v1/kv/a")).status == 404
    twice = await http.ask("GET", "/v1/kv/a%252Fb")  # encoded once too often
    assert twice.json["detail"] == "there is no key 'a%2Fb'"


async def test_parameters_may_end_with_an_ampersand(http):
    await http.ask("PUT", "/v1/kv/a?&", "1")
    assert (await http.ask("GET", "/v1/kv?prefix=a&")).json["keys"][0]["key"] == "a"


async def test_an_older_revision_is_read(http):
    for text in "12":
        await http.ask("PUT", "/v1/kv/a", text)
    assert (await http.ask("GET", "/v1/kv/a?revision=2")).body == b"1"
    told = await http.ask("GET", "/v1/kv/a?revision=9")
    assert (told.status, told.json["reason"], told.json["actual"]) == (400, "FUTURE", 3)


KEYS = [
    b"a/b", b"//a", b"a//b", b"a/../b", b"..", b"a/", b"a%2Fb", b"<b>&amp;", b"a b+c", b"?x=1&y#z",
    b"\xff\x00\n", "schlüssel/✓".encode(), b"key=", b"%", b".", b"a/./b", b"CON", b"'\"\\",
]  # fmt: skip


async def through_both_paths(http, key, value):
    path, query = f"/v1/kv/{quote(key, safe='/')}", f"/v1/kv?key={quote(key, safe='')}"
    assert (await http.ask("PUT", path, value)).status in (200, 201)
    assert http.node.store.keys.entry(key).value == value
    for target in (path, query):
        assert (await http.ask("GET", target)).body == value
    assert (await http.ask("DELETE", query)).status == 204
    assert http.node.store.keys.entry(key) is None


@pytest.mark.parametrize("key", KEYS)
async def test_any_key_can_be_written_and_read(http, key):
    await through_both_paths(http, key, b"v")


@settings(max_examples=50, deadline=None, suppress_health_check=list(HealthCheck))
@given(key=st.binary(min_size=1, max_size=60), value=st.binary(max_size=60))
async def test_random_keys_can_be_written_and_read(http, key, value):
    await through_both_paths(http, key, value)


# -- preconditions (RFC 9110, 13)


MATCHING = {
    # header -> (passes with the key at revision 3, passes without the key)
    "If-Match": {
        '"3"': (True, False), "3": (True, False), '"2"': (False, False), "*": (True, False),
        '"2", "3"': (True, False), '"2" ,"9"': (False, False), '"0"': (False, True),
        '"abc"': (False, False), '""': (False, False), '"3-foo"': (False, False),
        # as proxies change them
        'W/"3"': (True, False), '"3-gzip"': (True, False), "3-gzip": (True, False),
        'W/"3-br"': (True, False), '"3;gz"': (True, False), '"3--gzip"': (True, False),
        '"2-gzip"': (False, False), '"0-gzip"': (False, True), 'W/"0"': (False, True),
    },
    "If-None-Match": {
        '"0"': (True, False), '"3-zstd"': (False, True), '"2-gzip", "3-gzip"': (False, True),
        '"3"': (False, True), "3": (False, True), '"2"': (True, True), "*": (False, True),
        '"2", "3"': (False, True), '"2","9"': (True, True), 'W/"3"': (False, True),
        '"abc"': (True, True), ',"2" , ,"3",': (False, True),
    },
}  # fmt: skip


@pytest.mark.parametrize(
    ("header", "tags", "exists", "method"),
    [
        (header, tags, exists, method)
        for header, cases in MATCHING.items()
        for (tags, exists, method) in product(cases, (True, False), ("PUT", "DELETE"))
    ],
)
async def test_a_write_is_conditional(http, header, tags, exists, method):
    http.node.apply(Put(b"other", b""))
    if exists:
        http.node.apply(Put(b"a", b"old"))
    passes = MATCHING[header][tags][not exists]
    told = await http.ask(method, "/v1/kv/a", "new", **{header: tags})
    if not passes:
        tag, entry = (told.tag, told.json["entry"])
        assert told.json["detail"].startswith(
            "precondition failed: the key was last changed at revision 3"
            if exists
            else "there is no such key"
        )
        assert (told.status, told.json["reason"], tag) == (
            412,
            "CONDITION_FALSE",
            '"3"' if exists else '"0"',
        )
        assert (entry and entry["value"]) == ("old" if exists else None)
    elif method == "DELETE":
        assert told.status == (204 if exists else 404)
    else:
        assert told.status == (200 if exists else 201)
    left = http.node.store.keys.entry(b"a")
    expected = {"PUT": b"new", "DELETE": None}[method] if passes else b"old" if exists else None
    assert (left and left.value) == expected


async def test_the_first_write_of_a_counter_is_conditional_too(http):
    """Programs send back the tag that they have read, and leave the header out if there is none."""
    absent = await http.ask("GET", "/v1/kv/counter")
    assert (absent.status, absent.tag) == (404, '"0"')
    assert (await http.ask("PUT", "/v1/kv/counter", "1", If_Match=absent.tag)).status == 201
    late = await http.ask("PUT", "/v1/kv/counter", "1", If_Match=absent.tag)
    assert (late.status, late.tag) == (412, '"2"')
    deleted = await http.ask("DELETE", "/v1/kv/counter", If_Match=late.tag)
    gone = await http.ask("PUT", "/v1/kv/counter", "2", If_Match=late.tag)
    assert (deleted.tag, gone.status, gone.tag) == ('"0"', 412, '"0"')
    assert (await http.ask("PUT", "/v1/kv/counter", "1", If_Match=gone.tag)).status == 201


async def test_both_preconditions_must_hold(http):
    http.node.apply(Put(b"a", b"old"))
    held = await http.ask("PUT", "/v1/kv/a", "x", If_Match="*", If_None_Match='"2"')
    assert held.status == 412
    assert (await http.ask("PUT", "/v1/kv/a", "x", If_Match="*", If_None_Match='"9"')).status == 200


@pytest.mark.parametrize("tags", ["abc", '"2', '"2" "3"', "*, *"])
async def test_malformed_tags_are_refused_by_name(http, tags):
    told = await http.ask("PUT", "/v1/kv/a", "x", If_Match=tags)
    assert (told.status, told.json["detail"][:9]) == (400, "If-Match:")


async def test_an_unchanged_value_is_not_sent_again(http):
    http.node.apply(Put(b"a", b"old"))
    for tags in ('"2"', 'W/"2"', "*", '"1", "2"'):
        told = await http.ask("GET", "/v1/kv/a", If_None_Match=tags)
        assert (told.status, told.tag, told.body) == (304, '"2"', b"")
    assert (await http.ask("GET", "/v1/kv/a", If_None_Match='"1"')).status == 200


async def test_a_read_of_one_version_is_refused_for_another(http):
    http.node.apply(Put(b"a", b"old"))
    for tags, status in (('"2"', 200), ("*", 200), ('"1"', 412), ('W/"2"', 200), ('"0"', 412)):
        told = await http.ask("GET", "/v1/kv/a", If_Match=tags)
        assert (told.status, told.tag) == (status, '"2"')
    assert (await http.ask("GET", "/v1/kv/b", If_Match="*")).status == 404


# -- what a write may carry


async def test_a_repeated_write_is_applied_once(http):
    for number, key in enumerate(("import-17", '"import-17"', "import-17")):
        told = await http.ask("PUT", "/v1/kv/a", "650", Idempotency_Key=key)
        assert (told.status, told.tag) == (201, '"2"')
        assert ("kvraft-replayed" in told.headers) == (number > 0)
    other = await http.ask("PUT", "/v1/kv/a", "651", Idempotency_Key="import-17")
    assert (other.status, other.json["reason"]) == (422, "KEY_REUSED")
    assert http.node.store.revision == 2


@pytest.mark.parametrize(
    ("method", "target", "body", "status"),
    [
        ("PUT", "/v1/kv/a?lease=9", "", 404),
        ("POST", "/kvraft.v1.KVService/Put", '{"key": "YQ==", "leaseId": "9"}', 404),
        ("POST", "/kvraft.v1.KVService/Put", '{"key": "YQ=="}', 200),
    ],
)
async def test_every_replayed_response_is_marked(http, method, target, body, status):
    headers = {"Idempotency_Key": "once", "Content_Type": "application/json"}
    for marked in (None, "true"):
        told = await http.ask(method, target, body, **headers)
        assert (told.status, told.headers.get("kvraft-replayed")) == (status, marked)


@pytest.mark.parametrize(
    ("method", "query", "equivalent"),
    [
        ("PUT", "cas=2", "If-Match"),
        ("DELETE", "cas=2", "If-Match"),
        ("GET", "recurse", "?prefix="),
        ("DELETE", "recurse=true", "KVService/Delete"),
        ("GET", "raw", "omit"),
        ("GET", "wait=10m&index=2", "after="),
    ],
)
async def test_a_parameter_of_consul_is_refused_with_its_equivalent(
    http, method, query, equivalent
):
    told = await http.ask(method, f"/v1/kv/a?{query}", "")
    assert (told.status, http.node.submitted) == (400, [])
    assert equivalent in told.json["detail"]


async def test_a_write_can_have_its_own_lease_or_keep_the_old_one(http):
    lease = (await http.json("LeaseService/Grant", {"ttlMs": "10000"})).json["leaseId"]
    made = await http.ask("PUT", "/v1/kv/c?ttl=10s", "1")
    assert made.headers["kvraft-lease"] != lease
    assert (await http.ask("PUT", f"/v1/kv/a?lease={lease}", "1")).headers["kvraft-lease"] == lease
    assert (await http.ask("PUT", "/v1/kv/a?keep_lease=true", "2")).headers["kvraft-lease"] == lease
    assert (await http.ask("PUT", "/v1/kv/a?keep_lease=True", "2")).headers["kvraft-lease"] == lease
    assert (await http.ask("PUT", f"/v1/kv/b?lease={lease}", "3")).headers["kvraft-lease"] == lease
    assert (await http.ask("GET", "/v1/kv/b")).headers["kvraft-lease"] == lease
    http.node.time_ms = 60_000
    http.node.apply(Put(b"x", b""))
    assert (await http.ask("GET", "/v1/kv/a")).status == 404


@pytest.mark.parametrize(
    ("ttl", "ttl_ms"),
    [("10", 10_000), ("1.5", 1_500), ("1100ms", 1_100), ("1h30m", 5_400_000), ("1d", 86_400_000)],
)
async def test_a_duration_has_the_units_of_the_command_line(http, ttl, ttl_ms):
    lease = (await http.ask("PUT", f"/v1/kv/a?ttl={ttl}", "1")).headers["kvraft-lease"]

    described = await http.json("LeaseService/Describe", {"leaseId": lease})

    assert described.json["ttlMs"] == str(ttl_ms)


async def test_a_fence_is_checked(http):
    granted = await http.json("LeaseService/Grant", {"ttlMs": "60000"})
    lock = b64encode(b"jobs/a,b=c").decode()
    wanted = {"key": "cQ==", "names": [lock], "leaseId": granted.json["leaseId"], "waitMs": "0"}
    taken = await http.json("LockService/Acquire", wanted)
    token = taken.json["granted"]["fences"][0]["token"]
    assert taken.json["granted"]["confirmed"]
    fence = f"jobs/a%2Cb=c={token}"
    assert (await http.ask("PUT", "/v1/kv/a", "1", Kvraft_Fence=fence)).status == 201
    assert (await http.json("LockService/Release", {"key": "cQ=="})).status == 200
    late = await http.ask("PUT", "/v1/kv/a", "2", Kvraft_Fence=fence)
    assert (late.status, late.json["reason"]) == (409, "STALE_FENCE")


@pytest.mark.parametrize(
    ("target", "headers", "named"),
    [
        ("/v1/kv/a?tll=10s", {}, "ttl"),
        ("/v1/kv/a?ttl=10x", {}, "ttl:"),
        ("/v1/kv/a?ttl=1h30", {}, "ttl:"),
        ("/v1/kv/a?ttl=", {}, "ttl:"),
        ("/v1/kv/a?ttl=99999999999999999999d", {}, "ttl:"),
        ("/v1/kv/a?ttl=1s&ttl=2s", {}, "ttl: given twice"),
        ("/v1/kv/a?lease=x", {}, "lease:"),
        ("/v1/kv/a?keep_lease=maybe", {}, "keep_lease:"),
        ("/v1/kv/a?key=b", {}, "key:"),
        ("/v1/kv/a", {"Kvraft-Fence": "jobs"}, "Kvraft-Fence:"),
        ("/v1/kv/a", {"Kvraft-Fence": "jobs=x"}, "Kvraft-Fence:"),
        ("/v1/kv/", {}, "key"),
        (f"/v1/kv/a?lease={'9' * 5000}", {}, "lease:"),
        ("/v1/kv/a?lease=9223372036854775807", {}, "lease:"),
        (f"/v1/kv/a?ttl={'9' * 400}", {}, "ttl:"),
        (f"/v1/kv/a?ttl={'9' * 25}", {}, "ttl:"),
        # a variable of a script that was not set: the write would be unconditional
        ("/v1/kv/a", {"If-Match": ""}, "If-Match:"),
        ("/v1/kv/a", {"If-None-Match": ""}, "If-None-Match:"),
        ("/v1/kv/a", {"Kvraft-Fence": ""}, "Kvraft-Fence:"),
        # what would be ignored, and the write means something else
        ("/v1/kv/a", {"If-None-Match": '"*"'}, "If-None-Match: write * without quotes"),
        ("/v1/kv/a", {"ETag": '"2"'}, "If-Match"),
        ("/v1/kv/a", {"Kvraft-Lease": "2"}, "Kvraft-Lease:"),
        ("/v1/kv/a", {"X-Idempotency-Key": "2"}, "is called Idempotency-Key"),
        ("/v1/kv/a", {"If-Unmodified-Since": "Mon, 21 Dec 2026 04:00:00 GMT"}, "use If-Match"),
        ("/v1/kv/a", {"Kvraft-Fences": "jobs=1"}, "Kvraft-Fences:"),
        ("/v1/kv/a", {"Content-Range": "bytes 3-4/5"}, "Content-Range:"),
        ("/v1/kv/a", {"Content-Encoding": "gzip"}, "Content-Encoding:"),
        ("/v1/kv/a", {"Content-Type": "multipart/form-data; boundary=x"}, "curl: -T FILE"),
    ],
)
async def test_a_mistake_is_refused_by_name(http, target, headers, named):
    told = await http.ask("PUT", target, "x", **headers)
    assert (told.status, http.node.store.revision) in {(400, 1), (415, 1)}
    assert named in told.json["detail"]


@pytest.mark.parametrize("rest", [b"HTTP/1.0\r\n\r\nlost", b"HTTP/1.1\r\nHost: localhost\r\n\r\n"])
async def test_a_write_without_a_body_empties_no_key(http, rest):
    reader, writer = await http.open()
    writer.write(b"PUT /v1/kv/a " + rest)
    assert b" 411 Length Required" in await reader.readline()
    assert http.node.store.revision == 1
    await close(writer)


async def test_another_method_says_which_ones_there_are(http):
    told = await http.ask("POST", "/v1/kv/a", "x")
    assert (told.status, told.headers["allow"]) == (405, "GET, HEAD, DELETE, PUT")
    assert "curl -X PUT" in told.json["detail"]


async def test_a_timeout_says_whether_the_write_was_applied(http):
    http.node.hold = True
    told = await http.ask("PUT", "/v1/kv/a?timeout=0", "x")
    assert (told.status, told.json["outcome"]) == (504, "NOT_APPLIED")


# -- lists


async def names(http, query):
    """The keys and folders of all pages."""
    keys, folders, target, pages = [], [], f"/v1/kv?{query}", 0
    while target:
        page = (await http.ask("GET", target)).json
        keys += [entry.get("key", entry.get("key_base64")) for entry in page["keys"]]
        folders += page["folders"]
        target, pages = page.get("next"), pages + 1
    return keys, folders, pages


async def test_a_list_has_pages_at_one_revision(http):
    for number in range(7):
        http.node.apply(Put(b"item/%d" % number, b"v"))
    first = (await http.ask("GET", "/v1/kv?prefix=item/&limit=3&values=true")).json
    assert first["keys"][0] == {
        "key": "item/0", "value": "v", "mod_revision": 2, "create_revision": 2, "version": 1,
    }  # fmt: skip
    assert "value" not in (await http.ask("GET", "/v1/kv?prefix=item/")).json["keys"][0]
    http.node.apply(Put(b"item/35", b"too late"))
    second = (await http.ask("GET", first["next"])).json
    assert [entry["key"] for entry in second["keys"]] == ["item/3", "item/4", "item/5"]
    assert first["revision"] == second["revision"] == 8
    last = (await http.ask("GET", second["next"])).json
    assert ([entry["key"] for entry in last["keys"]], "next" in last) == (["item/6"], False)


async def test_a_prefix_is_counted_or_listed_in_reverse(http):
    for key in (b"a/1", b"a/2", b"b"):
        http.node.apply(Put(key, b""))
    assert (await http.ask("GET", "/v1/kv?prefix=a/&count=true")).json == {
        "revision": 4,
        "count": 2,
    }
    assert (await http.ask("GET", "/v1/kv?count=true&revision=2")).json == {
        "revision": 2,
        "count": 1,
    }
    assert (await http.ask("GET", "/v1/kv?count=true&delimiter=/")).status == 400
    last = (await http.ask("GET", "/v1/kv?prefix=a/&reverse=true&limit=1")).json
    assert ([each["key"] for each in last["keys"]], last["reversed"]) == (["a/2"], True)


async def test_folders_group_the_keys_in_them(http):
    for number in range(30):
        http.node.apply(
            Put(b"a/%02d/x" % (number // 10), b""),
        )
        http.node.apply(Put(b"a/%02d/%d" % (number // 10, number), b""))
    for key in (b"a/", b"a/0", b"a/01", b"a/zz//", b"a/zz/", b"b", b"a/\xff"):
        http.node.apply(Put(key, b""))
    for limit in (1, 2, 3, 100):
        keys, folders, _ = await names(http, f"prefix=a/&delimiter=/&limit={limit}")
        assert folders == ["a/00/", "a/01/", "a/02/", "a/zz/"]
        assert keys[:3] == ["a/", "a/0", "a/01"]
        backward = await names(http, f"prefix=a/&delimiter=/&limit={limit}&reverse=true")
        assert backward[:2] == (keys[::-1], folders[::-1])
    assert (await names(http, "delimiter=/"))[:2] == (["b"], ["a/"])


@pytest.mark.parametrize("query", ["limit=1", "delimiter=/", "after=z&limit=1"])
async def test_a_key_of_maximum_length_does_not_end_a_list(http, query):
    """There is no key between it and the next one, nor a name for its place."""
    longest = "b" * 2_048
    for key in ("a", longest, "c"):
        http.node.apply(Put(key.encode(), b""))
    expected = [] if "after" in query else ["a", longest, "c"]
    assert (await names(http, f"{query}&prefix="))[0] == expected


async def test_a_page_of_folders_does_not_hold_up_the_node(http):
    """Each folder is a read of its own, and the node goes on in between."""
    for number in range(500):
        for part in range(11):
            http.node.apply(Put(b"%03d/%02d" % (number, part), b""))
    asking = asyncio.create_task(http.ask("GET", "/v1/kv?delimiter=/&limit=1000"))
    turns = 0
    while not asking.done():
        turns += 1
        await asyncio.sleep(0)
    assert len((await asking).json["folders"]) == 500
    assert turns > 500


async def test_a_page_is_limited_to_a_million_bytes(http):
    for number in range(5):
        http.node.apply(Put(b"big/%d" % number, b"x" * 600_000))
    keys, _, pages = await names(http, "prefix=big/&values=true&delimiter=/")
    assert (len(keys), pages > 1) == (5, True)


# -- long polls


async def test_a_long_poll_answers_at_the_change(http):
    http.node.apply(Put(b"a", b"1"))
    asking = asyncio.create_task(http.ask("GET", "/v1/kv/a?wait=20s", If_None_Match='"2"'))
    await eventually(lambda: http.node.watches)
    http.node.apply(Put(b"b", b""))
    http.node.apply(Put(b"a", b"2"))
    told = await asking
    assert (told.status, told.body, told.tag) == (200, b"2", '"4"')


async def test_a_long_poll_misses_no_earlier_change(http):
    http.node.apply(Put(b"a", b"1"))
    http.node.apply(Put(b"a", b"2"))
    assert (await http.ask("GET", "/v1/kv/a?wait=20s", If_None_Match='"2"')).body == b"2"
    assert (await http.ask("GET", "/v1/kv/a?wait=20s&after=2")).body == b"2"


async def test_a_long_poll_ends_without_a_change(http):
    http.node.apply(Put(b"a", b"1"))
    told = await http.ask("GET", "/v1/kv/a?wait=50ms", If_None_Match='"2"')
    assert (told.status, told.tag) == (304, '"2"')
    told = await http.ask("GET", "/v1/kv/none?wait=50ms&after=2")
    assert (told.status, told.headers["kvraft-revision"]) == (304, "2")
    assert not http.node.watches


async def test_a_long_poll_with_the_tag_of_an_absent_key_waits_until_it_comes(http):
    assert (await http.ask("GET", "/v1/kv/a", If_None_Match='"0"')).status == 404
    told = await http.ask("GET", "/v1/kv/a?wait=50ms", If_None_Match='"0"')
    assert (told.status, told.tag) == (304, '"0"')
    asking = asyncio.create_task(http.ask("GET", "/v1/kv/a?wait=20s", If_None_Match='W/"0-gzip"'))
    await eventually(lambda: http.node.watches)
    http.node.apply(Put(b"a", b"1"))
    assert (await asking).body == b"1"


def trim_history(http):
    http.node.apply(Put(b"other", b""))
    http.node.machine._history.compacted_revision = http.node.store.revision


async def poll(http, key, revision, way, wait="50ms"):
    if way == "after":
        return await http.ask("GET", f"/v1/kv/{key}?wait={wait}&after={revision}")
    return await http.ask("GET", f"/v1/kv/{key}?wait={wait}", If_None_Match=f'"{revision}"')


@pytest.mark.parametrize("way", ["after", "header"])
async def test_a_long_poll_needs_no_history_if_the_key_s_state_decides(http, way):
    for command in Put(b"quiet", b"1"), Put(b"changed", b"1"), Put(b"changed", b"2"):
        http.node.apply(command)
    trim_history(http)
    for key, revision in ("quiet", 2), ("absent", 0):
        told = await poll(http, key, revision, way)
        assert (told.status, told.headers["kvraft-revision"]) == (304, "5")
    for revision in 0, 3:
        assert (await poll(http, "changed", revision, way, "20s")).body == b"2"
    asking = asyncio.create_task(poll(http, "quiet", 2, way, "20s"))
    await eventually(lambda: http.node.watches)
    http.node.apply(Delete(b"quiet"))
    assert (await asking).status == 404


async def test_the_history_decides_whether_an_absent_key_has_changed(http):
    http.node.apply(Put(b"a", b"1"))
    http.node.apply(Delete(b"a"))
    assert [(await poll(http, "a", it, "after")).status for it in (0, 3)] == [304, 304]
    assert (await poll(http, "a", 2, "after", "20s")).status == 404
    trim_history(http)
    assert [(await poll(http, "a", it, "after")).status for it in (0, 2, 4)] == [304, 410, 304]


@pytest.mark.parametrize("way", ["after", "header"])
@pytest.mark.parametrize(("written", "status"), [(b"a", 200), (b"b", 304)])
async def test_a_long_poll_reads_again_if_the_history_is_trimmed_after_its_read(
    http, monkeypatch, way, written, status
):
    async def changed_later(*arguments):
        monkeypatch.undo()
        http.node.apply(Put(written, b"2"))
        trim_history(http)
        return await Watches.changed(*arguments)

    http.node.apply(Put(b"a", b"1"))
    monkeypatch.setattr(Watches, "changed", changed_later)
    assert (await poll(http, "a", 2, way, "20s" if status == 200 else "50ms")).status == status


async def test_a_long_poll_waits_for_a_key_to_come_and_go(http):
    asking = asyncio.create_task(http.ask("GET", "/v1/kv/a?wait=20s&after=1"))
    await eventually(lambda: http.node.watches)
    http.node.apply(Put(b"a", b"1"))
    assert (await asking).body == b"1"


@pytest.mark.parametrize(
    ("query", "named"),
    [
        ("wait=0&after=1", "wait: must be more than 0"),  # it would never hear of a change
        ("wait=301s&after=1", "wait:"),
        ("wait=20s&revision=2", "after="),
        ("after=2", "after: only allowed together with wait"),
        ("wait=20s&after=99", "only at revision 2"),  # a revision of another cluster
    ],
)
async def test_an_impossible_wait_is_refused_by_name(http, query, named):
    http.node.apply(Put(b"a", b"1"))
    told = await http.ask("GET", f"/v1/kv/a?{query}")
    assert (told.status, named in told.json["detail"]) == (400, True), told


async def test_the_shorter_of_two_times_counts(http):
    told = await http.ask("GET", "/v1/kv/a?wait=200s&timeout=50ms&after=1")
    assert told.status == 304


async def test_a_client_that_goes_away_waits_no_longer(http):
    _, writer = await http.open()
    writer.write(f"GET /v1/kv/a?wait=60s&after=1 HTTP/1.1\r\nHost: {http.address}\r\n\r\n".encode())
    await eventually(lambda: http.node.watches)
    writer.transport.abort()
    await close(writer)
    await eventually(lambda: not http.node.watches)
