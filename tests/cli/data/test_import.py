"""import: files of other stores, repetitions, conflicts and interruptions."""

import json
import re
import shlex
import shutil
import signal
import sys
from base64 import b64encode

import grpc
import pytest

from kvraft.cli.data import importing
from kvraft.cli.data.exports import ExportError, read
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.client.fake_node import deny

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

MANUAL = ROOT / "docs/shell.md"
DATA = {"app/": b"", "app/bin": b"\0\xff", "app/name": "Käse\n".encode(), "ключ": b"{}"}


def coded(data):
    return b64encode(data).decode()


CONSUL = [{"key": key, "flags": 0, "value": coded(value) or None} for key, value in DATA.items()]
CONSUL_HTTP = [
    {"LockIndex": 0, "Key": key, "Flags": 0, "Value": coded(value) or None, "CreateIndex": 1}
    for key, value in DATA.items()
]
ETCD = [
    {"key": coded(key.encode()), "mod_revision": 5, "version": 1}
    | ({"value": coded(value)} if value else {})  # as it leaves out what is empty
    for key, value in DATA.items()
]
GATEWAY = [
    {"key": each["key"], "value": each.get("value", ""), "modRevision": "5"} for each in ETCD
]
FILES = {
    "consul kv export": json.dumps(CONSUL, indent="\t", ensure_ascii=False),
    "consul's HTTP": json.dumps(CONSUL_HTTP),
    "etcdctl -w json": json.dumps({"header": {"revision": 9}, "kvs": ETCD, "count": len(ETCD)}),
    "etcdctl, key by key": "\n".join(json.dumps({"header": {}, "kvs": [each]}) for each in ETCD),
    "etcd's gateway, jq .kvs": json.dumps([each | {"mod_revision": "5"} for each in ETCD]),
    "kvraft's protobuf, snake case": json.dumps(
        {"entries": [each | {"mod_revision": "5", "lease_id": "0"} for each in ETCD]}
    ),
    "kvraft's protobuf": json.dumps({"header": {}, "entries": GATEWAY}),
}


@pytest.mark.parametrize("form", FILES)
def test_files_of_other_stores_are_loaded(kvraft, form, tmp_path):
    file = tmp_path / "keys.json"
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):  # as shells of Windows redirect it
        file.write_bytes(FILES[form].encode(encoding))
        assert read(file).values == {key.encode(): value for key, value in DATA.items()}

    done = kvraft("import", str(file))
    assert (done.exit_code, done.stdout, done.stderr) == (0, "loaded 4 keys\n", "")
    assert kvraft("get", "--raw", "app/bin").stdout_bytes == b"\0\xff"


def test_the_output_of_list_can_be_imported(kvraft, tmp_path):
    for key, value in DATA.items():
        kvraft("put", key, "-", stdin=value)
    listed, got = kvraft("list", "-o", "json").stdout, kvraft("get", "ключ", "-o", "json").stdout
    file = tmp_path / "keys.json"
    for text in (listed, json.dumps(json.loads(listed)["entries"])):
        file.write_text(text)
        assert read(file).values == {key.encode(): value for key, value in DATA.items()}
    file.write_text(got + got)
    assert read(file).values == {"ключ".encode(): b"{}"}


BAD = {
    "": "the file is empty",
    "key\nvalue\n": "'key.*' is not JSON: import reads the output of `consul kv export`",
    FILES["consul kv export"][:90]: "invalid or truncated",
    '{"a": 1}': "is not a key-value entry",
    json.dumps(ETCD): "encoding .* is unknown.*whole export",  # jq .kvs
    json.dumps(ETCD[1]): "encoding .* is unknown.*text or base64",  # jq .kvs[]
    '[{"key": "seat/14C", "value": "free", "mod_revision": 5}]': "is unknown",  # jq .keys
    '[{"key": "seat/14C", "value": "ZnJlZQ=="}]': '"flags": 0',  # written for Consul
    '["app/a"]': "keys without values, like 'app/a'",  # Consul's ?keys
    '{"header": {}, "count": "3"}': "only a count of keys",  # etcd's count_only
    '{"entries": [{"key": "YQ==", "modRevision": "5", "valueOmitted": true}]}': "a has no value",
    '{"keys": [{"key": "b", "mod_revision": 5}]}': "b has no value",  # kvraft's HTTP API
    "7": "'7' is not a list of keys",
    '[{"key": "a", "flags": 0, "value": "no base64!"}]': "the value of a is not valid base64",
    '[{"key": "a", "flags": 0, "value": 7}]': "the value of a is not a string: '7'",
    '[{"key": "a", "flags": 0}, {"key": "a", "flags": 0, "value": "eA=="}]': "a appears twice",
    '{"entries": [{"key": "a", "value_omitted": true}]}': "a has no value in the file",
    '[{"key": "", "flags": 0}]': "whose key is empty",
    json.dumps([{"key": "k" * 3_000, "flags": 0}]): "has 3000 bytes; the limit is 2048",
}


