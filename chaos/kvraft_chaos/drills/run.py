"""The list of drills, and the function that runs a drill."""

import contextlib
import threading
from collections.abc import Callable

from kvraft_chaos.cluster.observer import ClusterError
from kvraft_chaos.drills import (
    ambiguous_timeout,
    deadlock,
    hold_over_slow_call,
    last_seat,
    lost_update,
    paused_worker,
    retry_storm,
    split_brain,
)
from kvraft_chaos.drills.environment import Environment, private_environment
from kvraft_chaos.drills.output import Drill, Output, Report
from kvraft_chaos.machine import signals_noted
from kvraft_chaos.proxy.toxiproxy_client import ToxiproxyError

# -- All drills, in the recommended order


DRILLS: dict[str, Drill] = {
    module.DRILL.name: module.DRILL
    for module in (
        lost_update,
        last_seat,
        paused_worker,
        retry_storm,
        deadlock,
        ambiguous_timeout,
        split_brain,
        hold_over_slow_call,
    )
}


# -- Running a drill


NO_CLUSTER = (ClusterError, ToxiproxyError)
"""The exceptions that a drill raises if its cluster fails to start or to recover."""
POLL_SECONDS = 0.05
"""Interval between checks for a stop signal during a drill."""


def run(
    drill: Drill,
    out: Output,
    environment: Callable[[], contextlib.AbstractContextManager[Environment]] = private_environment,
) -> Report:
    """Run a drill on its own cluster. A stop signal ends the drill and sets `Report.interrupted`.

    Signals do not raise an exception, because an exception during startup or cleanup could leave
    processes running. Instead the drill runs in a separate thread, and this function stops waiting
    for that thread after a signal.
    """
    out.open(drill.name, drill.question)
    with signals_noted() as stopping:
        out.note("starting a private cluster of three nodes, with a fault proxy on every link")
        with environment() as ready:
            errors: list[BaseException] = []
            thread = threading.Thread(
                target=_run, args=(drill, out, ready, errors), name=drill.name, daemon=True
            )
            thread.start()
            while thread.is_alive() and not stopping.is_set():
                thread.join(POLL_SECONDS)
            out.report.interrupted = thread.is_alive()
            ready.end_children()
    if out.report.interrupted:
        out.note("stopped; the cluster was removed")
    elif errors:
        raise errors[0]
    return out.report


def _run(drill: Drill, out: Output, environment: Environment, errors: list[BaseException]) -> None:
    try:
        drill.run(out, environment)
    except BaseException as error:  # noqa: BLE001 - raised by `run`, unless a signal came first
        errors.append(error)
