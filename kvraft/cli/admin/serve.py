"""`kvraft serve`: run one node in the foreground.

This module does not import click, because a node must run without the `cli` extra.
"""

import logging
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from types import FrameType

from kvraft import etcd_settings, platforms
from kvraft.cli.imports import importing
lazy from kvraft.config import are_piped, load, misspelt

# `main` loads the settings only after it has installed its signal handlers.
lazy from kvraft.config.values import ConfigError
lazy from kvraft.installation import extra_advice


def main(arguments: Sequence[str]) -> int:
    """Run a node until a signal stops it. If startup fails, print the error and return 1."""
    if not platforms.IS_UNIX:
        print(f"kvraft serve: {platforms.NO_NODES}", file=sys.stderr)  # noqa: T201
        return 1
    for number in (signal.SIGTERM, signal.SIGINT):  # the event loop replaces these handlers later
        signal.signal(number, _stop_before_serving)
    for number in platforms.signals_named("SIGHUP"):
        if signal.getsignal(number) is not signal.SIG_IGN:  # ignored under `nohup`
            signal.signal(number, _stop_before_serving)

    for sentence in etcd_settings.about_variables(os.environ):  # they may explain a missing flag
        print(f"kvraft serve: {sentence}", file=sys.stderr)  # noqa: T201
    try:
        config = load(arguments)
    except ConfigError as error:
        print(f"kvraft serve: {error}", file=sys.stderr)  # noqa: T201 - no logging is set up yet
        return 1
    try:
        with importing():
            from kvraft.node.server import run  # noqa: PLC0415 - needs the `server` extra
    except ModuleNotFoundError as error:
        text = f"kvraft serve: {error.name} is not installed; {extra_advice('server')}"
        print(text, file=sys.stderr)  # noqa: T201
        return 1
    for sentence in misspelt(os.environ):
        print(f"kvraft serve: {sentence}", file=sys.stderr)  # noqa: T201
    logging.getLogger("kvraft").addHandler(_DataDirectoryLogger(config.data_dir))
    is_once = are_piped(arguments)
    return run(config, lambda: None if is_once else load(arguments))


class _DataDirectoryLogger(logging.Handler):
    """Logs the path of the data directory before the node's first INFO line.

    The path is logged lazily, so that a node that fails to start prints only its error.
    """

    def __init__(self, data_dir: Path) -> None:
        super().__init__()
        self._data_dir: Path | None = data_dir.absolute()

    def emit(self, record: logging.LogRecord) -> None:
        if self._data_dir is not None and record.levelno == logging.INFO:
            where, self._data_dir = self._data_dir, None
            logging.getLogger(record.name).info("data directory: %s", where)


def _stop_before_serving(_number: int, _frame: FrameType | None) -> None:
    """Exit immediately. No write has been acknowledged during startup, so exiting is safe.

    Raising an exception would be unreliable, because a finaliser or an import could swallow it.
    """
    print("kvraft serve: stopped by a signal during startup", file=sys.stderr, flush=True)  # noqa: T201
    os._exit(0)
