"""A change whose command is interrupted, or cannot print: nobody may take it for not done."""

import json
import os
import shlex
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import grpc
import pytest

from kvraft.cli.ui.exit_status import interrupted, printing_result
from kvraft_client import Client, SessionIdentity
from tests.harness.commands import captured
from tests.harness.waiting import until
from tests.support.client.fake_node import deny

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

LOST = deny(grpc.StatusCode.UNAVAILABLE, "UNKNOWN_RESULT", "UNKNOWN", message="lost")
CHANGES = {
    "Put": ["put", "k", "v"],
    "Grant": ["lease", "grant", "10"],
}


@pytest.mark.parametrize("method", CHANGES)
def test_ctrl_c_before_the_answer_prints_how_to_find_the_outcome(kvraft, begin, node, method):
    node.script[method] = [LOST] * 1_000
    process = begin(*CHANGES[method], "--timeout", "60")
    until(lambda: node.named(method), 30.0)
    process.send_signal(signal.SIGINT)
    _, told = process.communicate(timeout=60)

    assert process.returncode == 130
    assert told.startswith("kvraft: interrupted, outcome unknown: the change may or may not")
    asked = shlex.split(told.partition("to find out: kvraft ")[2])
    assert kvraft(*asked).stdout.startswith("never applied")


@pytest.mark.parametrize(
    ("method", "words", "question"),
    [
        ("TransferLeadership", ["transfer", "n2"], "status"),
        ("KeepAlive", ["lease", "keepalive", "17"], "lease show 17"),
    ],
)
def test_ctrl_c_without_a_request_id_says_what_to_check(begin, node, method, words, question):
    node.script[method] = [node.hang] * 1_000
    process = begin(*words, "--timeout", "60")
    until(lambda: node.named(method), 30.0)
    process.send_signal(signal.SIGINT)
    look = f"check the result with kvraft {question} --endpoints {node.endpoint}"
    told = f"kvraft: interrupted, outcome unknown: {look}\n"
    assert (process.communicate(timeout=60)[1], process.returncode) == (told, 130)


def test_ctrl_c_says_nothing_of_reads_and_unsent_requests(begin, node):
    # One process at a time, because the reader's retries also send status requests.
    for method, words in ("Get", ["get", "k"]), ("Status", ["put", "k", "v"]):
        node.calls.clear()
        node.script[method] = [node.hang] * 1_000
        process = begin(*words, "--timeout", "60")
        until(partial(node.named, method), 30.0)
        process.send_signal(signal.SIGINT)
        assert (process.communicate(timeout=60)[1], process.returncode) == ("", 130)


@pytest.mark.parametrize(
    ("words", "done"),
    [
        (["put", "k", "v"], "the write was applied"),
        (["txn", "--then", "put k v"], "--then was applied"),
        (["lease", "grant", "10"], "lease 1 granted for 10 s"),
        (["invariant", "set", "k", "--min", "0"], "invariant set"),
        (["transfer", "n2"], "n2 is the leader"),
    ],
    ids=lambda given: " ".join(given) if isinstance(given, list) else "",
)
def test_an_applied_write_is_reported_although_its_result_cannot_be_printed(node, words, done):
    command = [sys.executable, "-m", "kvraft", *words, "--endpoints", node.endpoint]
    with Path("/dev/full").open("w") as full:
        run = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    told = f"kvraft: {done}, but printing the result failed: No space left on device\n"
    assert (run.returncode, run.stderr) == (0, told)


def test_nothing_is_said_of_an_output_that_nobody_reads(node):
    command = [sys.executable, "-m", "kvraft", "put", "k", "v", "--endpoints", node.endpoint]
    closed = subprocess.run(
        ["sh", "-c", f"{shlex.join(command)} >&-"], stderr=subprocess.PIPE, text=True, check=False
    )
    assert (closed.returncode, closed.stderr) == (0, "")
    reading, writing = os.pipe()
    os.close(reading)
    run = subprocess.run(command, stdout=writing, stderr=subprocess.PIPE, text=True, check=False)
    os.close(writing)
    assert (run.returncode, run.stderr) == (0, "")


SLOW_THREAD = """
import sys, time
from kvraft_client import Client
from kvraft_client._backends import thread_pipeline as pipeline, threads
from kvraft_client._process.lazy_imports import for_command

def ended(error, plain=pipeline.ended):
    time.sleep(0.05)
    print("the thread has ended", flush=True)
    return plain(error)

pipeline.ended, threads.EXIT_WAIT_S = ended, 30.0
with for_command(), Client(sys.argv[1], sessions=False) as kv:  # keeps the pipeline on grpcio
    kv.put("k", "v")
"""


def test_a_process_waits_for_the_threads_of_its_closed_client(node):
    """A thread that the exit stops can hold a lock of gRPC, and the process would then hang."""
    command = [sys.executable, "-c", SLOW_THREAD, node.endpoint]
    run = captured(command, check=True)
    assert run.stdout == "the thread has ended\n"


def test_a_character_that_the_terminal_lacks_is_printed_as_a_number(node):
    words = ["put", "k", "€ü", "--endpoints", node.endpoint]
    run = subprocess.run(
        [sys.executable, "-m", "kvraft", *words],
        env={**os.environ, "PYTHONIOENCODING": "latin-1"}, capture_output=True, check=False,
    )  # fmt: skip
    assert (run.returncode, run.stderr) == (0, b"")
    _, _, line, row, *_ = run.stdout.decode("latin-1").splitlines()
    assert set(line) == {" ", "-"}
    assert "\\u20acü" in row


@pytest.mark.parametrize("where", [">&- 2>&-", ">/dev/full 2>&1"])
@pytest.mark.parametrize(
    ("words", "status"),
    [
        (["cas", "k", "v", "--expect-absent"], 0),
        (["put", "k", "v", "--if", 'value = "other"'], 2),
        (["txn", "--if", 'exists("k")', "--then", "get k"], 2),
        (["outcome", "--idempotency-key", "new"], 3),
    ],
    ids=lambda given: " ".join(given) if isinstance(given, list) else "",
)
def test_a_status_says_what_was_done_wherever_the_output_goes(node, where, words, status):
    command = [sys.executable, "-m", "kvraft", *words, "--endpoints", node.endpoint]
    run = subprocess.run(["sh", "-c", f"{shlex.join(command)} {where}"], check=False, timeout=60)
    assert run.returncode == status


def test_ctrl_c_after_the_answer_does_not_hide_it(capsys):
    with pytest.raises(Exception, match="130"), printing_result("the write was applied"):
        raise KeyboardInterrupt
    assert capsys.readouterr().err == "kvraft: interrupted, but the write was applied\n"


def test_ctrl_c_while_the_client_closes_hides_no_answer(kvraft, monkeypatch):
    close = Client.close

    def interrupted(client):
        os.kill(os.getpid(), signal.SIGINT)
        close(client)

    monkeypatch.setattr(Client, "close", interrupted)
    done = kvraft("put", "k", "v", "-o", "json")

    assert (done.exit_code, json.loads(done.stdout)["value"]) == (0, "v")
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_the_suggested_command_ignores_the_notes_of_the_interruption(capsys):
    """Python adds a note if Ctrl-C arrives during a lazy import."""
    error = KeyboardInterrupt()
    error.identity = SessionIdentity(7, 3)
    error.add_note("lazy import of 'x' raised an exception during resolution")

    assert interrupted(error).exit_code == 130
    assert capsys.readouterr().err.endswith("kvraft outcome --session 7 --sequence 3\n")
