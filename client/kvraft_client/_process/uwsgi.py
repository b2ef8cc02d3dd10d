"""Recognizes uWSGI's master process, which forks workers without running Python's fork hooks."""

import logging
import sys
import threading
import time
from functools import cache
from typing import Any

from kvraft_client._process.clocks import boot_time

_LOG = logging.getLogger("kvraft_client")
STARTUP_S = 10.0
"""Maximum seconds that a background thread waits for uWSGI's master process to fork its first
workers. Without this limit, an application that waits for the thread during startup would deadlock.
"""
POLL_S = 0.1

_uwsgi: Any = sys.modules.get("uwsgi")
"""The `uwsgi` module, which uWSGI provides to the applications that it loads. None outside
uWSGI.
"""


def is_uwsgi_master() -> bool:
    """Whether this process is uWSGI's master, which may fork a worker at any moment.

    The master must not keep connections or threads. uWSGI forks without holding the GIL, so the
    worker deadlocks if another thread holds the GIL during the fork.
    """
    # A project may have its own module named uwsgi.
    if _uwsgi is None or not hasattr(_uwsgi, "worker_id"):
        return False
    return not (_uwsgi.worker_id() or _uwsgi.mule_id() or _uwsgi.i_am_the_spooler())


def wait_for_first_workers() -> None:
    """In uWSGI's master process, block a background thread until the first workers are forked.

    This keeps the thread from connecting or importing a module during a fork. A worker that is
    forked during an import inherits a locked import lock, even if fork hooks are enabled.
    """
    if not is_uwsgi_master() or not threading.current_thread().daemon:
        return
    deadline = _warn_and_set_deadline()
    while boot_time() < deadline and is_uwsgi_master() and not _has_workers():
        time.sleep(POLL_S)


@cache
def _warn_and_set_deadline() -> float:
    if "py-call-uwsgi-fork-hooks" not in _uwsgi.opt:
        _LOG.warning(
            "a background thread uses kvraft in uWSGI's master process. If uWSGI forks a worker "
            "while that thread is calling kvraft, the worker will be unable to connect. Start "
            "uWSGI with --lazy-apps or --py-call-uwsgi-fork-hooks"
        )
    return boot_time() + STARTUP_S


def _has_workers() -> bool:
    return all(each["pid"] or each["status"] == "cheap" for each in _uwsgi.workers())
