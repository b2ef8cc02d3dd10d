"""Recognizes uWSGI's master process, which forks workers without running Python's fork hooks."""

import logging
import sys
import threading
import time
from functools import cache
from typing import Any

from kvraft_client.environment import boot_time

_LOG = logging.getLogger("kvraft_client")
STARTUP_S = 10.0
"""Seconds for which a background thread waits for uWSGI's first workers. The wait is limited
because the application's import may be waiting for that thread.
"""
POLL_S = 0.1

_uwsgi: Any = sys.modules.get("uwsgi")
"""The module that uWSGI provides to the applications that it loads; otherwise None."""


def is_uwsgi_master() -> bool:
    """Whether this is the process from which uWSGI may fork a worker at any moment.

    That process must keep neither connections nor threads: uWSGI forks without holding the global
    interpreter lock, and the worker deadlocks if another thread holds it at that moment.
    """
    # A project may have its own module named uwsgi.
    if _uwsgi is None or not hasattr(_uwsgi, "worker_id"):
        return False
    return not (_uwsgi.worker_id() or _uwsgi.mule_id() or _uwsgi.i_am_the_spooler())


def wait_for_first_workers() -> None:
    """Keep a background thread of the master from connecting while the first workers are forked.

    A scheduler that is started at import would otherwise connect at exactly that moment. Fork
    hooks do not make that safe: a module that the thread is importing stays locked in the worker.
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
            "a background thread uses kvraft in uWSGI's master process, and a worker that is "
            "forked during one of its calls cannot connect: start uWSGI with --lazy-apps or "
            "--py-call-uwsgi-fork-hooks"
        )
    return boot_time() + STARTUP_S


def _has_workers() -> bool:
    return all(each["pid"] or each["status"] == "cheap" for each in _uwsgi.workers())