@pytest.mark.parametrize("text", BAD, ids=BAD.values())
def test_a_wrong_file_is_refused_with_its_reason(kvraft, node, text, tmp_path):
    (tmp_path / "f").write_text(text)
    with pytest.raises(ExportError, match=BAD[text]):
        read(tmp_path / "f")
    done = kvraft("import", str(tmp_path / "f"))
    assert (done.exit_code, done.stdout, node.store.entries) == (1, "", {})
    assert len(done.stderr.splitlines()) == 1


NAMES = [{name: each[name] for name in each.keys() - {"value"}} for each in ETCD[1:3]]
KEYS_ONLY = {
    "etcdctl": [{"header": {}, "kvs": NAMES, "count": 2}],
    "with a limit": [{"header": {}, "kvs": NAMES, "more": True, "count": 9}],
    "key by key": [{"header": {}, "kvs": [each], "count": 1} for each in NAMES],
    "with default fields": [{"kvs": [each | {"value": ""} for each in NAMES]}],
    "after a listing with values": [{"kvs": ETCD[3:]}, {"kvs": NAMES}],
}


@pytest.fixture
def imported(kvraft, tmp_path):
    """Import a file of JSON documents with the given options."""

    def run(documents, *options):
        (tmp_path / "f").write_text("\n".join(map(json.dumps, documents)))
        return kvraft("import", str(tmp_path / "f"), *options)

    return run


def values_of(node):
    return {key.decode(): entry.value for key, entry in node.store.entries.items()}


@pytest.mark.parametrize("form", KEYS_ONLY)
def test_a_listing_without_values_is_loaded_only_on_request(imported, node, form):
    node.store.put(b"app/name", b"needed")
    for options in ((), ("--overwrite",), ("--skip-existing",), ("--overwrite", "--dry-run")):
        refused = imported(KEYS_ONLY[form], *options)
        assert (refused.exit_code, values_of(node)) == (1, {"app/name": b"needed"})
        assert re.search("2 keys have no value.*--keys-only.*--allow-empty", refused.stderr)

    accepted = ["--allow-loss"] * (form == "with a limit")
    assert imported(KEYS_ONLY[form], "--overwrite", "--allow-empty", *accepted).exit_code == 0
    assert values_of(node).items() >= {"app/name": b"", "app/bin": b""}.items()


def test_a_single_key_without_a_value_is_loaded_only_on_request(imported, node):
    listing = [{"header": {}, "kvs": NAMES[1:], "count": 1}]
    assert (imported(listing).exit_code, values_of(node)) == (1, {})

    node.store.put(b"app/name", b"needed")
    refused = imported(listing, "--overwrite")
    assert (refused.exit_code, values_of(node)) == (1, {"app/name": b"needed"})
    assert "--allow-empty" in refused.stderr

    emptied = imported(listing, "--overwrite", "--allow-empty")
    assert (emptied.exit_code, emptied.stderr, values_of(node)) == (0, "", {"app/name": b""})


@pytest.mark.parametrize(
    "documents",
    [
        [{"kvs": [*NAMES, ETCD[3]]}],
        [{"kvs": [each]} for each in (*NAMES, ETCD[3])],
        [[{"key": key, "flags": 0, "value": ""} for key in ("app/bin", "app/name")]],
        [{"entries": [{"key": key, "value": ""} for key in ("app/bin", "app/name")]}],
    ],
    ids=["etcd, beside a value", "etcd, key by key", "Consul", "kvraft"],
)
def test_values_that_are_known_to_be_empty_are_loaded(imported, node, documents):
    node.store.put(b"app/name", b"old")
    done = imported(documents, "--overwrite")
    assert (done.exit_code, done.stderr, values_of(node)["app/name"]) == (0, "", b"")


def test_the_output_of_list_keys_only_is_refused(kvraft, imported, node):
    node.store.put(b"app/name", b"needed")
    listing = json.loads(kvraft("list", "--keys-only", "-o", "json").stdout)
    refused = imported([listing], "--overwrite", "--allow-empty")
    assert (refused.exit_code, values_of(node)) == (1, {"app/name": b"needed"})
    assert "app/name has no value" in refused.stderr


