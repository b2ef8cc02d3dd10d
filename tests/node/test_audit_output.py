"""No state of the audit log's file delays the node, and no line is lost without being counted."""

import errno
import json
import os
import stat
import time
from pathlib import Path

import pytest

from kvraft.api.access.audit import TEXT_CHARACTERS, Audit, Event
from kvraft.node import audit_output
from kvraft.node.audit_output import QUEUED_LINES, AuditOutput
from kvraft.problems import Code
from tests.harness.waiting import until

PATIENT_S = 60


@pytest.fixture
def opened(monkeypatch):
    """Return a function that opens an audit log."""
    monkeypatch.setattr(audit_output, "RETRY_S", 0.01)
    outputs = []

    def open_log(path):
        outputs.append(AuditOutput(path, "n1"))
        return Audit(outputs[-1]), outputs[-1]

    yield open_log
    for output in outputs:
        output.close(PATIENT_S)


def entries(path):
    text = path.read_text() if path.exists() else ""
    return [json.loads(line) for line in text.splitlines(keepends=True) if line.endswith("\n")]


def users(path):
    return [each.get("user") for each in entries(path)]


def warning(output):
    return next((each for each in output.problems() if each.code is Code.AUDIT_LOG_INCOMPLETE), "")


def test_lines_are_appended_to_a_private_file_before_the_node_exits(opened, tmp_path):
    path = tmp_path / "audit.log"
    for user in ("ann", "bob"):
        audit, output = opened(path)
        audit.record(Event.CHANGE, "OK", user=user, key=b"a/\xff", roles=("x",), absent=None)
        output.close(PATIENT_S)

    first, second = entries(path)
    assert first.pop("time")[-1] == "Z"
    assert first == {
        "node": "n1",
        "event": "change",
        "outcome": "OK",
        "user": "ann",
        "key": "a/\\xff",
        "roles": ["x"],
    }
    assert second["user"] == "bob"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert not warning(output)


@pytest.mark.parametrize("name", ["stderr", "-"])
def test_the_log_can_go_to_stderr(opened, capfd, name):
    audit, output = opened(Path(name))
    audit.record(Event.BACKUP, "OK")
    output.close(PATIENT_S)

    assert json.loads(capfd.readouterr().err)["event"] == "backup"


@pytest.mark.parametrize(
    "name", ['a\n{"event":"change"}', 'a","outcome":"OK', "\r\x1b[2K\x7f\x85\u2028", "\\", "\ud800"]
)
def test_a_name_cannot_forge_a_line_or_a_field(opened, tmp_path, name):
    audit, output = opened(path := tmp_path / "audit.log")
    audit.record(Event.REFUSAL, "PERMISSION_DENIED", user=name, key=b"k" * 100_000)
    output.close(PATIENT_S)

    assert path.read_text("ascii")[:-1].isprintable()
    (entry,) = entries(path)
    assert (entry["user"], entry["outcome"]) == (name, "PERMISSION_DENIED")
    assert entry["key"] == "k" * TEXT_CHARACTERS + "..."


def test_a_renamed_truncated_or_removed_file_is_followed(opened, tmp_path):
    audit, output = opened(path := tmp_path / "audit.log")
    rotations = (lambda: path.rename(tmp_path / "old"), lambda: os.truncate(path, 0), path.unlink)
    for number, rotate in enumerate((lambda: None, *rotations)):
        rotate()
        audit.record(Event.LOGIN, "OK", user=number)
        until(lambda number=number: users(path) == [number])

    assert (users(tmp_path / "old"), output.dropped) == ([0], 0)


def test_a_missing_directory_is_reported_before_and_after_lines_are_lost(
    opened, tmp_path, monkeypatch
):
    audit, output = opened(path := tmp_path / "absent/audit.log")
    assert os.strerror(errno.ENOENT) in str(until(lambda: warning(output)))
    for _ in range(3):
        audit.record(Event.CHANGE, "OK")
    until(lambda: output.dropped == 3)
    path.parent.mkdir()

    (entry,) = until(lambda: entries(path))
    assert (entry["event"], entry["lines"]) == ("dropped", 3)
    assert warning(output).fields["lines"] == "3"
    monkeypatch.setattr(audit_output, "WARN_S", 0)
    until(lambda: not warning(output))


@pytest.mark.parametrize("can_truncate", [True, False])
def test_a_full_disk_spoils_no_other_line(opened, tmp_path, monkeypatch, can_truncate):
    audit, output = opened(path := tmp_path / "audit.log")
    room, write = 130, os.write

    def limited(descriptor, data):
        if not data.lstrip().startswith(b'{"time"') and os.fstat(descriptor).st_size != room:
            return write(descriptor, data)
        if (left := room - os.fstat(descriptor).st_size) <= 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(descriptor, data[:left])

    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(os, "write", limited)
    if not can_truncate:
        monkeypatch.setattr(os, "ftruncate", refuse)
    for user in "abc":
        audit.record(Event.CHANGE, "OK", user=user)
    until(lambda: output.dropped == 2)
    assert os.strerror(errno.ENOSPC) in str(warning(output))
    monkeypatch.setattr(os, "write", write)
    output.close(PATIENT_S)

    first, *fragments, last = path.read_text().splitlines()
    assert (json.loads(first)["user"], json.loads(last)["lines"]) == ("a", 2)
    assert len(fragments) == (not can_truncate)


def test_a_blocked_output_blocks_nobody_and_keeps_room_for_changes(opened, tmp_path, monkeypatch):
    monkeypatch.setattr(audit_output, "STALL_S", 0.01)
    monkeypatch.setattr(audit_output, "QUEUED_LINES", 10)
    os.mkfifo(path := tmp_path / "pipe")
    audit, output = opened(path)
    until(lambda: "blocked" in str(warning(output)))
    for event in (Event.REFUSAL, Event.CHANGE):
        for _ in range(20):
            audit.record(event, "OK")
    output.close(0.01)

    assert output.dropped == 30
    written = [json.loads(line) for line in path.read_text().splitlines()]
    assert [each["event"] for each in written] == ["refusal"] * 5 + ["change"] * 5 + ["dropped"]
    assert written[-1]["lines"] == 30


def test_a_flood_of_refusals_is_limited_in_rate(opened, tmp_path, monkeypatch):
    now = time.monotonic()
    monkeypatch.setattr(audit_output, "monotonic", lambda: now)
    monkeypatch.setattr(audit_output, "QUEUED_LINES", QUEUED_LINES // 1_000)
    audit, output = opened(path := tmp_path / "audit.log")
    for number in range(5):
        audit.record(Event.REFUSAL, "UNAUTHENTICATED", user=number)
    until(lambda: 4 in users(path))
    audit.record(Event.REFUSAL, "UNAUTHENTICATED", user="dropped")
    audit.record(Event.CHANGE, "OK", user="change")
    now += 1
    audit.record(Event.REFUSAL, "UNAUTHENTICATED", user="later")
    output.close(PATIENT_S)

    assert [each for each in users(path) if isinstance(each, str)] == ["change", "later"]
    assert output.dropped == 1
