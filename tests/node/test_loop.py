"""The event loop: errors that end the node, logging, and the measured load."""

import fcntl
import logging
import os
import select
import sys
import time
from threading import Thread

import pytest

from kvraft.node import event_loop as loop
from kvraft.node.event_loop import (
    LogHandler,
    LoopLoad,
    busy_seconds,
    ends_the_node,
)


def raised_in(module: str, error: BaseException) -> BaseException:
    """Return `error` with the traceback of a module of this name."""
    names = {"__name__": module, "error": error}
    exec("def fail():\n    raise error", names)
    with pytest.raises(type(error)) as caught:
        names["fail"]()
    return caught.value


@pytest.mark.parametrize(
    ("module", "error", "ends"),
    [
        ("kvraft.replica.writes.batcher", ValueError("x"), True),
        ("kvraft.node.driver", AssertionError("x"), True),
        ("kvraft.storage.writer", KeyError("x"), True),
        ("kvraft.consensus.transport.tcp", ConnectionResetError("x"), False),
        ("kvraft.api.native.pipeline", ValueError("x"), False),
        ("kvraft.node.driverless", ValueError("x"), False),
        ("grpc.aio._server", RuntimeError("x"), False),
        ("kvraft.replica.writes.batcher", SystemExit(1), False),
    ],
)
def test_only_errors_of_vital_tasks_end_the_node(module, error, ends):
    assert ends_the_node(raised_in(module, error)) is ends


def test_a_message_without_an_exception_does_not():
    assert not ends_the_node(None)


def test_a_disconnected_client_of_grpcio_is_not_logged(tmp_path):
    with (tmp_path / "log").open("w") as stream:
        handler = LogHandler(stream)
        for text in ("ExecuteBatchError raised in core", "Unexpected [KeyError] raised"):
            record = {"msg": f"{text} by servicer method [%s]", "args": ("/Status",)}
            handler.handle(logging.makeLogRecord(record))
        handler.close()

    logged = (tmp_path / "log").read_text()
    assert logged == "Unexpected [KeyError] raised by servicer method [/Status]\n"


def test_the_load_is_that_of_the_last_minute():
    busy = iter(range(0, 1_000, 2))
    load = LoopLoad(lambda: next(busy) / 10)
    assert (load.ratio, load.longest_stall) == (0.0, 0.0)
    for second in range(100):
        load.called(second, 0.75)
        load.sample(second)

    assert load.ratio == pytest.approx(0.2)
    assert load.longest_stall == 0.25
    load.called(200.0, 0.75)
    load.sample(200)
    assert load.longest_stall == 100.25
    for second in range(201, 261):
        load.called(second, 1.0)
        load.sample(second)
    assert load.longest_stall == 0.0


@pytest.mark.parametrize("scheduler", [loop.SCHEDULER, "/there/is/none"])
def test_the_processor_time_of_a_thread_is_measured(monkeypatch, scheduler):
    monkeypatch.setattr(loop, "SCHEDULER", scheduler)
    before, started = busy_seconds(), time.thread_time()
    while time.thread_time() - started < 0.03:
        pass

    assert busy_seconds() - before > 0.01  # the kernel's figure can lag by a tick


def test_an_unread_log_does_not_block_the_node():
    reader, writer = os.pipe()
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 4096)
    os.set_blocking(writer, False)  # what would wait fails instead
    with os.fdopen(reader, "rb", buffering=0) as read, os.fdopen(writer, "w") as stream:
        handler = LogHandler(stream)
        for number in range(10):
            handler.emit(logging.makeLogRecord({"msg": f"{number} {'x' * 1000}"}))
        assert read.read(1 << 16).count(b"\n") < 10
        handler.emit(logging.makeLogRecord({"msg": "it is read again"}))
        assert b"earlier log lines dropped" in read.read(1 << 16)
        handler.stream.close()


def test_text_in_a_log_line_makes_no_line_of_its_own(tmp_path):
    with (tmp_path / "log").open("w") as stream:
        handler = LogHandler(stream)
        try:
            int("k")
        except ValueError:
            handler.emit(logging.makeLogRecord({"msg": "a\n\x1b[31mb", "exc_info": sys.exc_info()}))
        handler.close()
    first, *trace = (tmp_path / "log").read_text().splitlines()
    assert (first, trace[0][:9], trace[-1][:10]) == (r"a\n\x1b[31mb", "Traceback", "ValueError")


def test_an_unread_terminal_does_not_block_the_node():
    """It says that it is writable while it has room for less than a line."""
    terminal, end = os.openpty()
    with os.fdopen(terminal, "rb", buffering=0) as screen, os.fdopen(end, "w") as stream:
        handler = LogHandler(stream)

        def log() -> None:
            for number in range(1_000):
                handler.emit(logging.makeLogRecord({"msg": f"{number} {'x' * 200}"}))

        logging_thread = Thread(target=log, daemon=True)
        logging_thread.start()
        logging_thread.join(30.0)
        is_held_up = logging_thread.is_alive()
        while logging_thread.is_alive() or select.select((screen,), (), (), 0)[0]:
            screen.read(1 << 16)
        assert not is_held_up
        handler.emit(logging.makeLogRecord({"msg": "it is read again"}))
        assert b"earlier log lines dropped" in screen.read(1 << 16)
        handler.stream.close()