LEASED = {
    "Consul": [
        [CONSUL_HTTP[2] | {"Session": "271f"}, CONSUL_HTTP[1] | {"Session": "", "Flags": "0"}]
    ],
    "etcd": [{"kvs": [ETCD[1] | {"lease": 0}, ETCD[2] | {"lease": 7}]}],
    "etcd, a lock without a value": [{"kvs": ETCD[1:2]}, {"kvs": [NAMES[1] | {"lease": 7}] * 2}],
    "etcd, also without its lease": [{"kvs": ETCD[1:3]}, {"kvs": [ETCD[2] | {"lease": 7}]}],
    "protobuf": [{"entries": [GATEWAY[1], GATEWAY[2] | {"leaseId": "7"}]}],
    "kvraft": [
        {"key": "app/bin", "value_base64": "AP8=", "lease_id": None},
        {"key": "app/name", "value": "", "lease_id": "7"},
    ],
}


@pytest.mark.parametrize("form", LEASED)
def test_a_key_with_a_lease_is_skipped_and_named(imported, node, form):
    done = imported(LEASED[form], "-o", "json")

    assert (done.exit_code, values_of(node)) == (0, {"app/bin": DATA["app/bin"]})
    assert json.loads(done.stdout)["leased"] == [{"key": "app/name"}]
    (line,) = done.stderr.splitlines()
    assert "app/name" in line


def test_a_key_with_a_lease_still_counts_as_evidence_of_missing_values(imported, node):
    refused = imported([{"kvs": [NAMES[0], NAMES[1] | {"lease": 7}]}])
    assert (refused.exit_code, values_of(node), "--allow-empty" in refused.stderr) == (1, {}, True)


PAGE = {"keys": [{"key": "app/name", "value": "1"}], "folders": []}
LOSSES = {
    "etcd, with a limit": ({"kvs": ETCD[2:3], "more": True}, "only some of the keys"),
    "kvraft, the first page": (PAGE | {"next": "/v1/kv?after=app/name"}, "only some of the keys"),
    "kvraft, with folders": (PAGE | {"folders": ["app/a/"]}, "only some of the keys"),
    "Consul, with flags": ([CONSUL[2] | {"flags": 42}], "set on 1 key (app/name)"),
}


@pytest.mark.parametrize("form", LOSSES)
def test_a_known_loss_stops_the_import_unless_it_is_accepted(imported, node, form):
    document, cause = LOSSES[form]
    for options in ((), ("--dry-run",), ("--overwrite",)):
        refused = imported([document], *options)
        assert (refused.exit_code, values_of(node)) == (2, {})
        assert re.search(f"{re.escape(cause)}.*--allow-loss", refused.stderr)

    assert imported([document], "--allow-loss").exit_code == 0
    assert values_of(node).keys() == {"app/name"}


def test_the_flags_of_a_skipped_lock_are_no_loss(imported, node):
    lock = CONSUL_HTTP[2] | {"Session": "271f", "Flags": 0x2DDCCBC058A50C18}
    done = imported([[CONSUL_HTTP[1], lock]])
    assert (done.exit_code, values_of(node).keys()) == (0, {"app/bin"})


def test_an_etcd_export_without_keys_loads_nothing(imported):
    done = imported([{"header": {"revision": 9}}])
    assert (done.exit_code, done.stdout) == (0, "loaded 0 keys\n")


def test_a_key_with_another_value_stops_the_import_before_it_begins(kvraft, node, tmp_path):
    file = tmp_path / "f"
    file.write_text(json.dumps(CONSUL))
    kvraft("put", "app/", "")
    kvraft("put", "app/name", "mine")
    revision = node.store.revision

    for words in ((), ("--dry-run",)):
        refused = kvraft("import", str(file), *words)
        assert refused.exit_code == 2
        assert "load 0 keys" in refused.stdout.replace("loaded", "load")
        assert "1 already present, 1 with a different value (app/name)" in refused.stdout
        assert "--overwrite to replace them, or --skip-existing" in refused.stderr
        assert node.store.revision == revision
    planned = kvraft("import", str(file), "--overwrite", "--dry-run")
    assert (planned.exit_code, planned.stdout[:17]) == (0, "would load 3 keys")
    assert planned.stdout.endswith("(app/name)\n")
    assert node.store.revision == revision

    skipped = json.loads(kvraft("import", str(file), "--skip-existing", "-o", "json").stdout)
    keys = {"different": [{"key": "app/name"}], "leased": []}
    assert skipped == {"loaded": 2, "new": 2, "same": 1, **keys}
    assert node.store.entries[b"app/name"].value == b"mine"
    assert kvraft("import", str(file), "--skip-existing").stdout.endswith("(app/name) kept\n")
    replaced = kvraft("import", str(file), "--overwrite").stdout
    assert replaced.startswith("loaded 1 key, 3 already")
    assert replaced.endswith("(app/name) replaced\n")
    assert node.store.entries[b"app/name"].value == DATA["app/name"]


