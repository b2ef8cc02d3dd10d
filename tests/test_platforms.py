"""The replacements for system calls that macOS lacks."""

import errno
import fcntl
import os
import resource

import pytest

from kvraft import platforms
from kvraft.storage.disk import OsDisk


@pytest.mark.parametrize("number", [errno.ENOTSUP, errno.EIO])
def test_fsync_replaces_only_an_unsupported_full_sync(monkeypatch, number):
    def fail(_descriptor, _request):
        raise OSError(number, os.strerror(number))

    synced = []
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", fail)
    monkeypatch.setattr(os, "fsync", synced.append)

    if number == errno.EIO:
        with pytest.raises(OSError, match="Input/output error"):
            platforms.sync(7)
    else:
        platforms.sync(7)
    assert synced == ([] if number == errno.EIO else [7])


def test_space_is_allocated_without_posix_fallocate(monkeypatch, tmp_path):
    monkeypatch.delattr(os, "posix_fallocate")
    size = (2 << 20) + 1
    OsDisk().allocate(str(tmp_path / "reserve"), size)

    assert (tmp_path / "reserve").read_bytes() == bytes(size)


def test_the_file_limit_is_raised_as_far_as_macos_allows(monkeypatch):
    limits = [256]

    def set_limit(_kind, wanted):
        if wanted[0] > 24_576:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(wanted[0])

    monkeypatch.setattr(resource, "getrlimit", lambda _: (limits[-1], resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    platforms.raise_file_limit(65_536)

    assert limits == [256, 10_240]
