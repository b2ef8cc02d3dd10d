"""get, put, delete, cas, list: output, JSON, exit status."""

import json

import grpc
import pytest

from kvraft.v1 import kv_pb2
from tests.support.client.fake_node import deny


def entry(key="k", value="v", **more):
    shown = {
        "key": key,
        "value": value,
        "version": 1,
        "mod_revision": 2,
        "create_revision": 2,
        "lease_id": 0,
    }
    return shown | more


def test_put_and_get_as_json(kvraft):
    put = kvraft("put", "k", "v", "-o", "json")
    got = kvraft("-o", "json", "get", "k")

    assert (put.exit_code, json.loads(put.stdout)) == (0, entry())
    assert (got.exit_code, json.loads(got.stdout)) == (0, entry())
    assert put.stderr == got.stderr == ""


def test_put_and_get_for_people(kvraft):
    put = kvraft("put", "k", "v")

    assert put.exit_code == 0
    assert put.stdout == kvraft("get", "k").stdout
    assert "mod_revision" in put.stdout
    assert "\x1b" not in put.stdout


def test_get_of_an_absent_key_is_a_false_condition(kvraft):
    table, program = kvraft("get", "none"), kvraft("get", "none", "-o", "json")

    assert (table.exit_code, table.stdout) == (2, "")
    assert table.stderr == "kvraft: no key 'none'\n"
    assert (program.exit_code, json.loads(program.stdout)) == (2, None)


def test_raw_bytes_go_in_by_stdin_and_come_out_as_they_are(kvraft):
    data = b"\x00\xff\r\nline\n"
    put = kvraft("put", "k", "-", "-o", "json", stdin=data)

    assert json.loads(put.stdout)["value_base64"] == "AP8NCmxpbmUK"
    assert kvraft("get", "k", "--raw").stdout_bytes == data


def test_a_value_that_is_not_utf8_is_base64_in_json(kvraft, node):
    node.store.put(b"\xff", b"\xfe")

    (shown,) = json.loads(kvraft("list", "-o", "json").stdout)["entries"]

    assert (shown["key_base64"], shown["value_base64"]) == ("/w==", "/g==")
    assert "key" not in shown
    assert "value" not in shown


def test_control_characters_in_a_value_do_not_reach_the_terminal(kvraft, node):
    node.store.put(b"k", b"\x1b[31mred [bold]x")

    shown = kvraft("get", "k").stdout

    assert "\x1b" not in shown
    assert r"\x1b[31mred [bold]x" in shown


def test_an_omitted_value_is_reported(kvraft, node):
    answer = kv_pb2.GetResponse(header=node.header(), entry={"key": b"k", "value_omitted": True})
    node.script["Get"] = [lambda *_: answer] * 2

    assert json.loads(kvraft("get", "k", "-o", "json").stdout)["value_omitted"] is True
    assert "(omitted)" in kvraft("get", "k").stdout


def test_a_table_truncates_a_large_value(kvraft):
    kvraft("put", "k", "-", stdin="x" * 100_000)
    shown = kvraft("get", "k").stdout
    assert "... (100000 bytes)" in shown
    assert shown.count("x") == 1_000
    assert len(shown) < 2_000


def test_a_long_value_is_not_printed_after_a_put(kvraft):
    shown = kvraft("put", "k", "-", stdin="x" * 100_000).stdout
    assert "... (100000 bytes)" in shown
    assert len(shown.splitlines()) == len(kvraft("put", "k", "v").stdout.splitlines())


@pytest.mark.parametrize(
    ("condition", "sent"),
    [
        (["--expect-absent"], {"absent": True}),
        (["--expect-value", ""], {"value": b""}),
        (["--expect-revision", "7"], {"mod_revision": 7}),
        (["--expect-version", "0"], {"version": 0}),
        (["--expect-version", "1", "--expect-value", "v"], {"version": 1, "value": b"v"}),
    ],
)
def test_cas_conditions(kvraft, node, condition, sent):
    kvraft("cas", "k", "w", *condition)

    (request,) = node.named("CompareAndSet")
    fields = {field.name: value for field, value in request.expect.ListFields()}

    assert {name: getattr(request.expect, name) for name in fields} == sent
    assert all(request.expect.HasField(name) for name in sent)


def test_cas_swaps_or_does_not(kvraft):
    done = kvraft("cas", "k", "v", "--expect-absent", "-o", "json")
    refused = kvraft("cas", "k", "w", "--expect-absent", "-o", "json")
    absent = kvraft("cas", "none", "w", "--expect-value", "x", "-o", "json")

    assert (done.exit_code, json.loads(done.stdout)) == (0, {"swapped": True, "entry": entry()})
    assert refused.exit_code == 2
    assert json.loads(refused.stdout) == {"swapped": False, "entry": entry()}
    assert json.loads(absent.stdout) == {"swapped": False, "entry": None}
    assert absent.exit_code == 2


