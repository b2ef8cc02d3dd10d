"""watch: lines, JSON, resumption, Ctrl-C."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager

import grpc
import pytest

from tests.harness.commands import run_python
from tests.support.client.fake_answers import deny

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def nothing(request, context):
    """Let the stream begin."""


GONE = deny(grpc.StatusCode.OUT_OF_RANGE, "COMPACTED", message="kept no more", oldest_revision=9)


def end_after(node, revisions):
    """Let a watch end with an error after so many revisions: by itself it never ends."""
    node.cut_after = revisions
    node.script["Watch"] = [nothing, nothing, GONE]


def test_changes_as_json(kvraft, node):
    kvraft("put", "k", "a")
    kvraft("put", "k", "b")
    kvraft("put", "other", "c")
    kvraft("delete", "k")
    end_after(node, 4)
    result = kvraft("watch", "k", "--from-revision", "2", "--previous", "-o", "json")
    first, second, third = map(json.loads, result.stdout.splitlines())

    assert first == {
        "type": "put",
        "cause": "request",
        "key": "k",
        "value": "a",
        "mod_revision": 2,
        "previous": None,
        "time": None,
        "user": None,
    }
    assert (second["value"], second["previous"]["value"]) == ("b", "a")
    assert (third["type"], third["mod_revision"], third["previous"]["value"]) == ("delete", 5, "b")
    assert "value" not in third
    assert result.exit_code == 1
    assert result.stderr.startswith("watching from revision 2\nkvraft: error: ")
    assert "oldest revision is 9" in result.stderr


def test_changes_for_people(kvraft, node):
    node.store.put(b"p/1", b"\x1b[31m")
    node.store.put(b"p/1", b"b", ttl_ms=1_000)
    node.store.put(b"q", b"")
    node.store.advance(2)
    end_after(node, 4)
    result = kvraft("watch", "--prefix", "p/", "--from-revision", "1", "--previous")

    assert result.stdout.splitlines() == [
        r"2 put p/1 \x1b[31m",
        r"3 put p/1 b (was \x1b[31m)",
        "5 delete p/1 (expired) (was b)",
    ]
    assert node.named("Watch")[1].previous


def test_a_range_and_only_one_kind_of_change(kvraft, node):
    for key in "abc":
        kvraft("put", key, "v")
    kvraft("delete", "b")
    end_after(node, 4)
    written = kvraft("watch", "--start", "b", "--from-revision", "2", "--no-deletes")
    end_after(node, 4)
    span = ("--start", "a", "--end", "c")
    gone = kvraft("watch", *span, "--from-revision", "2", "--no-puts", "--previous")

    assert written.stdout.splitlines() == ["3 put b v", "4 put c v"]
    assert gone.stdout.splitlines() == ["5 delete b (was v)"]


def test_a_broken_stream_is_resumed_without_gap_or_repeat(kvraft, node):
    for value in "abcd":
        kvraft("put", "k", value)
    node.cut_after = 2
    node.script["Watch"] = [nothing, nothing, nothing, GONE]

    def cut_again(request, context):
        node.cut_after = 2

    node.script["Watch"][2] = cut_again
    result = kvraft("watch", "k", "--from-revision", "2", "-o", "json")

    assert [json.loads(line)["value"] for line in result.stdout.splitlines()] == list("abcd")


def test_a_watch_without_any_node_ends(kvraft, closed_port):
    result = kvraft("watch", "k", "--endpoints", closed_port, "--timeout", "0.2")

    assert result.exit_code == 1
    assert result.stderr.startswith("kvraft: error: ")
    assert result.stdout == ""


@contextmanager
def watching(node, *words, stdout=subprocess.PIPE):
    surroundings = {**os.environ, "KVRAFT_ENDPOINTS": node.endpoint}
    surroundings.pop("PYTHONUNBUFFERED", None)  # it would flush for us
    with subprocess.Popen(
        [sys.executable, "-m", "kvraft", "watch", *words],
        stdout=stdout, stderr=subprocess.PIPE, text=True, env=surroundings,
    ) as process:  # fmt: skip
        try:
            yield process
        finally:
            process.kill()


def test_each_line_is_there_at_once_and_ctrl_c_ends_it_with_status_0(kvraft, node):
    with watching(node, "k", "-o", "json") as process:
        assert process.stderr.readline() == "watching from revision 2\n"
        for value in ("a", "b"):
            kvraft("put", "k", value)
            assert json.loads(process.stdout.readline())["value"] == value
        process.send_signal(signal.SIGINT)

        assert process.wait(60) == 0
        assert process.stdout.read() == process.stderr.read() == ""


SWALLOWED = """
import os, signal, sys, time
from kvraft.cli.data import watch
from kvraft.cli.main import main

def show(event, **_):
    try:
        os.kill(os.getpid(), signal.SIGINT)
        time.sleep(5)
    except BaseException:
        print("swallowed", flush=True)

watch._show = show
sys.argv = ["kvraft", "watch", "k", "--from-revision", "1"]
main()
"""


def test_ctrl_c_ends_it_where_an_exception_would_be_swallowed(kvraft, node):
    """As in a finaliser of gRPC, which then waits for ever."""
    kvraft("put", "k", "a")
    run = run_python(
        "-c", SWALLOWED, timeout=60, env={**os.environ, "KVRAFT_ENDPOINTS": node.endpoint}
    )

    assert (run.returncode, run.stdout) == (0, "")


def test_a_watch_can_start_with_the_current_entries(kvraft, node):
    kvraft("put", "k", "a")
    with watching(node, "k", "--current", "--previous") as process:
        assert process.stdout.readline() == "2 put k a (current)\n"
        kvraft("put", "k", "b")
        assert process.stdout.readline() == "3 put k b (was a)\n"
    assert kvraft("watch", "k", "--current", "--no-puts").exit_code == 1


def test_a_closed_output_ends_the_watch_quietly(kvraft, node):
    with watching(node, "k") as process:
        process.stderr.readline()
        process.stdout.close()
        kvraft("put", "k", "a")

        assert process.wait(60) == 1
        assert process.stderr.read() == ""


def test_a_closed_output_ends_the_watch_without_another_change(node):
    """As in `kvraft watch KEY | head -1`, which waits for one change."""
    with watching(node, "k") as process:
        process.stderr.readline()
        process.stdout.close()

        assert process.wait(60) == 1


def test_a_closed_socket_as_output_ends_the_watch_too(node):
    """Node.js starts its children with sockets."""
    reader, output = socket.socketpair()
    with reader, output, watching(node, "k", stdout=output) as process:
        process.stderr.readline()
        reader.close()

        assert process.wait(60) == 1
