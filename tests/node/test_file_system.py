"""A node finds out if its data directory would not survive a reboot or a new container."""

import os

import pytest

from kvraft.node.file_system import file_system, volatile_storage


def proc_with(folder, kind):
    """Return a /proc in which every open file is on the second of three mounts."""
    (folder / "self/fdinfo").mkdir(parents=True)
    next_descriptor = os.open(folder, os.O_PATH)
    os.close(next_descriptor)
    for descriptor in range(next_descriptor + 10):
        (folder / f"self/fdinfo/{descriptor}").write_text("pos:\t0\nmnt_id:\t3\n")
    (folder / "self/mountinfo").write_text(
        "30 1 0:20 / /run rw - tmpfs tmpfs rw\n"
        f"3 1 0:21 / /my\\040data\r rw shared:1 - {kind} none rw\n"
        "4 3 8:1 / /home rw - xfs /dev/sda1 rw\n"
    )
    return folder


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("tmpfs", "in memory"),
        ("ramfs", "in memory"),
        ("devtmpfs", "in memory"),
        ("overlay", "not on a volume"),
        ("ext4", None),
    ],
)
def test_volatile_storage_is_found_before_the_directory_exists(tmp_path, kind, words):
    reason = volatile_storage(tmp_path / "new/data", proc_with(tmp_path, kind))

    assert words in reason if words else reason is None


def test_a_file_system_that_cannot_be_identified_is_accepted(tmp_path):
    assert file_system(tmp_path, proc=tmp_path) == "unknown"
    assert volatile_storage(tmp_path, proc=tmp_path) is None


def test_a_symbolic_link_is_followed_to_the_real_file_system(tmp_path):
    (tmp_path / "link").symlink_to("/proc")

    assert file_system(tmp_path / "link") == "proc"
    assert file_system(tmp_path) not in {"proc", "unknown"}