def test_cas_for_people(kvraft):
    assert "swapped" in kvraft("cas", "k", "v", "--expect-absent").stdout

    refused = kvraft("cas", "k", "w", "--expect-absent")

    assert refused.exit_code == 2
    assert refused.stderr == "not swapped; current entry:\n"
    assert (
        kvraft("cas", "no", "w", "--expect-version", "1").stderr
        == "not swapped; the key is absent\n"
    )


def test_cas_without_a_condition_is_a_usage_error_with_status_1(kvraft, node):
    result = kvraft("cas", "k", "v")

    assert result.exit_code == 1
    assert "--expect-value" in result.stderr
    assert node.calls == []


def test_a_put_can_attach_a_lease_or_a_ttl(kvraft, node):
    node.store.grant(9, 60_000)
    kvraft("put", "k", "v", "--ttl", "1.5")
    kvraft("put", "k", "v", "--lease", "9")
    kvraft("put", "k", "v", "--keep-lease")

    ttl, lease, keep = node.named("Put")

    assert (ttl.ttl_ms, lease.lease_id, keep.keep_lease) == (1_500, 9, True)


def test_delete_counts(kvraft):
    for key in ("a/1", "a/2", "b"):
        kvraft("put", key, "v")

    assert json.loads(kvraft("delete", "b", "-o", "json").stdout) == {"deleted": 1}
    assert kvraft("delete", "--prefix", "a/").stdout == "deleted 2 keys\n"

    again = kvraft("delete", "b")

    assert (again.exit_code, again.stdout) == (0, "deleted 0 keys\n")


def test_a_range_is_listed_and_deleted(kvraft):
    for key in "abcd":
        kvraft("put", key, "v")

    assert kvraft("list", "--start", "b", "--end", "d", "--keys-only").stdout == "b\nc\n"
    assert kvraft("delete", "--start", "b", "--end", "d").stdout == "deleted 2 keys\n"
    assert kvraft("list", "--start", "b", "--keys-only").stdout == "d\n"


def test_the_consistency_of_a_read_can_be_chosen(kvraft, node):
    kvraft("put", "k", "v")
    wanted = ("--serializable", "--min-revision", "2", "--max-age", "0.5")

    assert kvraft("get", "k", *wanted).exit_code == kvraft("list", *wanted).exit_code == 0
    for request in (*node.named("Get"), *node.named("List")):
        assert (request.min_revision, request.max_age_ms) == (2, 500)


@pytest.mark.tier("slow")
@pytest.mark.parametrize(("limit", "is_partial"), [(2, True), (3, False), (2**63 - 1, False)])
def test_import_refuses_a_listing_that_its_limit_has_cut(kvraft, tmp_path, limit, is_partial):
    for key in "abc":
        kvraft("put", key, "v")
    listing = kvraft("list", "--limit", str(limit), "-o", "json").stdout
    (file := tmp_path / "keys.json").write_text(listing)

    done = kvraft("import", str(file))

    assert json.loads(listing)["more"] == is_partial
    assert (done.exit_code, "only some of the keys" in done.stderr) == (2 * is_partial, is_partial)


def test_list_by_prefix_in_pages_with_a_limit(kvraft):
    for number in range(5):
        kvraft("put", f"p/{number}", "v")
    kvraft("put", "q", "v")

    def keys(*options):
        shown = json.loads(kvraft("list", *options, "-o", "json").stdout)
        return [each["key"] for each in shown["entries"]]

    assert keys() == ["p/0", "p/1", "p/2", "p/3", "p/4", "q"]
    assert keys("p/") == ["p/0", "p/1", "p/2", "p/3", "p/4"]
    assert keys("p/", "--limit", "4") == ["p/0", "p/1", "p/2", "p/3"]
    assert keys("p/", "--limit", "2", "--reverse") == ["p/4", "p/3"]
    assert kvraft("list", "p/", "--count").stdout == "5\n"
    assert json.loads(kvraft("list", "none", "--count", "-o", "json").stdout) == {"count": 0}
    assert "--limit" in kvraft("list", "--count", "--limit", "2").stderr
    assert kvraft("list", "--keys-only", "q").stdout == "q\n"
    assert json.loads(kvraft("list", "none", "-o", "json").stdout) == {"entries": []}