def test_keys_below_a_guard_are_loaded_with_its_lock(kvraft, node, tmp_path):
    (tmp_path / "f").write_text(json.dumps(CONSUL))
    kvraft("import", str(tmp_path / "f"), "--fence", "jobs=7")
    (request,) = node.named("Txn")
    assert [(each.lock, each.token) for each in request.fences] == [(b"jobs", 7)]


def test_a_key_written_meanwhile_is_not_replaced(kvraft, node, tmp_path):
    file = tmp_path / "f"
    file.write_text(json.dumps(CONSUL))

    def overtaken(request, context):  # before the node's usual answer
        node.store.put(b"app/name", b"mine")

    node.script["Txn"] = [overtaken]
    assert kvraft("import", str(file)).exit_code == 2
    assert [*node.store.entries] == [b"app/name"]

    node.store.wipe()
    node.script["Txn"] = [overtaken]
    assert kvraft("import", str(file), "--skip-existing").stdout.startswith("loaded 3 keys, 1 with")
    assert node.store.entries[b"app/name"].value == b"mine"


def test_an_interrupted_import_reports_its_progress_and_resumes(
    kvraft, node, tmp_path, monkeypatch
):
    monkeypatch.setattr(importing, "OPERATIONS", 2)
    file = tmp_path / "f"
    file.write_text(json.dumps(CONSUL))
    node.script["Txn"] = [None, deny(grpc.StatusCode.FAILED_PRECONDITION, "INVARIANT")]
    stopped = kvraft("import", str(file))

    assert stopped.exit_code == 1
    assert stopped.stderr.endswith("2 of 4 keys; run the command again to load the rest\n")
    assert kvraft("import", str(file)).stdout == "loaded 2 keys, 2 already present\n"


def test_transactions_are_as_large_as_a_request_may_be(kvraft, node, tmp_path):
    values = {f"k{number:03}": "x" * (300_000 if number < 5 else 10) for number in range(600)}
    entries = [
        {"key": key, "flags": 0, "value": coded(value.encode())} for key, value in values.items()
    ]
    (tmp_path / "f").write_text(json.dumps(entries))
    assert kvraft("import", str(tmp_path / "f")).stdout == "loaded 600 keys\n"
    assert sum(name != "Status" for name, _ in node.calls) < 20


def test_ctrl_c_reports_the_progress(begin, node, tmp_path):
    entries = [{"key": f"{number:03}", "flags": 0} for number in range(300)]
    (tmp_path / "f").write_text(json.dumps(entries))
    node.script["Txn"] = [None, *[node.hang] * 1_000]
    process = begin("import", str(tmp_path / "f"), "--timeout", "60")
    until(lambda: len(node.named("Txn")) > 1, 30.0)
    process.send_signal(signal.SIGINT)

    told = (
        "kvraft: the import stopped (interrupted) after loading 256 of 300 keys; run the command "
        "again to load the rest\n"
    )
    assert (process.communicate(timeout=60)[1], process.returncode) == (told, 130)


def test_the_commands_of_the_manual_run(node, tmp_path, monkeypatch):
    programs = {
        "consul": f"[ $2 = export ] || exec cat > out; cat <<'END'\n{json.dumps(CONSUL[:1])}\nEND",
        "etcdctl": f"cat <<'END'\n{json.dumps({'kvs': ETCD[1:]})}\nEND",
        "kvraft": f'exec {shlex.quote(sys.executable)} -m kvraft.cli.main "$@"',
    }
    for name, code in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{code}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("KVRAFT_ENDPOINTS", node.endpoint)
    section = MANUAL.read_text().split("\n## Importing and exporting keys\n")[1]
    commands = re.findall(r"^\$ ((?:.*\|\n)*.*)$", section, re.MULTILINE)
    if shutil.which("jq") is None:
        commands = [each for each in commands if "jq" not in each]
    command = ["sh", "-ec", "\n".join(commands)]
    done = captured(command, cwd=tmp_path)

    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.splitlines() == [
        "loaded 1 key", "loaded 3 keys", "would load 0 keys, 3 already present",
    ]  # fmt: skip
    if shutil.which("jq") is not None:
        exported = json.loads((tmp_path / "out").read_text())
        assert exported == [{**each, "value": each["value"] or ""} for each in CONSUL[:3]]
