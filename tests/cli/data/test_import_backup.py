"""`kvraft import BACKUP --prefix P`."""

import json
import os

import pytest

from kvraft.core.format.commands import LeaseGrant, Put
from kvraft.storage.snapshot_file import SnapshotEncoder
from tests.support.core.backup_files import backup_of
from tests.support.core.states import apply, bootstrapped, encoding

pytestmark = pytest.mark.tier("slow")

PERMANENT = {b"app/a": b"old", b"app/empty": b"", b"app/\xff": b"\0\xff"}


@pytest.fixture
def backup(tmp_path):
    machine = bootstrapped()
    apply(machine, *(Put(*each) for each in PERMANENT.items()), Put(b"app", b""), Put(b"app0", b""))
    apply(machine, LeaseGrant(9_000, 5), Put(b"app/leader", b"", 5), Put(b"leased", b"", 5))
    apply(machine, Put(b"app/timed", b"", ttl_ms=9_000))
    (file := tmp_path / "backup").write_bytes(backup_of(machine))
    return file


def values_of(node):
    return {key: entry.value for key, entry in node.store.entries.items()}


def test_a_prefix_is_imported_from_a_pipe_without_its_leased_keys(kvraft, node, backup):
    reading, writing = os.pipe()
    with os.fdopen(writing, "wb") as pipe:
        pipe.write(backup.read_bytes())
    with os.fdopen(reading):
        done = kvraft("import", f"/dev/fd/{reading}", "--prefix", "app/", "-o", "json")

    assert (done.exit_code, values_of(node)) == (0, PERMANENT)
    assert json.loads(done.stdout)["leased"] == [{"key": "app/leader"}, {"key": "app/timed"}]


@pytest.mark.parametrize(
    ("options", "status", "expected"),
    [
        ([], 2, {b"app/a": b"new"}),
        (["--overwrite", "--dry-run"], 0, {b"app/a": b"new"}),
        (["--skip-existing"], 0, PERMANENT | {b"app/a": b"new"}),
        (["--overwrite"], 0, PERMANENT),
    ],
)
def test_existing_keys_follow_the_usual_rules(kvraft, node, backup, options, status, expected):
    node.store.put(b"app/a", b"new")
    done = kvraft("import", str(backup), "--prefix", "app/", *options)
    assert (done.exit_code, values_of(node)) == (status, expected)
    assert all(key in done.stderr for key in ("app/leader", "app/timed"))


@pytest.mark.parametrize(
    ("change", "options", "reason"),
    [
        (bytes, [], "--prefix"),
        (lambda data: data[:-1], ["--prefix", "app/"], "damaged"),
        (lambda data: data.replace(b"app0", b"app1"), ["--prefix", "app/"], "damaged"),
        (lambda _: b'{"entries": []}', ["--prefix", "app/"], "not a backup"),
    ],
)
def test_a_wrong_file_or_a_missing_prefix_is_refused(kvraft, node, backup, change, options, reason):
    backup.write_bytes(change(backup.read_bytes()))
    done = kvraft("import", str(backup), *options)
    assert (done.exit_code, values_of(node), reason in done.stderr) == (1, {}, True)


def test_an_incomplete_backup_is_refused_and_an_unused_prefix_is_reported(kvraft, backup):
    encoder = SnapshotEncoder(1, 1, b"incomplete")
    backup.write_bytes(encoder.header() + encoder.feed(encoding(bootstrapped())) + encoder.finish())
    refused = kvraft("import", str(backup), "--prefix", "typo/")
    assert (refused.exit_code, "may lack acknowledged writes" in refused.stderr) == (2, True)
    done = kvraft("import", str(backup), "--prefix", "typo/", "--allow-loss")
    assert (done.exit_code, "typo/" in done.stderr) == (0, True)