@pytest.mark.tier("slow")
def test_a_definite_error_is_one_line_and_status_1(kvraft, node):
    node.script["Put"] = [deny(grpc.StatusCode.NOT_FOUND, "LEASE_NOT_FOUND", message="no lease 9")]

    result = kvraft("put", "k", "v", "--lease", "9")

    assert result.exit_code == 1
    assert result.stderr.startswith("kvraft: error: no lease 9")
    assert result.stderr.count("\n") == 1


def test_an_older_revision_can_be_read(kvraft):
    for value in ("a", "b"):
        kvraft("put", "k", value)

    assert json.loads(kvraft("get", "k", "--revision", "2", "-o", "json").stdout)["value"] == "a"
    (listed,) = json.loads(kvraft("list", "--revision", "2", "-o", "json").stdout)["entries"]
    assert listed["value"] == "a"

    before = kvraft("get", "k", "--revision", "1")
    assert (before.exit_code, before.stderr) == (2, "kvraft: no key 'k' at revision 1\n")


def test_a_revision_that_is_kept_no_more_is_an_error(kvraft, node):
    for value in (b"a", b"b"):
        node.store.put(b"k", value)
    node.store.compact()
    result = kvraft("get", "k", "--revision", "2")

    assert (result.exit_code, result.stdout) == (1, "")
    assert "COMPACTED" in result.stderr


def test_standard_input_is_read_up_to_what_a_request_can_have(kvraft, node):
    told = kvraft("put", "k", "-", stdin=b"x" * (4 << 20) + b"xx")
    assert told.exit_code == 1
    assert "standard input exceeds the request size limit of 4194304 bytes" in told.stderr
    assert node.store.entries == {}


@pytest.mark.tier("slow")
def test_a_prefix_is_given_in_one_way_everywhere(kvraft):
    for key in ("p/1", "p/2", "q"):
        kvraft("put", key, "v")
    for words in (["p/"], ["--prefix", "p/"], ["--prefix=p/"]):
        assert kvraft("list", *words, "--keys-only").stdout.split() == ["p/1", "p/2"]
    done = kvraft("txn", "--then", "list --prefix p/", "--json")
    assert len(json.loads(done.stdout)["results"][0]["entries"]) == 2
    assert kvraft("guard", "set", "--prefix", "g/", "--lock", "l").exit_code == 0
    assert kvraft("guard", "remove", "g/").stdout == "guard removed\n"

    assert kvraft("delete", "--prefix=p/").stdout == "deleted 2 keys\n"
    assert kvraft("delete", "q", "--prefix").stdout == "deleted 1 key\n"


def test_an_action_is_given_in_one_way_everywhere(kvraft):
    kvraft("update", "k", "value = 5", "value += 2")
    kvraft("update", "k", "value += 3")
    kvraft("txn", "--then", "update k 'value += 4'")

    assert kvraft("get", "k", "--raw").stdout == "14"


@pytest.mark.parametrize(
    ("words", "note"),
    [
        (["put", "k", "v", "--ttl", "5000"], "5000 means 83 minutes"),
        (["lock", "a", "--ttl", "30000", "true"], "write 30000ms"),
        (["put", "job\r", "v"], "byte-order mark: 'job\\r'"),
        (["delete", "\ufeffjob"], "byte-order mark: '\\ufeffjob'"),
        (["delete", "job/*"], "with that prefix, run kvraft delete --prefix job/"),
        (["delete", "job/"], "with that prefix, run kvraft delete --prefix job/"),
    ],
)
def test_a_probably_unintended_argument_gets_one_note(kvraft, words, note):
    done = kvraft(*words)

    assert (done.exit_code, done.stderr.count("kvraft: note: ")) == (0, 1)
    assert note in done.stderr


def test_a_value_from_a_command_that_failed_is_noted(kvraft):
    assert "standard input was empty" in kvraft("put", "k", "-", stdin="").stderr
    assert kvraft("put", "k", "-", stdin="v").stderr == ""


def test_a_key_that_is_deleted_needs_no_note(kvraft, node):
    node.store.put(b"job/", b"")

    assert kvraft("delete", "job/").stderr == ""


def test_a_listing_continues_after_a_key_within_its_prefix(kvraft):
    for key in "o", "p/1", "p/2", "p/3", "q":
        kvraft("put", key, "v")
    words = ["list", "p/", "--keys-only", "--after", "p/2"]

    assert kvraft(*words).stdout == "p/3\n"
    assert kvraft(*words, "--reverse").stdout == "p/1\n"
    assert "--after" in kvraft("list", "p/", "--start", "p/2").stderr
    (entry,) = json.loads(kvraft(*words, "-o", "json").stdout)["entries"]
    assert (entry["value_omitted"], "value" in entry) == (True, False)
