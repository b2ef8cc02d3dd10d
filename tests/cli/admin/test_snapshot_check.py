"""`kvraft snapshot check`: a backup is intact, or refused by name."""

import base64
import bz2
import gzip
import hashlib
import json
import lzma
import os

import pytest

from kvraft.core.format.commands import Put
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.formats.etcd_snapshot import ADVICE, UNREADABLE, padding
from kvraft.storage.snapshot_file import SnapshotEncoder
from tests.support.core.states import alter, apply, bootstrapped, encoding, full

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def backup(tmp_path):
    path = tmp_path / "backup"
    path.write_bytes(file_of(encoding(full())))
    return path


def file_of(state):
    encoder = SnapshotEncoder(12, 3, b"")
    return b"".join((encoder.header(), encoder.feed(state), encoder.finish()))


def test_a_whole_backup_says_what_is_in_it(kvraft, node, backup):
    machine = full()
    told = kvraft("snapshot", "check", str(backup))

    assert told.exit_code == 0
    assert told.stdout == (
        f"{backup} is intact: 3 keys, revision {machine.store.revision}, "
        "of cluster 0000000000000007, for kvraft 2.0 or newer\n"
        "access control is off, so a restored node serves anybody unless it runs with "
        "--require-access-control\n"
        "the backup does not state its time\n"
    )
    assert json.loads(kvraft("snapshot", "check", str(backup), "-o", "json").stdout) == {
        "file": str(backup),
        "index": 12,
        "time": None,
        "unix_ms": None,
        "revision": machine.store.revision,
        "bytes": backup.stat().st_size,
        "keys": len(machine.store.keys),
        "cluster_id": "0000000000000007",
        "cluster_name": None,
        "command_version": NEWEST_VERSION,
        "access_mode": "off",
        "is_incomplete": False,
    }
    assert node.calls == []

    alter(machine, version=NEWEST_VERSION, cluster_name="shop")
    backup.write_bytes(file_of(encoding(machine)))
    assert "of cluster 0000000000000007 (shop)" in kvraft("snapshot", "check", str(backup)).stdout


def test_a_backup_that_etcdctl_has_saved_is_intact_unless_it_is_cut_off(kvraft, backup):
    data = backup.read_bytes() + padding(backup.stat().st_size)
    data += hashlib.sha256(data).digest()
    backup.write_bytes(data)
    assert "is intact: 3 keys" in kvraft("snapshot", "check", str(backup)).stdout

    backup.write_bytes(data[:20] + data[21:])
    assert kvraft("snapshot", "check", str(backup)).exit_code == 1


@pytest.mark.parametrize("command", ["snapshot check", "import"])
def test_a_snapshot_of_etcd_is_refused_with_the_way_to_import_it(kvraft, backup, command):
    backup.write_bytes(bytes.fromhex("0000000000000000 0400 0000 00000000 edda0ced") + bytes(500))
    refused = kvraft(*command.split(), str(backup))

    assert refused.exit_code == 1
    assert UNREADABLE in refused.stderr
    assert ADVICE in refused.stderr


def test_a_backup_of_a_newer_kvraft_is_not_called_damaged(kvraft, backup):
    """Somebody who returns to an older release might delete it."""
    machine = full()
    alter(machine, version=NEWEST_VERSION + 1)
    backup.write_bytes(file_of(encoding(machine)))
    refused = kvraft("snapshot", "check", str(backup))

    assert refused.exit_code == 1
    assert f"{backup} needs a newer kvraft" in refused.stderr
    assert "damaged" not in refused.stderr


@pytest.mark.parametrize(
    ("program", "compress"),
    [("gzip", gzip.compress), ("bzip2", bz2.compress), ("xz", lzma.compress)],
)
def test_a_compressed_backup_is_not_called_damaged(kvraft, backup, program, compress):
    backup.write_bytes(compress(backup.read_bytes()))
    refused = kvraft("snapshot", "check", str(backup))

    assert refused.exit_code == 1
    assert refused.stderr == (
        f"kvraft: error: {backup} is compressed with {program}; unpack it first\n"
    )


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        (lambda data: data[:-1], "cut off"),
        (lambda data: data[:100], "cut off"),
        (lambda data: data[:200] + bytes([data[200] ^ 1]) + data[201:], "fails its checksum"),
        (lambda data: b"", "is not a kvraft snapshot"),
        (lambda data: b"\xef\xbb\xbf" + data, "is not a kvraft snapshot"),
        (lambda data: file_of(b"of another program"), "is not a valid kvraft state"),
        (lambda data: data[:4] + b"\x09" + data[5:], "header fails its checksum"),
        (lambda data: data[:4] + b"\x09" + bytes(40), "use the version of kvraft that wrote it"),
    ],
)
def test_an_incomplete_backup_is_refused_by_name(kvraft, backup, changed, why):
    backup.write_bytes(changed(backup.read_bytes()))
    refused = kvraft("snapshot", "check", str(backup))

    assert refused.exit_code == 1
    assert refused.stdout == ""
    assert refused.stderr.startswith(f"kvraft: error: {backup} is damaged")
    assert why in refused.stderr
    assert "--rejoin" not in refused.stderr, "that is for the files of a node"


def test_the_error_for_an_unknown_format_advises_unpacking_or_decrypting(kvraft, backup):
    backup.write_bytes(base64.encodebytes(backup.read_bytes()))

    assert (
        "packed or encrypted, unpack or decrypt it"
        in kvraft("snapshot", "check", str(backup)).stderr
    )


def test_a_pipe_is_refused_by_name(kvraft):
    end, other = os.pipe()
    refused = kvraft("snapshot", "check", f"/dev/fd/{end}")
    os.close(end)
    os.close(other)

    assert (refused.exit_code, "the path is a pipe" in refused.stderr) == (1, True)


@pytest.mark.parametrize("name", ["", "none"])
def test_a_path_that_is_no_file_is_refused_by_name(kvraft, tmp_path, name):
    refused = kvraft("snapshot", "check", str(tmp_path / name))

    assert refused.exit_code == 1
    assert str(tmp_path / name) in refused.stderr


def test_the_keys_and_values_of_a_backup_need_no_cluster(kvraft, node, tmp_path):
    machine, path = bootstrapped(), tmp_path / "backup"
    apply(machine, Put(b"seat/1", b"\xff\x00"), Put(b"seat/10", b"bob"), Put(b"line\nbreak", b""))
    path.write_bytes(file_of(encoding(machine)))

    def read(*words):
        done = kvraft("snapshot", "read", str(path), *words)
        return done.exit_code, done.stdout_bytes

    assert read() == (0, b"line\\nbreak\nseat/1\nseat/10\n")
    assert read("--prefix", "seat/10") == (0, b"seat/10\n")
    assert read("seat/1") == (0, b"\xff\x00")
    assert (read("seat/"), read("seat/", "--json")) == ((2, b""), (2, b"null\n"))
    assert json.loads(read("seat/10", "--json")[1])["value"] == "bob"
    assert len(json.loads(read("--json")[1])["entries"]) == 3
    path.write_bytes(path.read_bytes()[:-1])
    assert (read("seat/1"), node.calls) == ((1, b""), [])
