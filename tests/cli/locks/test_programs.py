"""The kernel decides whether a command can start, except for the lookup behind `env`."""

import os
import re
from pathlib import Path

import pytest

from kvraft.cli.locks import programs

pytestmark = pytest.mark.tier("slow")

TRUE = Path("/bin/true").read_bytes()
FILES = {
    "shell": (b"#!/bin/sh\n", 0),
    "missing": (b"#!/none/python\n", "interpreter named in the script's first line"),
    "saved on Windows": (b"#!/bin/sh\r\n", "Windows line ends"),
    "byte order mark": (b"\xef\xbb\xbf#!/bin/sh\n", "byte order mark"),
    "not executable": (b"#!./plain\n", "Permission denied"),
    "endless": (b"#!./job\n", "Too many levels"),
    "env": (b"#!/usr/bin/env sh \n", 0),
    "env, missing": (b"#! /usr/bin/env python-none", "'python-none' named in"),
    "env, saved on Windows": (b"#!/usr/bin/env sh\r\n", "'sh\\r' named in"),
    "env, two words": (b"#!/usr/bin/env sh -e\n", "'sh -e' named in"),
    "env, option": (b"#!/usr/bin/env -S sh -e\n", 0),
    "text": (b"# caf\xe9\nexit 7\n", 7),
    "empty": (b"", 0),
    "empty first line": (b"#!\ntrue\n", 0),
    "binary": (TRUE, 0),
    "missing loader": (re.sub(rb"/ld-", b"/no-", TRUE, count=1), "loader is missing"),
    "truncated binary": (TRUE[:40], "Exec format error"),
    "unknown format": (b"exit 0\n\0\1\2", "Exec format error"),
}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("plain").touch()


def write(name, content):
    path = Path(name)
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(content)
    path.chmod(0o755)


def status_of(*command):
    """Return a command's exit status, or the reason why it has not started."""
    if error := programs.lookup_error(command[0]):
        return programs.explained(command, error)
    try:
        return programs.start(command, os.environ, has_group=False).wait()
    except OSError as error:
        return programs.explained(command, error)


@pytest.mark.parametrize("case", FILES)
def test_a_command_starts_or_its_failure_is_explained(case):
    content, expected = FILES[case]
    write("job", content)
    found = status_of("./job")

    assert found == expected if isinstance(expected, int) else expected in found


def test_a_later_folder_of_path_can_have_a_sound_program(monkeypatch):
    write("old/job", b"#!/none\n")
    write("new/job", b"#!/bin/sh\n")
    monkeypatch.setenv("PATH", "old:new")

    assert status_of("job") == 0


def test_the_shell_gets_the_path_and_the_arguments_of_a_text_file(monkeypatch):
    write("-bin/job", b'[ "$0" = -bin/job ] && [ "$1" = "a b" ] && exit 7\n')
    monkeypatch.setenv("PATH", "-bin")

    assert status_of("job", "a b") == 7


def test_an_unreadable_file_is_left_to_the_kernel(monkeypatch):
    def refuse(*_):
        raise PermissionError

    write("job", b"#!/bin/sh\nexit 7\n")
    monkeypatch.setattr(Path, "open", refuse)

    assert status_of("./job") == 7
