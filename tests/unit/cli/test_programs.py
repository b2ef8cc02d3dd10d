"""The prediction whether a command can start, compared with what the kernel does."""

import errno
import os
import re
from pathlib import Path

import pytest

from kvraft.cli.locks import programs

TRUE = Path("/bin/true").read_bytes()
STARTS, UNFORESEEN = "starts", "unforeseen"
FILES = {
    "shell": (b"#!/bin/sh\n", STARTS),
    "spaces and an option": (b"#! \t/bin/sh -e \n", STARTS),
    "no line break": (b"#!/bin/sh", STARTS),
    "missing": (b"#!/none/python\n", errno.ENOENT),
    "saved on Windows": (b"#!/bin/sh\r\n", errno.ENOENT),
    "byte order mark": (b"\xef\xbb\xbf#!/bin/sh\n", errno.ENOEXEC),
    "not searched in PATH": (b"#!sh\n", errno.ENOENT),
    "relative": (b"#!sound\n", STARTS),
    "directory": (b"#!/bin\n", errno.EACCES),
    "not executable": (b"#!./plain\n", errno.EACCES),
    "dangling link": (b"#!./link\n", errno.ENOENT),
    "nested": (b"#!./broken\n", errno.ENOENT),
    "endless": (b"#!./job\n", UNFORESEEN),
    "env": (b"#!/usr/bin/env sh \n", STARTS),
    "env, missing": (b"#!/usr/bin/env python-none\n", errno.ENOENT),
    "env, saved on Windows": (b"#!/usr/bin/env sh\r\n", errno.ENOENT),
    "env, two words": (b"#!/usr/bin/env sh -e\n", errno.ENOENT),
    "env, path": (b"#!/usr/bin/env ./plain\n", errno.EACCES),
    "env, nested": (b"#!/usr/bin/env ./broken\n", errno.ENOENT),
    "env, option": (b"#!/usr/bin/env -S sh -e\n", STARTS),
    "env, option and missing": (b"#!/usr/bin/env -S python-none\n", UNFORESEEN),
    "env, assignment": (b"#!/usr/bin/env -S A=1 sh\n", STARTS),
    "text": (b"# caf\xe9\ntrue\n", STARTS),
    "empty": (b"", STARTS),
    "empty first line": (b"#!\ntrue\n", STARTS),
    "binary": (TRUE, STARTS),
    "missing loader": (re.sub(rb"/ld-", b"/no-", TRUE, count=1), errno.ENOENT),
    "truncated binary": (TRUE[:40], UNFORESEEN),
    "unknown format": (b"exit 0\n\0\1\2", UNFORESEEN),
}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write("sound", b"#!/bin/sh\n")
    write("broken", b"#!/none\n")
    Path("plain").touch()
    Path("link").symlink_to("none")


def write(name, content):
    path = Path(name)
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(content)
    path.chmod(0o755)


def status_of(*command):
    try:
        return programs.start(command, os.environ, has_group=False).wait()
    except OSError:
        return None


@pytest.mark.parametrize("case", FILES)
def test_only_a_certain_failure_is_predicted(case):
    content, expected = FILES[case]
    write("job", content)
    error = programs.obstacle("./job")

    assert (error and error.errno) == (None if expected in (STARTS, UNFORESEEN) else expected)
    assert status_of("./job") in ([0] if expected == STARTS else [None, 126, 127])


def test_a_later_folder_of_path_can_have_a_sound_program(monkeypatch):
    write("old/job", b"#!/none\n")
    write("new/job", b"#!/bin/sh\n")
    monkeypatch.setenv("PATH", "old")
    assert "'/none'" in programs.obstacle("job").strerror
    monkeypatch.setenv("PATH", "old:new")

    assert (programs.obstacle("job"), status_of("job")) == (None, 0)


def test_the_shell_gets_the_path_and_the_arguments_of_a_text_file(monkeypatch):
    write("-bin/job", b'[ "$0" = -bin/job ] && [ "$1" = "a b" ] && exit 7\n')
    monkeypatch.setenv("PATH", "-bin")

    assert status_of("job", "a b") == 7


def test_an_unreadable_file_is_left_to_the_kernel(monkeypatch):
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(Path, "open", refuse)

    assert programs.obstacle("./broken") is None
